//! Exact decimal values, independent of how they are written.

use std::cmp::Ordering;

use crate::NUMBER_BYTES_MAX;

/// Substitute for exponents that exceed `i64`, small enough that adding to it doesn't overflow.
const EXPONENT_MAX: i64 = i64::MAX / 4;

/// A decimal number, represented as `0.digits` times ten to the `exponent`. `21`, `21.0` and `2.1e1` are equal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decimal {
    is_negative: bool,
    exponent: i64,
    /// The digits, without leading or trailing zeros. Empty for zero.
    digits: String,
}

impl Decimal {
    /// Parses a number such as `-21.5`, `+007`, `.5` or `1E3`, ignoring surrounding whitespace. Returns `None` for any
    /// other input, or if it is longer than [`NUMBER_BYTES_MAX`] bytes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let text = Some(text.trim_end_matches('\0').trim_ascii()).filter(|text| text.len() <= NUMBER_BYTES_MAX)?;
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (is_negative, mantissa) = split_sign(mantissa);
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [whole, fraction].concat();
        let exponent = parse_exponent(exponent).filter(|_| is_digits(&all))?;

        let significant = all.trim_start_matches('0');
        if significant.is_empty() {
            return Some(Self::default());
        }
        let zeros = all.len() - significant.len();
        let exponent = exponent + whole.len() as i64 - zeros as i64;
        Some(Self { is_negative, exponent, digits: significant.trim_end_matches('0').to_owned() })
    }

    /// Returns the number of significant digits.
    #[must_use]
    pub const fn precision(&self) -> usize {
        self.digits.len()
    }

    /// Returns the number of digits before the decimal point, which is 0 or less for a number below 1.
    #[must_use]
    pub const fn whole_digits(&self) -> i64 {
        self.exponent
    }

    /// Returns true if the number has no fractional part.
    #[must_use]
    pub const fn is_whole(&self) -> bool {
        self.exponent >= self.digits.len() as i64
    }

    /// Converts the number to an integer. Returns `None` if it has a fractional part or is too large.
    #[must_use]
    pub fn to_integer(&self) -> Option<i128> {
        self.to_scaled_integer(0).filter(|_| self.is_whole())
    }

    /// Multiplies the number by ten to the `power` and truncates it. Returns `None` if the result is too large.
    #[must_use]
    pub fn to_scaled_integer(&self, power: i8) -> Option<i128> {
        let sign = if self.is_negative { -1 } else { 1 };
        let places = if self.digits.is_empty() { 0 } else { self.exponent + i64::from(power) };
        let digits = self.digits.bytes().chain(std::iter::repeat(b'0'));
        (0..places).zip(digits).try_fold(0_i128, |integer, (_, digit)| {
            integer.checked_mul(10)?.checked_add(sign * i128::from(digit - b'0'))
        })
    }

    const fn sign(&self) -> i8 {
        match (self.digits.is_empty(), self.is_negative) {
            (true, _) => 0,
            (false, true) => -1,
            (false, false) => 1,
        }
    }
}

impl Ord for Decimal {
    fn cmp(&self, other: &Self) -> Ordering {
        let size = (self.exponent, &self.digits).cmp(&(other.exponent, &other.digits));
        self.sign().cmp(&other.sign()).then(if self.is_negative { size.reverse() } else { size })
    }
}

impl PartialOrd for Decimal {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Formats the number as a JSON number with an exponent.
impl std::fmt::Display for Decimal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let sign = if self.is_negative { "-" } else { "" };
        let digits = if self.digits.is_empty() { "0" } else { &self.digits };
        write!(f, "{sign}{digits}e{}", self.exponent - self.digits.len() as i64)
    }
}

fn split_sign(text: &str) -> (bool, &str) {
    (text.starts_with('-'), text.strip_prefix(['-', '+']).unwrap_or(text))
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn parse_exponent(text: &str) -> Option<i64> {
    let (is_negative, digits) = split_sign(text);
    let size = digits.parse().unwrap_or(EXPONENT_MAX).min(EXPONENT_MAX);
    is_digits(digits).then_some(if is_negative { -size } else { size })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decimal(text: &str) -> Decimal {
        Decimal::parse(text).expect(text)
    }

    #[test]
    fn equivalent_notations_compare_equal() {
        for text in ["4896.0", "4.896e3", "+004896", " 4896\r\n", "489600E-2", "4896."] {
            assert_eq!(decimal(text), decimal("4896"), "{text}");
            assert_eq!(decimal(text).to_integer(), Some(4_896), "{text}");
        }
        assert_eq!(decimal("-0.0e99999999999999999999"), decimal("0"));
        for text in ["", ".", "-", "1e", "0x10", "1,5", "1.2.3", "--1", "nan", "1 2"] {
            assert_eq!(Decimal::parse(text), None, "{text}");
        }
    }

    #[test]
    fn integer_conversion_is_exact_or_none() {
        assert_eq!(decimal(&i128::MIN.to_string()).to_integer(), Some(i128::MIN));
        assert_eq!(["21.5", "1e39", "1e99999999999999999999"].map(|text| decimal(text).to_integer()), [None; 3]);
        assert_eq!(decimal("-1700000000.1234567891").to_scaled_integer(9), Some(-1_700_000_000_123_456_789));
    }

    #[test]
    fn decimals_sort_by_value_and_round_trip() {
        let all = ["-1e400", "-10", "-9.5", "0", "1e-400", ".5", "9.5", "10", "18446744073709551615"].map(decimal);
        assert!(all.is_sorted_by(|previous, other| previous < other));
        assert_eq!(all.clone().map(|number| decimal(&number.to_string())), all);
    }
}
