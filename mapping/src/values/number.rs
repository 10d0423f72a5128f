//! Numbers beyond the precision or range of `i64` and `f64`, kept as digits.

use std::fmt;

use primer_payload::Decimal;
use rhai::{Dynamic, Engine, FLOAT, INT, ImmutableString};

use super::from_float;

/// Number of significant digits that every `f64` in its normal range preserves.
const FLOAT_DIGITS: usize = 15;

/// Number with its original text, in the grammar of JSON.
///
/// In calculations, and in comparisons with floats, the number counts as the nearest `f64`. Comparisons with integers
/// and other numbers use the digits, so large identifiers are distinguished.
#[derive(Debug, Clone)]
pub(crate) struct Number(ImmutableString);

impl Number {
    /// Converts a number in the grammar of JSON to the type that its value calls for.
    pub(crate) fn read(text: &str) -> Dynamic {
        if let Ok(int) = text.parse::<INT>() {
            return Dynamic::from_int(int);
        }
        let float = text.parse().unwrap_or(FLOAT::NAN);
        // The usual reading, which is spared the exact comparison. The point is no digit.
        if text.len() <= FLOAT_DIGITS + 1 && !text.contains(['e', 'E']) {
            return from_float(float);
        }
        let Some(exact) = Decimal::parse(text) else { return Self::keep(text) };
        let is_identifier = !text.contains(['.', 'e', 'E']);
        match exact.to_integer() {
            Some(integer) => Self::from_i128(integer),
            None if !is_identifier && is_printed_from(&exact, float) => float.into(),
            None => Self::keep(text),
        }
    }

    /// Returns the number that a text holds, such as `"69.8"` or `" +007 "`.
    pub(crate) fn parse(text: &str) -> Option<Dynamic> {
        Decimal::parse(text).map(|exact| Self::read(&exact.to_string()))
    }

    /// Converts an integer that may be beyond `i64`.
    pub(crate) fn from_i128(value: i128) -> Dynamic {
        match INT::try_from(value) {
            Ok(int) => Dynamic::from_int(int),
            Err(_) => Self::keep(&value.to_string()),
        }
    }

    /// Returns the nearest `f64`, or infinity for numbers beyond its range.
    pub(crate) fn to_float(&self) -> FLOAT {
        self.0.parse().unwrap_or(FLOAT::NAN)
    }

    /// Returns the text of the number.
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether the number is negative, its digits as an integer, and the exponent of the power of
    /// ten for the digits.
    pub(crate) fn decimal(&self) -> (bool, String, i64) {
        let (mantissa, exponent) = self.0.split_once(['e', 'E']).unwrap_or((&self.0, "0"));
        let exponent = exponent.parse().unwrap_or(if exponent.starts_with('-') { i64::MIN } else { i64::MAX });
        let unsigned = mantissa.trim_start_matches('-');
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let scale = i64::try_from(fraction.len()).unwrap_or(i64::MAX);
        (mantissa.starts_with('-'), format!("{whole}{fraction}"), exponent.saturating_sub(scale))
    }

    fn keep(text: &str) -> Dynamic {
        Dynamic::from(Self(text.into()))
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Returns true if the digits say no more than the float does.
///
/// C prints the float 21.3 as 21.300000000000001 with `%.17g`. A float that needs more digits itself gets no such
/// leave: one time in 250, a time with nanoseconds looks like its long form by chance, and would lose digits.
fn is_printed_from(exact: &Decimal, float: FLOAT) -> bool {
    let Some(shortest) = Decimal::parse(&format!("{float:e}")) else { return false };
    let decimals = exact.precision().saturating_sub(1);
    let is_long_form = || Decimal::parse(&format!("{float:.decimals$e}")).as_ref() == Some(exact);
    shortest == *exact || shortest.precision() <= FLOAT_DIGITS && is_long_form()
}

/// Registers the type for scripts, and lets a whole float print like an integer.
pub(super) fn register(engine: &mut Engine) {
    engine.register_type_with_name::<Number>("Number");
    engine.register_fn("to_float", |number: Number| number.to_float());
    for name in ["to_string", "to_debug"] {
        engine.register_fn(name, |number: Number| number.0);
        engine.register_fn(name, |float: FLOAT| super::number_text(&float.into()).unwrap_or_default());
    }
}
