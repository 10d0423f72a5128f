//! Numbers beyond the precision or range of `i64` and `f64`, kept as digits.

use std::fmt;

use primer_payload::Decimal;
use rhai::{Dynamic, Engine, FLOAT, INT, ImmutableString};

use super::from_float;

/// Number of significant digits that every `f64` in its normal range preserves.
const FLOAT_DIGITS: usize = 15;

/// A number stored as its original JSON text.
///
/// In calculations and in comparisons with floats, it is treated as the nearest `f64`. Comparisons with integers and
/// other such numbers are exact, so large identifiers stay distinct.
#[derive(Debug, Clone)]
pub(crate) struct Number(ImmutableString);

impl Number {
    /// Parses a JSON number into the type that suits its value.
    pub(crate) fn read(text: &str) -> Dynamic {
        if let Ok(int) = text.parse::<INT>() {
            return Dynamic::from_int(int);
        }
        let float = text.parse().unwrap_or(FLOAT::NAN);
        // Fast path for typical readings, which skips the exact comparison. The decimal point doesn't count as a digit.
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

    /// Parses a numeric string, such as `"69.8"` or `" +007 "`.
    pub(crate) fn parse(text: &str) -> Option<Dynamic> {
        Decimal::parse(text).map(|exact| Self::read(&exact.to_string()))
    }

    /// Converts an integer that may not fit in `i64`.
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

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether the number is negative, its digits as an integer, and the power of ten to multiply them by.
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

/// Returns true if the digits carry no more information than the float does.
///
/// With `%.17g`, C prints the float 21.3 as 21.300000000000001. This allowance doesn't extend to floats that themselves
/// need more digits: one nanosecond timestamp in 250 happens to look like such a long form, and would lose digits.
fn is_printed_from(exact: &Decimal, float: FLOAT) -> bool {
    let Some(shortest) = Decimal::parse(&format!("{float:e}")) else { return false };
    let decimals = exact.precision().saturating_sub(1);
    let is_long_form = || Decimal::parse(&format!("{float:.decimals$e}")).as_ref() == Some(exact);
    shortest == *exact || shortest.precision() <= FLOAT_DIGITS && is_long_form()
}

/// Registers the type with the engine, and makes whole floats print like integers.
pub(super) fn register(engine: &mut Engine) {
    engine.register_type_with_name::<Number>("Number");
    engine.register_fn("to_float", |number: Number| number.to_float());
    for name in ["to_string", "to_debug"] {
        engine.register_fn(name, |number: Number| number.0);
        engine.register_fn(name, |float: FLOAT| super::number_text(&float.into()).unwrap_or_default());
    }
}
