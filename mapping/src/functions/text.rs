//! String functions that Rhai lacks, or for which it checks the size too late.

use rhai::{Array, Dynamic, INT, ImmutableString, Module, NativeCallContext, plugin::*};

use super::{NativeResult, check_array_size, check_string_size, failed, json_text};

pub(super) fn module() -> Module {
    exported_module!(text_functions)
}

/// Returns the padding that extends a string to this number of characters.
fn filling(ctx: &NativeCallContext, text: &str, characters: INT, fill: &str) -> NativeResult<String> {
    let mut letters = fill.chars();
    let (Some(fill), None) = (letters.next(), letters.next()) else {
        return Err(failed(ctx, format!("fill must be a single character, got {fill:?}")));
    };
    let characters = usize::try_from(characters)
        .map_err(|_| failed(ctx, format!("length must not be negative, got {characters}")))?;
    let missing = characters.saturating_sub(text.chars().count());
    check_string_size(ctx, missing.saturating_mul(fill.len_utf8()).saturating_add(text.len()))?;
    Ok(std::iter::repeat_n(fill, missing).collect())
}

fn halves(parts: Option<(&str, &str)>) -> Dynamic {
    parts.map_or(Dynamic::UNIT, |(before, after)| Dynamic::from_array(vec![before.into(), after.into()]))
}

#[export_module]
#[expect(unreachable_pub, reason = "the macro only registers pub items")]
mod text_functions {
    /// Left-pads a string with the character `fill` to the given length.
    #[rhai_fn(return_raw)]
    pub fn pad_start(ctx: NativeCallContext, text: &str, characters: INT, fill: &str) -> NativeResult<String> {
        Ok(filling(&ctx, text, characters, fill)? + text)
    }

    /// Right-pads a string with the character `fill` to the given length.
    #[rhai_fn(return_raw)]
    pub fn pad_end(ctx: NativeCallContext, text: &str, characters: INT, fill: &str) -> NativeResult<String> {
        Ok(format!("{text}{}", filling(&ctx, text, characters, fill)?))
    }

    /// Returns the parts before and after the first `separator` as an array, or `()` if there is none.
    pub fn split_once(text: &str, separator: &str) -> Dynamic {
        halves(text.split_once(separator))
    }

    /// Returns the parts before and after the last `separator` as an array, or `()` if there is none.
    pub fn split_last(text: &str, separator: &str) -> Dynamic {
        halves(text.rsplit_once(separator))
    }

    /// Returns the part before the first `separator`, or the whole string if there is none.
    pub fn before(text: &str, separator: &str) -> ImmutableString {
        text.split_once(separator).map_or(text, |(before, _)| before).into()
    }

    /// Returns the part after the first `separator`, or an empty string if there is none.
    pub fn after(text: &str, separator: &str) -> ImmutableString {
        text.split_once(separator).map_or("", |(_, after)| after).into()
    }

    /// Returns the string without `prefix`, or the whole string if it does not begin with `prefix`.
    pub fn strip_prefix(text: &str, prefix: &str) -> ImmutableString {
        text.strip_prefix(prefix).unwrap_or(text).into()
    }

    /// Returns the string without `suffix`, or the whole string if it does not end with `suffix`.
    pub fn strip_suffix(text: &str, suffix: &str) -> ImmutableString {
        text.strip_suffix(suffix).unwrap_or(text).into()
    }

    /// Returns the string repeated `times` times.
    #[rhai_fn(return_raw)]
    pub fn repeat(ctx: NativeCallContext, text: &str, times: INT) -> NativeResult<String> {
        let count =
            usize::try_from(times).map_err(|_| failed(&ctx, format!("count must not be negative, got {times}")))?;
        check_string_size(&ctx, count.saturating_mul(text.len()))?;
        Ok(text.repeat(if text.is_empty() { 0 } else { count }))
    }

    /// Returns the lines of a string as an array, without line endings.
    #[rhai_fn(return_raw)]
    pub fn lines(ctx: NativeCallContext, text: &str) -> NativeResult<Array> {
        check_array_size(&ctx, text.lines().count())?;
        Ok(text.lines().map(Into::into).collect())
    }

    /// Joins the values of an array into one string, with `separator` between them.
    #[rhai_fn(return_raw)]
    pub fn join(ctx: NativeCallContext, values: Array, separator: &str) -> NativeResult<String> {
        let mut out = String::new();
        for (place, value) in values.iter().enumerate() {
            if place > 0 {
                out.push_str(separator);
            }
            match value.as_immutable_string_ref() {
                Ok(text) => out.push_str(&text),
                Err(_) => out.push_str(&json_text(value)),
            }
            check_string_size(&ctx, out.len())?;
        }
        Ok(out)
    }
}
