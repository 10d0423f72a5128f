//! Replacements for Rhai's functions that modify a string in place. Each returns a new string instead.
//!
//! Every one of Rhai's overloads must be replaced, or some combination of argument types would keep the old behavior.
//! `append` is replaced elsewhere, by the function that appends to a log.

use std::ops::{Range, RangeInclusive};

use rhai::{FuncArgs, INT, ImmutableString, Module, NativeCallContext, plugin::*};

use super::{NativeResult, check_string_size};
use crate::call::check_used;

pub(super) fn module() -> Module {
    exported_module!(string_functions)
}

/// Returns the result of another function that already returns a new string.
fn delegate(ctx: &NativeCallContext, function: &str, arguments: impl FuncArgs) -> NativeResult<ImmutableString> {
    check_used(ctx)?;
    ctx.call_native_fn(function, arguments)
}

#[export_module]
#[expect(unreachable_pub, reason = "the macro only registers pub items")]
mod string_functions {
    /// Returns the string without leading and trailing whitespace.
    #[rhai_fn(return_raw)]
    pub fn trim(ctx: NativeCallContext, text: &str) -> NativeResult<ImmutableString> {
        check_used(&ctx).map(|()| text.trim().into())
    }

    /// Returns the string with every occurrence of `find` replaced by `with`. Both may be strings or characters.
    #[rhai_fn(return_raw)]
    pub fn replace(ctx: NativeCallContext, text: &str, find: &str, with: &str) -> NativeResult<ImmutableString> {
        check_used(&ctx)?;
        if with.len() > find.len() {
            let growth = text.matches(find).count().saturating_mul(with.len() - find.len());
            check_string_size(&ctx, text.len().saturating_add(growth))?;
        }
        Ok(text.replace(find, with).into())
    }

    #[rhai_fn(name = "replace", return_raw)]
    pub fn replace_char(ctx: NativeCallContext, text: &str, find: char, with: &str) -> NativeResult<ImmutableString> {
        replace(ctx, text, &find.to_string(), with)
    }

    #[rhai_fn(name = "replace", return_raw)]
    pub fn replace_by_char(
        ctx: NativeCallContext,
        text: &str,
        find: &str,
        with: char,
    ) -> NativeResult<ImmutableString> {
        replace(ctx, text, find, &with.to_string())
    }

    #[rhai_fn(name = "replace", return_raw)]
    pub fn replace_chars(ctx: NativeCallContext, text: &str, find: char, with: char) -> NativeResult<ImmutableString> {
        replace(ctx, text, &find.to_string(), &with.to_string())
    }

    /// Returns the string without any occurrence of `find`, which may be a string or a character.
    #[rhai_fn(return_raw)]
    pub fn remove(ctx: NativeCallContext, text: &str, find: &str) -> NativeResult<ImmutableString> {
        replace(ctx, text, find, "")
    }

    #[rhai_fn(name = "remove", return_raw)]
    pub fn remove_char(ctx: NativeCallContext, text: &str, find: char) -> NativeResult<ImmutableString> {
        replace(ctx, text, &find.to_string(), "")
    }

    /// Returns the first `characters` characters of the string.
    #[rhai_fn(return_raw)]
    pub fn truncate(ctx: NativeCallContext, text: ImmutableString, characters: INT) -> NativeResult<ImmutableString> {
        delegate(&ctx, "sub_string", (text, 0 as INT, characters))
    }

    /// Returns a part of the string. It accepts the same arguments as `sub_string`.
    #[rhai_fn(return_raw)]
    pub fn crop(
        ctx: NativeCallContext,
        text: ImmutableString,
        start: INT,
        characters: INT,
    ) -> NativeResult<ImmutableString> {
        delegate(&ctx, "sub_string", (text, start, characters))
    }

    #[rhai_fn(name = "crop", return_raw)]
    pub fn crop_from(ctx: NativeCallContext, text: ImmutableString, start: INT) -> NativeResult<ImmutableString> {
        delegate(&ctx, "sub_string", (text, start))
    }

    #[rhai_fn(name = "crop", return_raw)]
    pub fn crop_range(
        ctx: NativeCallContext,
        text: ImmutableString,
        range: Range<INT>,
    ) -> NativeResult<ImmutableString> {
        delegate(&ctx, "sub_string", (text, range))
    }

    #[rhai_fn(name = "crop", return_raw)]
    pub fn crop_inclusive(
        ctx: NativeCallContext,
        text: ImmutableString,
        range: RangeInclusive<INT>,
    ) -> NativeResult<ImmutableString> {
        delegate(&ctx, "sub_string", (text, range))
    }

    /// Returns the string, padded at the end to `characters` characters with repetitions of `fill`.
    #[rhai_fn(return_raw)]
    pub fn pad(ctx: NativeCallContext, text: &str, characters: INT, fill: &str) -> NativeResult<ImmutableString> {
        check_used(&ctx)?;
        let missing = usize::try_from(characters.max(0)).unwrap_or(usize::MAX).saturating_sub(text.chars().count());
        let widest = fill.chars().map(char::len_utf8).max().unwrap_or(0);
        check_string_size(&ctx, missing.saturating_mul(widest).saturating_add(text.len()))?;
        Ok(String::from_iter(text.chars().chain(fill.chars().cycle().take(missing))).into())
    }

    #[rhai_fn(name = "pad", return_raw)]
    pub fn pad_with_char(
        ctx: NativeCallContext,
        text: &str,
        characters: INT,
        fill: char,
    ) -> NativeResult<ImmutableString> {
        pad(ctx, text, characters, &fill.to_string())
    }

    /// Returns the string with the character at `index` replaced. A negative index counts from the end.
    #[rhai_fn(return_raw)]
    pub fn set(ctx: NativeCallContext, text: &str, index: INT, character: char) -> NativeResult<ImmutableString> {
        check_used(&ctx)?;
        let index = if index < 0 { index.saturating_add_unsigned(text.chars().count() as u64) } else { index };
        Ok(String::from_iter((0..).zip(text.chars()).map(|(at, old)| if at == index { character } else { old })).into())
    }

    /// Returns an empty string.
    #[rhai_fn(return_raw)]
    pub fn clear(ctx: NativeCallContext, text: ImmutableString) -> NativeResult<ImmutableString> {
        truncate(ctx, text, 0)
    }

    /// Returns the string in upper case, like `to_upper`.
    #[rhai_fn(return_raw)]
    pub fn make_upper(ctx: NativeCallContext, text: ImmutableString) -> NativeResult<ImmutableString> {
        delegate(&ctx, "to_upper", (text,))
    }

    /// Returns the string in lower case, like `to_lower`.
    #[rhai_fn(return_raw)]
    pub fn make_lower(ctx: NativeCallContext, text: ImmutableString) -> NativeResult<ImmutableString> {
        delegate(&ctx, "to_lower", (text,))
    }

    #[rhai_fn(name = "make_upper", return_raw)]
    pub fn make_upper_char(ctx: NativeCallContext, character: char) -> NativeResult<char> {
        check_used(&ctx).and_then(|()| ctx.call_native_fn("to_upper", (character,)))
    }

    #[rhai_fn(name = "make_lower", return_raw)]
    pub fn make_lower_char(ctx: NativeCallContext, character: char) -> NativeResult<char> {
        check_used(&ctx).and_then(|()| ctx.call_native_fn("to_lower", (character,)))
    }
}
