//! Durations in scripts: a number of milliseconds, or a string such as `500ms`, `5s`, `1h30m` or `3d`.

use std::time::Duration;

use primer_core::quantity::duration_ms;
use rhai::Dynamic;

use crate::values;

/// Maximum duration: ten 365-day years. Anything longer is more likely an arithmetic error than intentional.
const DURATION_MAX: Duration = Duration::from_secs(3_650 * 86_400);

/// Reads a duration from a script value.
///
/// # Errors
/// Fails if the value is not a duration or exceeds ten years. The message includes the value.
pub(crate) fn of(value: &Dynamic) -> Result<Duration, String> {
    let wrong = || format!("invalid duration {}: expected milliseconds or a string such as \"5s\"", shown(value));
    let duration = if let Some(ms) = values::as_int(value) {
        Duration::from_millis(u64::try_from(ms).map_err(|_| wrong())?)
    } else {
        let text = value.read_lock::<rhai::ImmutableString>().ok_or_else(wrong)?;
        duration_ms(&text).map(Duration::from_millis).ok_or_else(wrong)?
    };
    if duration > DURATION_MAX {
        return Err(format!("duration must be at most 10 years, got {}", shown(value)));
    }
    Ok(duration)
}

/// Returns the error message for a string that is not a valid duration.
pub(crate) fn expected(text: &str) -> String {
    format!("invalid duration {text:?}: expected a number and a unit (ms, s, m, h, d or w), such as \"1h30m\"")
}

/// Formats a value for an error message.
pub(crate) fn shown(value: &Dynamic) -> String {
    match value.read_lock::<rhai::ImmutableString>() {
        Some(text) => format!("{:?}", &text[..text.floor_char_boundary(80)]),
        None if value.is_unit() => "()".into(),
        None => values::scalar_text(value).unwrap_or_else(|| format!("a value of type {}", value.type_name())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_milliseconds_and_units() {
        for (value, ms) in [
            (Dynamic::from(1_500_i64), 1_500),
            ("500ms".into(), 500),
            ("5s".into(), 5_000),
            ("2 m".into(), 120_000),
            ("1h".into(), 3_600_000),
            ("3d".into(), 259_200_000),
        ] {
            assert_eq!(of(&value), Ok(Duration::from_millis(ms)), "{value}");
        }
    }

    #[test]
    fn invalid_duration_error_includes_value() {
        for value in [Dynamic::from(-1_i64), "5".into(), "5 years".into(), "".into(), Dynamic::UNIT, "9999999d".into()]
        {
            let error = of(&value).expect_err("must be invalid");
            assert!(error.contains(&shown(&value)), "{error}");
        }
    }
}
