//! Numeric operators whose results depend only on the values. They replace Rhai's, under which `21 / 2` is 10 and
//! `"69.8" > 60` is false.

use std::{
    any::TypeId,
    cmp::Ordering,
    ops::{Range, RangeInclusive},
};

use primer_payload::Decimal;
use rhai::{Array, Dynamic, Engine, FLOAT, INT, ImmutableString, Map, NativeCallContext};

use super::{Number, as_float, from_float, number_text, overloads::number_types};
use crate::{duration::shown, failure::NativeResult};

/// A comparison operator and the orderings for which it is true.
type Comparison = (&'static str, fn(Ordering) -> bool);

/// A rounding function and its name.
type Rounding = (&'static str, fn(FLOAT) -> FLOAT);

/// An arithmetic operator.
#[derive(Clone, Copy)]
struct ArithmeticOperator {
    name: &'static str,
    /// The integer version, which returns `None` if the result is not a 64-bit integer.
    exact: fn(INT, INT) -> Option<INT>,
    float: fn(FLOAT, FLOAT) -> FLOAT,
}

const ARITHMETIC: [ArithmeticOperator; 6] = [
    ArithmeticOperator { name: "+", exact: INT::checked_add, float: |a, b| a + b },
    ArithmeticOperator { name: "-", exact: INT::checked_sub, float: |a, b| a - b },
    ArithmeticOperator { name: "*", exact: INT::checked_mul, float: |a, b| a * b },
    ArithmeticOperator { name: "/", exact: |a, b| a.checked_div(b).filter(|_| a % b == 0), float: |a, b| a / b },
    ArithmeticOperator { name: "%", exact: INT::checked_rem, float: |a, b| a % b },
    ArithmeticOperator { name: "**", exact: |a, b| a.checked_pow(b.try_into().ok()?), float: FLOAT::powf },
];

const COMPARISONS: [Comparison; 6] = [
    ("==", Ordering::is_eq),
    ("!=", Ordering::is_ne),
    ("<", Ordering::is_lt),
    ("<=", Ordering::is_le),
    (">", Ordering::is_gt),
    (">=", Ordering::is_ge),
];

/// The comparisons that require an ordering.
const ORDERINGS: &[Comparison] = COMPARISONS.split_at(2).1;

/// Rhai functions whose result is a whole number, and so must be usable as an index.
const ROUNDINGS: [Rounding; 4] =
    [("round", FLOAT::round), ("floor", FLOAT::floor), ("ceiling", FLOAT::ceil), ("int", FLOAT::trunc)];

impl ArithmeticOperator {
    fn apply(self, left: &Dynamic, right: &Dynamic) -> NativeResult<Dynamic> {
        let integers = left.as_int().ok().zip(right.as_int().ok());
        if let Some(exact) = integers.and_then(|(left, right)| (self.exact)(left, right)) {
            return Ok(Dynamic::from_int(exact));
        }
        let [left, right] = [left, right].map(|operand| as_float(operand).unwrap_or(FLOAT::NAN));
        if right == 0.0 && matches!(self.name, "/" | "%") {
            return Err(format!("division by zero: {left} {} 0", self.name).into());
        }
        Ok(from_float((self.float)(left, right)))
    }
}

/// Compares two numbers of any type. Returns `None` if either is NaN or not a number.
pub(crate) fn compare(a: &Dynamic, b: &Dynamic) -> Option<Ordering> {
    if let (Ok(a), Ok(b)) = (a.as_int(), b.as_int()) {
        return Some(a.cmp(&b));
    }
    if a.is_float() || b.is_float() {
        return as_float(a)?.partial_cmp(&as_float(b)?);
    }
    let exact = |number| Decimal::parse(&number_text(number)?);
    Some(exact(a)?.cmp(&exact(b)?))
}

/// Compares a number with the numeric string at `operands[index]`.
fn compare_with_string(
    ctx: &NativeCallContext<'_>,
    operands: &mut [&mut Dynamic],
    index: usize,
) -> NativeResult<Dynamic> {
    let name = ctx.fn_name();
    let number = operands[index].as_immutable_string_ref().ok().and_then(|text| Number::parse(&text));
    let Some(number) = number else {
        return match name {
            // A device may send "unavailable" instead of a number, and a rule must be able to test for that.
            "==" | "!=" => Ok((name == "!=").into()),
            _ => {
                let text = shown(operands[index]);
                Err(format!("operator `{name}` requires numbers, got {text} (hint: use `to_number(value, default)`)")
                    .into())
            }
        };
    };
    let mut copies = [operands[0].clone(), operands[1].clone()];
    copies[index] = number;
    ctx.call_native_fn_raw(name, false, &mut copies.each_mut())
}

/// Compares two strings numerically if both are numbers, and lexicographically otherwise.
fn compare_strings(a: &str, b: &str) -> Ordering {
    Decimal::parse(a).zip(Decimal::parse(b)).map_or_else(|| a.cmp(b), |(a, b)| a.cmp(&b))
}

/// Concatenates a string and a number, unless the string is numeric too, in which case a sum may have been intended.
/// `"0" + 5` is still allowed for padding a number, and `"1." + 5` for building a version.
fn join(operands: &[&mut Dynamic]) -> NativeResult<String> {
    let is_reading =
        |text: &str| text.ends_with(|last: char| last.is_ascii_digit()) && text.contains(|digit| digit != '0');
    let mut joined = String::new();
    for operand in operands {
        let Ok(text) = operand.as_immutable_string_ref() else {
            joined.extend(number_text(operand));
            continue;
        };
        if is_reading(&text) && Decimal::parse(&text).is_some() {
            let remedy = "use `to_number` to add, or `${a}${b}` to concatenate";
            return Err(format!("ambiguous `+` between a number and the string \"{}\" (hint: {remedy})", *text).into());
        }
        joined.push_str(&text);
    }
    Ok(joined)
}

pub(super) fn register(engine: &mut Engine) {
    // Otherwise Rhai's built-in operators take precedence.
    engine.set_fast_operators(false);
    // Otherwise `msg.payload == "ON"` would silently be false.
    for (name, is_equal) in [("==", true), ("!=", false)] {
        engine.register_fn(name, move |bytes: rhai::Blob, text: &str| (bytes == text.as_bytes()) == is_equal);
        engine.register_fn(name, move |text: &str, bytes: rhai::Blob| (bytes == text.as_bytes()) == is_equal);
    }
    engine.register_fn("-", |number: Number| -number.to_float());
    for (name, round) in ROUNDINGS {
        engine.register_fn(name, |int: INT| int);
        engine.register_fn(name, move |float: FLOAT| from_float(round(float)));
    }
    for left in number_types() {
        for right in number_types() {
            register_arithmetic(engine, [left, right]);
        }
        register_comparisons(engine, left);
        register_concatenation(engine, left);
    }
    for (name, holds) in ORDERINGS {
        engine.register_fn(*name, |one: &str, other: &str| holds(compare_strings(one, other)));
    }
    for not_int in [TypeId::of::<FLOAT>(), TypeId::of::<Number>()] {
        register_ranges(engine, not_int);
    }
}

fn register_arithmetic(engine: &mut Engine, types: [TypeId; 2]) {
    for operator in ARITHMETIC {
        engine.register_raw_fn(operator.name, types, move |_, operands| operator.apply(operands[0], operands[1]));
        engine.register_raw_fn(format!("{}=", operator.name), types, move |_, operands| {
            *operands[0] = operator.apply(operands[0], operands[1])?;
            Ok(())
        });
    }
}

/// Registers comparisons between one numeric type and a [`Number`] or a string.
fn register_comparisons(engine: &mut Engine, own: TypeId) {
    let number = TypeId::of::<Number>();
    let text = TypeId::of::<ImmutableString>();
    for (name, holds) in COMPARISONS {
        for types in [[own, number], [number, own]] {
            engine.register_raw_fn(name, types, move |_, operands| {
                Ok(compare(operands[0], operands[1]).map_or(name == "!=", holds))
            });
        }
        engine.register_raw_fn(name, [text, own], |ctx, operands| compare_with_string(&ctx, operands, 0));
        engine.register_raw_fn(name, [own, text], |ctx, operands| compare_with_string(&ctx, operands, 1));
    }
    // Rhai would return false, so a rule that forgets a field name would never raise its alarm.
    for other in [TypeId::of::<Array>(), TypeId::of::<Map>(), TypeId::of::<bool>()] {
        for (name, _) in ORDERINGS {
            for types in [[own, other], [other, own]] {
                engine.register_raw_fn(*name, types, move |_, operands| -> NativeResult<bool> {
                    Err(format!(
                        "operator `{name}` requires numbers, got {} and {}",
                        shown(operands[0]),
                        shown(operands[1])
                    )
                    .into())
                });
            }
        }
    }
}

fn register_concatenation(engine: &mut Engine, number: TypeId) {
    let text = TypeId::of::<ImmutableString>();
    engine.register_raw_fn("+", [text, number], |_, operands| join(operands));
    engine.register_raw_fn("+", [number, text], |_, operands| join(operands));
}

/// Makes `21.5 in 0..100` true.
fn register_ranges(engine: &mut Engine, number: TypeId) {
    let is_from = |number: &Dynamic, start: INT| compare(number, &start.into()).is_some_and(Ordering::is_ge);
    engine.register_raw_fn("contains", [TypeId::of::<Range<INT>>(), number], move |_, operands| {
        let range = operands[0].clone_cast::<Range<INT>>();
        Ok(is_from(operands[1], range.start) && !is_from(operands[1], range.end))
    });
    engine.register_raw_fn("contains", [TypeId::of::<RangeInclusive<INT>>(), number], move |_, operands| {
        let (start, end) = operands[0].clone_cast::<RangeInclusive<INT>>().into_inner();
        Ok(is_from(operands[1], start) && compare(operands[1], &end.into()).is_some_and(Ordering::is_le))
    });
}
