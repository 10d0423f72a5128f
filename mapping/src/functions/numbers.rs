//! Script functions for units of measurement, rounding and scaling.

use rhai::{Dynamic, FLOAT, INT, Module, NativeCallContext, plugin::*};

use super::{NativeResult, failed, number, shown};
use crate::values::{self, Number};

/// 0 degrees Celsius in kelvin.
const KELVIN: FLOAT = 273.15;

/// Bar per pound-force per square inch (NIST SP 811, B.8).
const BAR_PER_PSI: FLOAT = 0.068_947_572_931_683_6;

/// Kilometres per international mile.
const KM_PER_MILE: FLOAT = 1.609_344;

pub(super) fn module() -> Module {
    exported_module!(number_functions)
}

#[export_module]
#[expect(unreachable_pub, reason = "the macro only registers pub items")]
mod number_functions {
    /// Converts degrees Celsius to degrees Fahrenheit.
    #[rhai_fn(return_raw)]
    pub fn c_to_f(ctx: NativeCallContext, celsius: Dynamic) -> NativeResult<FLOAT> {
        Ok(number(&ctx, &celsius)? * 9.0 / 5.0 + 32.0)
    }

    /// Converts degrees Fahrenheit to degrees Celsius.
    #[rhai_fn(return_raw)]
    pub fn f_to_c(ctx: NativeCallContext, fahrenheit: Dynamic) -> NativeResult<FLOAT> {
        Ok((number(&ctx, &fahrenheit)? - 32.0) * 5.0 / 9.0)
    }

    /// Converts degrees Celsius to kelvin.
    #[rhai_fn(return_raw)]
    pub fn c_to_k(ctx: NativeCallContext, celsius: Dynamic) -> NativeResult<FLOAT> {
        Ok(number(&ctx, &celsius)? + KELVIN)
    }

    /// Converts kelvin to degrees Celsius.
    #[rhai_fn(return_raw)]
    pub fn k_to_c(ctx: NativeCallContext, kelvin: Dynamic) -> NativeResult<FLOAT> {
        Ok(number(&ctx, &kelvin)? - KELVIN)
    }

    /// Converts pounds per square inch to bar.
    #[rhai_fn(return_raw)]
    pub fn psi_to_bar(ctx: NativeCallContext, psi: Dynamic) -> NativeResult<FLOAT> {
        Ok(number(&ctx, &psi)? * BAR_PER_PSI)
    }

    /// Converts bar to pounds per square inch.
    #[rhai_fn(return_raw)]
    pub fn bar_to_psi(ctx: NativeCallContext, bar: Dynamic) -> NativeResult<FLOAT> {
        Ok(number(&ctx, &bar)? / BAR_PER_PSI)
    }

    /// Converts miles per hour to kilometers per hour, or miles to kilometers.
    #[rhai_fn(return_raw)]
    pub fn mph_to_kmh(ctx: NativeCallContext, mph: Dynamic) -> NativeResult<FLOAT> {
        Ok(number(&ctx, &mph)? * KM_PER_MILE)
    }

    /// Converts kilometers per hour to miles per hour, or kilometers to miles.
    #[rhai_fn(return_raw)]
    pub fn kmh_to_mph(ctx: NativeCallContext, kmh: Dynamic) -> NativeResult<FLOAT> {
        Ok(number(&ctx, &kmh)? / KM_PER_MILE)
    }

    /// Rounds a number to `digits` decimal places (0 to 15), with ties away from zero. Integers are returned unchanged.
    #[rhai_fn(name = "round", return_raw)]
    pub fn round_to(ctx: NativeCallContext, x: Dynamic, digits: INT) -> NativeResult<Dynamic> {
        let digits = i32::try_from(digits)
            .ok()
            .filter(|digits| (0..=15).contains(digits))
            .ok_or_else(|| failed(&ctx, format!("digits must be between 0 and 15, got {digits}")))?;
        if x.is_int() {
            return Ok(x);
        }
        let value = number(&ctx, &x)?;
        let scale = FLOAT::powi(10.0, digits);
        let rounded = (value * scale).round() / scale;
        Ok(values::from_float(if rounded.is_finite() { rounded } else { value }))
    }

    /// Divides two integers and rounds down: `div(7, 2)` is 3, whereas `7 / 2` is 3.5. Unlike `floor(a / b)`, it is
    /// exact for all 64-bit integers.
    #[rhai_fn(return_raw)]
    pub fn div(ctx: NativeCallContext, dividend: INT, divisor: INT) -> NativeResult<INT> {
        let impossible = || failed(&ctx, format!("cannot divide {dividend} by {divisor}"));
        let towards_zero = dividend.checked_div(divisor).ok_or_else(impossible)?;
        let is_rounded_up = dividend % divisor != 0 && (dividend < 0) != (divisor < 0);
        Ok(towards_zero - INT::from(is_rounded_up))
    }

    /// Converts a numeric string such as `"69.8"` to a number. Numbers are returned unchanged. Fails on any other
    /// value.
    #[rhai_fn(return_raw)]
    pub fn to_number(ctx: NativeCallContext, value: Dynamic) -> NativeResult<Dynamic> {
        if values::as_float(&value).is_some() {
            return Ok(value);
        }
        let parsed = value.as_immutable_string_ref().ok().and_then(|text| Number::parse(&text));
        parsed.ok_or_else(|| failed(&ctx, format!("cannot convert {} to a number", shown(&value))))
    }

    /// Converts a number or numeric string to a finite number, or returns `default` if that is not possible.
    #[rhai_fn(name = "to_number")]
    pub fn to_number_or(ctx: NativeCallContext, value: Dynamic, default: Dynamic) -> Dynamic {
        to_number(ctx, value).ok().filter(|number| is_number(number.clone())).unwrap_or(default)
    }

    /// Returns `true` if the value is a finite number within the range of a float.
    pub fn is_number(value: Dynamic) -> bool {
        values::as_float(&value).is_some_and(FLOAT::is_finite)
    }

    /// Limits a number to the range `min` to `max`.
    #[rhai_fn(return_raw)]
    pub fn clamp(ctx: NativeCallContext, x: Dynamic, min: Dynamic, max: Dynamic) -> NativeResult<Dynamic> {
        let value = number(&ctx, &x)?;
        let low = number(&ctx, &min)?;
        let high = number(&ctx, &max)?;
        if low > high {
            return Err(failed(&ctx, format!("min ({low}) must not be greater than max ({high})")));
        }
        Ok(if value < low {
            min
        } else if value > high {
            max
        } else {
            x
        })
    }

    /// Maps a number linearly from one range to another, such as 4-20 mA to 0-100%. The result is not clamped.
    #[rhai_fn(return_raw)]
    pub fn scale(
        ctx: NativeCallContext,
        x: Dynamic,
        in_min: Dynamic,
        in_max: Dynamic,
        out_min: Dynamic,
        out_max: Dynamic,
    ) -> NativeResult<FLOAT> {
        let value = number(&ctx, &x)?;
        let from = number(&ctx, &in_min)?;
        let to = number(&ctx, &in_max)?;
        let first = number(&ctx, &out_min)?;
        let last = number(&ctx, &out_max)?;
        if from == to {
            return Err(failed(&ctx, format!("input range must not be empty, got {from} to {to}")));
        }
        Ok(first + (value - from) / (to - from) * (last - first))
    }
}
