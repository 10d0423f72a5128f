//! Parses human-written sizes and durations, and formats them in the shortest equivalent form.

use std::time::Duration;

const SIZES: [(char, u64); 3] = [('G', 1 << 30), ('M', 1 << 20), ('K', 1 << 10)];
const TIMES: [(&str, u64); 5] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];

/// Weeks are accepted as input but never printed, since `14d` is easier to compare with `30d` than `2w` is.
const WEEK: (&str, u64) = ("w", 604_800_000);

/// The longest accepted duration. `Duration` and the clock both support longer ones.
pub const TIME_MAX: Duration = Duration::from_secs(100 * 366 * 86_400);

/// Parses a number of bytes: `1048576`, `1024K`, `1M`, `1MB` or `1MiB`. K, M and G are powers of 1024.
///
/// # Errors
/// Returns an error if the string has none of these forms or the value exceeds 64 bits.
pub fn size(text: &str) -> Result<u64, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = text.get(digits.len()..).unwrap_or_default().to_ascii_uppercase();
    let factor = match unit.as_str() {
        "" | "B" => 1,
        "K" | "KB" | "KIB" => 1 << 10,
        "M" | "MB" | "MIB" => 1 << 20,
        "G" | "GB" | "GIB" => 1 << 30,
        _ => 0_u64,
    };
    let number: u64 = digits
        .trim()
        .parse()
        .ok()
        .filter(|_| factor > 0)
        .ok_or_else(|| format!("invalid size {text:?}: expected a value such as 1048576, 1024K, 1M or 1G"))?;
    number.checked_mul(factor).ok_or_else(|| format!("size {text:?} is too large"))
}

/// Parses a duration: either a number of seconds, or a string accepted by [`duration_ms`].
///
/// # Errors
/// Returns an error if the string has neither form or the duration exceeds 100 years.
pub fn time(text: &str) -> Result<Duration, String> {
    let seconds = text.parse::<f64>().ok().map(|seconds| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX));
    match seconds.or_else(|| duration(text)) {
        Some(time) if time <= TIME_MAX => Ok(time),
        Some(_) => Err(format!("duration {text:?} is out of range: must be between 0 and 100 years")),
        None => Err(format!("invalid duration {text:?}: expected a value such as 1.5, 500ms, 30s, 5m, 7d or 1h30m")),
    }
}

/// Parses a sequence of numbers with units (ms, s, m, h, d, w) into milliseconds. Numbers may be fractional (`1.5h`).
///
/// This is the duration syntax used everywhere: in options, files, topics and rules (`250ms`, `1h30m`). Returns `None`
/// for anything else, such as a missing or unknown unit, or a value that overflows `u64`.
#[must_use]
pub fn duration_ms(text: &str) -> Option<u64> {
    u64::try_from(duration(text)?.as_millis()).ok()
}

fn duration(text: &str) -> Option<Duration> {
    let mut rest = text.trim();
    let mut total: Option<Duration> = None;
    while !rest.is_empty() {
        let digits = rest.find(|letter: char| !letter.is_ascii_digit() && letter != '.')?;
        let (number, after) = rest.split_at(digits);
        let after = after.trim_start();
        let letters = after.find(|letter: char| !letter.is_ascii_alphabetic()).unwrap_or(after.len());
        let (unit, after) = after.split_at(letters);
        let (_, unit_ms) = TIMES.iter().chain([&WEEK]).find(|(name, _)| *name == unit)?;
        total = Some(total.unwrap_or_default().checked_add(part(number, *unit_ms)?)?);
        rest = after.trim_start();
    }
    total
}

fn part(number: &str, unit_ms: u64) -> Option<Duration> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let whole: u64 = if number.starts_with('.') { 0 } else { whole.parse().ok()? };
    let scale = 10_u32.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let rest = Duration::from_millis(unit_ms).checked_mul(fraction.parse().ok()?)? / scale;
    Duration::from_millis(whole.checked_mul(unit_ms)?).checked_add(rest)
}

/// Formats a byte count using the largest unit that divides it evenly.
#[must_use]
pub fn size_text(bytes: u64) -> String {
    let unit = SIZES.iter().find(|(_, factor)| bytes > 0 && bytes.is_multiple_of(*factor));
    unit.map_or_else(|| bytes.to_string(), |(name, factor)| format!("{}{name}", bytes / factor))
}

/// Formats a duration using the largest unit that divides it evenly. Fractions of a millisecond are dropped.
#[must_use]
pub fn time_text(time: Duration) -> String {
    let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let unit = TIMES.iter().find(|(_, factor)| ms > 0 && ms.is_multiple_of(*factor));
    unit.map_or_else(|| "0s".to_owned(), |(name, factor)| format!("{}{name}", ms / factor))
}

/// Formats a count with thousands separators: `1,000,000`.
#[must_use]
pub fn count_text(count: u64) -> String {
    let digits = count.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_parse_and_format() {
        for (text, bytes, short) in [
            ("0", 0, "0"),
            ("1000", 1000, "1000"),
            ("1024", 1024, "1K"),
            ("16m", 16 << 20, "16M"),
            ("16MB", 16 << 20, "16M"),
            ("16 MiB", 16 << 20, "16M"),
            ("1536K", 1536 << 10, "1536K"),
            ("4G", 4 << 30, "4G"),
            ("7B", 7, "7"),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
            assert_eq!(size_text(bytes), short);
        }
        for text in ["", "M", "-1", "1.5M", "1T", "1MM", "99999999999G", "1 1"] {
            assert!(size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn parses_durations_with_units() {
        for (text, ms) in [
            ("5s", 5_000),
            ("250ms", 250),
            ("1h30m", 5_400_000),
            ("1h 30m", 5_400_000),
            ("1.5h", 5_400_000),
            ("2w", 1_209_600_000),
            ("0s", 0),
        ] {
            assert_eq!(duration_ms(text), Some(ms), "{text}");
        }
    }

    #[test]
    fn invalid_durations_are_rejected() {
        for text in ["", "5", "s", "5 s s", "-5s", "5y", "1..5s", "1.s", "99999999999999999999s", "9999999999999999w"] {
            assert_eq!(duration_ms(text), None, "{text}");
        }
    }

    #[test]
    fn times_parse_and_format() {
        for (text, ms, short) in [
            ("0", 0, "0s"),
            ("10", 10_000, "10s"),
            ("1.5", 1500, "1500ms"),
            ("250ms", 250, "250ms"),
            ("120s", 120_000, "2m"),
            ("2h", 7_200_000, "2h"),
            ("1h30m", 5_400_000, "90m"),
            ("1w", 604_800_000, "7d"),
            ("7d", 604_800_000, "7d"),
        ] {
            assert_eq!(time(text), Ok(Duration::from_millis(ms)), "{text}");
            assert_eq!(time_text(Duration::from_millis(ms)), short);
        }
        for text in ["", "s", "-1", "1y", "1e300", "NaN", "inf", "36601d"] {
            assert!(time(text).is_err(), "{text}");
        }
        assert_eq!(time(".5ms"), Ok(Duration::from_micros(500)));
        assert_eq!(count_text(1_234_567), "1,234,567");
    }
}
