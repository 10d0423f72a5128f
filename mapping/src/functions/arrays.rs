//! Replacements for Rhai's array functions that compare elements or call other functions. Their results count toward
//! the limits as they grow, and they abort if a called function exceeds a limit.
//!
//! Functions that rearrange an array or a blob in place also return it, as in JavaScript. Rhai's return nothing, so
//! `values.sort() == [1, 2]` would silently be false.

use std::cmp::Ordering;

use rhai::{Array, Blob, Dynamic, EvalAltResult, FnPtr, INT, Module, NativeCallContext, plugin::*};

use super::{NativeResult, SIZE_PER_CHECK, failed, shown};
use crate::{call::charge, memory_usage, meter, values};

pub(super) fn module() -> Module {
    exported_module!(array_functions)
}

/// Progress of a native function over its input, with a deadline check at intervals.
struct DeadlineCheck(usize);

impl DeadlineCheck {
    fn go(&mut self, bytes: usize) -> NativeResult<()> {
        self.0 = self.0.saturating_add(bytes).saturating_add(size_of::<Dynamic>());
        if self.0 < SIZE_PER_CHECK {
            return Ok(());
        }
        self.0 = 0;
        meter::check_deadline_now()
    }
}

/// Returns true if two values are equal by their `==` operator. Values without such an operator are not equal.
fn is_same(ctx: &NativeCallContext, a: &mut Dynamic, b: &mut Dynamic) -> NativeResult<bool> {
    match ctx.call_native_fn_raw("==", true, &mut [a, b]) {
        Ok(same) => Ok(same.as_bool().unwrap_or(false)),
        Err(error) if matches!(*error, EvalAltResult::ErrorFunctionNotFound(..)) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns the index of a value in the array, searching from index `from`. Each comparison copies the value, so its
/// size counts towards the deadline checks. Without them, the search for an array in itself would copy the array once
/// per element without any limit.
fn find(ctx: &NativeCallContext, array: &mut Array, value: &Dynamic, from: usize) -> NativeResult<Option<usize>> {
    let bytes = memory_usage::bytes(value);
    let mut check = DeadlineCheck(0);
    for (index, item) in array.iter_mut().enumerate().skip(from) {
        check.go(bytes)?;
        if is_same(ctx, item, &mut value.clone())? {
            return Ok(Some(index));
        }
    }
    Ok(None)
}

/// Compares two elements with a script function. The function returns a number, or true if the first
/// element comes first.
fn compared(ctx: &NativeCallContext, comparer: &FnPtr, a: &Dynamic, b: &Dynamic) -> NativeResult<Ordering> {
    let result = comparer.call_raw(ctx, None, [a.clone(), b.clone()])?;
    if let Some(order) = values::compare(&result, &Dynamic::ZERO) {
        return Ok(order);
    }
    match result.as_bool() {
        Ok(true) => Ok(Ordering::Less),
        Ok(false) => Ok(Ordering::Greater),
        Err(found) => {
            Err(format!("{}: comparison function must return a number or boolean, got {found}", ctx.fn_name()).into())
        }
    }
}

/// Compares two numbers of any type, two strings, two characters or two booleans.
fn natural_order(ctx: &NativeCallContext, a: &Dynamic, b: &Dynamic) -> NativeResult<Ordering> {
    let as_strings = || Some(a.as_immutable_string_ref().ok()?.cmp(&*b.as_immutable_string_ref().ok()?));
    let as_characters = || Some(a.as_char().ok()?.cmp(&b.as_char().ok()?));
    let as_booleans = || Some(a.as_bool().ok()?.cmp(&b.as_bool().ok()?));
    let order = values::compare(a, b).or_else(as_strings).or_else(as_characters).or_else(as_booleans);
    order.ok_or_else(|| failed(ctx, format!("cannot compare {} with {}", shown(a), shown(b))))
}

/// Sorts the elements with a stable merge sort. It ends at the first error and tolerates an inconsistent comparer.
fn sorted(
    mut items: Array,
    compare: &mut impl FnMut(&Dynamic, &Dynamic) -> NativeResult<Ordering>,
) -> NativeResult<Array> {
    if items.len() <= 1 {
        return Ok(items);
    }
    let right = items.split_off(items.len() / 2);
    let left = sorted(items, compare)?;
    let right = sorted(right, compare)?;
    let mut all = Array::with_capacity(left.len() + right.len());
    let mut left = left.into_iter().peekable();
    let mut right = right.into_iter().peekable();
    while let (Some(a), Some(b)) = (left.peek(), right.peek()) {
        let next = if compare(a, b)? == Ordering::Greater { right.next() } else { left.next() };
        all.extend(next);
    }
    all.extend(left);
    all.extend(right);
    Ok(all)
}

fn dedup_with(array: &mut Array, is_repeat: impl Fn(&Dynamic, &Dynamic) -> NativeResult<bool>) -> NativeResult<Array> {
    let mut check = DeadlineCheck(0);
    let mut kept = Array::with_capacity(array.len());
    for item in array.iter() {
        check.go(0)?;
        if !kept.last().map_or(Ok(false), |last| is_repeat(last, item))? {
            kept.push(item.clone());
        }
    }
    array.clone_from(&kept);
    Ok(kept)
}

fn keep_first<T: Clone>(items: &mut Vec<T>, len: INT) -> Vec<T> {
    items.truncate(usize::try_from(len.max(0)).unwrap_or(usize::MAX));
    items.clone()
}

fn keep_last<T: Clone>(items: &mut Vec<T>, len: INT) -> Vec<T> {
    items.drain(..items.len().saturating_sub(usize::try_from(len.max(0)).unwrap_or(usize::MAX)));
    items.clone()
}

#[export_module]
#[expect(
    unreachable_pub,
    clippy::unwrap_used,
    reason = "the macro only registers pub items, and unwraps values it has checked"
)]
mod array_functions {
    /// Returns `true` if the array contains the value.
    #[rhai_fn(return_raw, pure)]
    pub fn contains(ctx: NativeCallContext, array: &mut Array, value: Dynamic) -> NativeResult<bool> {
        Ok(find(&ctx, array, &value, 0)?.is_some())
    }

    /// Returns the index of the first element equal to the value, or -1 if there is none.
    #[rhai_fn(name = "index_of", return_raw, pure)]
    pub fn index_of(ctx: NativeCallContext, array: &mut Array, value: Dynamic) -> NativeResult<INT> {
        let index = find(&ctx, array, &value, 0)?;
        Ok(index.and_then(|index| INT::try_from(index).ok()).unwrap_or(-1))
    }

    /// Returns the index of the first element equal to the value, searching from the index `start`, or -1 if there is
    /// none. A negative `start` counts from the end.
    #[rhai_fn(name = "index_of", return_raw, pure)]
    pub fn index_of_from(ctx: NativeCallContext, array: &mut Array, value: Dynamic, start: INT) -> NativeResult<INT> {
        let places = usize::try_from(start.unsigned_abs()).unwrap_or(usize::MAX);
        let from = if start < 0 { array.len().saturating_sub(places) } else { places };
        let index = find(&ctx, array, &value, from)?;
        Ok(index.and_then(|index| INT::try_from(index).ok()).unwrap_or(-1))
    }

    /// Returns true if both arrays have the same elements in the same order.
    #[rhai_fn(name = "==", return_raw, pure)]
    pub fn equals(ctx: NativeCallContext, one: &mut Array, mut other: Array) -> NativeResult<bool> {
        let mut check = DeadlineCheck(0);
        if one.len() != other.len() {
            return Ok(false);
        }
        for (item, other) in one.iter_mut().zip(&mut other) {
            check.go(0)?;
            if !is_same(&ctx, item, other)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns true if the arrays differ.
    #[rhai_fn(name = "!=", return_raw, pure)]
    pub fn differs(ctx: NativeCallContext, one: &mut Array, other: Array) -> NativeResult<bool> {
        equals(ctx, one, other).map(|same| !same)
    }

    /// Calls the function with each element (`|element|`, or `|element, index|`), and returns the results as an array.
    #[rhai_fn(return_raw, pure)]
    pub fn map(ctx: NativeCallContext, array: &mut Array, function: FnPtr) -> NativeResult<Array> {
        let mut mapped = Array::with_capacity(array.len());
        for (index, item) in array.iter_mut().enumerate() {
            let index = [INT::try_from(index).unwrap_or(INT::MAX).into()];
            let value = function.call_raw_with_extra_args("map", &ctx, Some(item), [], index, Some(0))?;
            charge(&ctx, memory_usage::bytes(&value))?;
            mapped.push(value);
        }
        Ok(mapped)
    }

    /// Returns a sorted copy of an array of numbers or strings, in ascending order.
    #[rhai_fn(return_raw, pure)]
    pub fn order(ctx: NativeCallContext, array: &mut Array) -> NativeResult<Array> {
        let mut check = DeadlineCheck(0);
        sorted(array.clone(), &mut |one, other| check.go(0).and_then(|()| natural_order(&ctx, one, other)))
    }

    /// Returns a sorted copy of an array of numbers or strings, in descending order.
    #[rhai_fn(return_raw, pure)]
    pub fn order_desc(ctx: NativeCallContext, array: &mut Array) -> NativeResult<Array> {
        Ok(order(ctx, array)?.into_iter().rev().collect())
    }

    /// Sorts numbers or strings in place, in ascending order, and returns the array.
    #[rhai_fn(return_raw)]
    pub fn sort(ctx: NativeCallContext, array: &mut Array) -> NativeResult<Array> {
        *array = order(ctx, array)?;
        Ok(array.clone())
    }

    /// Sorts numbers or strings in place, in descending order, and returns the array.
    #[rhai_fn(return_raw)]
    pub fn sort_desc(ctx: NativeCallContext, array: &mut Array) -> NativeResult<Array> {
        *array = order_desc(ctx, array)?;
        Ok(array.clone())
    }

    /// Sorts the array in place with a comparison function, and returns the array. The function returns a negative,
    /// zero or positive number, or `true` if its first argument comes first.
    #[rhai_fn(name = "sort", name = "sort_by", return_raw)]
    pub fn sort_by(ctx: NativeCallContext, array: &mut Array, comparer: FnPtr) -> NativeResult<Array> {
        *array = sorted(array.clone(), &mut |one, other| compared(&ctx, &comparer, one, other))?;
        Ok(array.clone())
    }

    /// Reverses an array or a blob in place, and returns it.
    pub fn reverse(array: &mut Array) -> Array {
        array.reverse();
        array.clone()
    }

    #[rhai_fn(name = "reverse")]
    pub fn reverse_blob(blob: &mut Blob) -> Blob {
        blob.reverse();
        blob.clone()
    }

    /// Keeps the first `len` elements of an array or a blob, and returns it.
    pub fn truncate(array: &mut Array, len: INT) -> Array {
        keep_first(array, len)
    }

    #[rhai_fn(name = "truncate")]
    pub fn truncate_blob(blob: &mut Blob, len: INT) -> Blob {
        keep_first(blob, len)
    }

    /// Keeps the last `len` elements of an array or a blob, and returns it.
    pub fn chop(array: &mut Array, len: INT) -> Array {
        keep_last(array, len)
    }

    #[rhai_fn(name = "chop")]
    pub fn chop_blob(blob: &mut Blob, len: INT) -> Blob {
        keep_last(blob, len)
    }

    /// Removes consecutive equal elements in place, and returns the array.
    #[rhai_fn(return_raw)]
    pub fn dedup(ctx: NativeCallContext, array: &mut Array) -> NativeResult<Array> {
        dedup_with(array, |previous, other| is_same(&ctx, &mut previous.clone(), &mut other.clone()))
    }

    /// Removes repeated elements in place, and returns the array. The function compares an element with the next, and
    /// returns `true` to remove the next one.
    #[rhai_fn(name = "dedup", return_raw)]
    pub fn dedup_by(ctx: NativeCallContext, array: &mut Array, comparer: FnPtr) -> NativeResult<Array> {
        dedup_with(array, |previous, other| {
            Ok(comparer.call_raw(&ctx, None, [previous.clone(), other.clone()])?.as_bool().unwrap_or(false))
        })
    }
}
