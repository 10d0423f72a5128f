//! Script functions for regular expressions, built on the `regex` crate. Matching takes time linear in the input length
//! for every pattern.

use parking_lot::Mutex;
use regex::{Captures, Regex, RegexBuilder};
use rhai::{Array, Dynamic, ImmutableString, Map, Module, NativeCallContext, plugin::*};

use super::{NativeResult, check_array_size, check_string_size, failed};
use crate::meter;

/// Maximum number of compiled patterns in the cache, shared by all rules.
const PATTERNS_MAX: usize = 64;

/// Maximum length of a pattern in bytes.
const PATTERN_BYTES_MAX: usize = 2048;

/// Maximum size in bytes of a compiled pattern, and of its automaton during a match.
const COMPILED_BYTES_MAX: usize = 256 * 1024;

/// Maximum input length in bytes. The time for a match is proportional to the length of the text times the size of
/// the pattern, and a match cannot be interrupted.
const TEXT_BYTES_MAX: usize = 64 * 1024;

/// Maximum length of a replacement in bytes. Each group named in the replacement may be as long as the text.
const REPLACEMENT_BYTES_MAX: usize = 2048;

/// Input length in bytes at which a function triggers a deadline check.
const BYTES_PER_CHECK: usize = 4 * 1024;

/// Cache of compiled patterns. The most recently used pattern is at the end.
static PATTERNS: Mutex<Vec<Regex>> = Mutex::new(Vec::new());

pub(super) fn module() -> Module {
    exported_module!(pattern_functions)
}

/// Returns the compiled pattern. Fails if the text or the pattern is too long.
fn compiled(ctx: &NativeCallContext, pattern: &str, text: &str) -> NativeResult<Regex> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(failed(ctx, format!("input must be at most {TEXT_BYTES_MAX} bytes, got {}", text.len())));
    }
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(failed(ctx, format!("pattern must be at most {PATTERN_BYTES_MAX} bytes, got {}", pattern.len())));
    }
    if text.len() >= BYTES_PER_CHECK {
        meter::schedule_deadline_check();
    }
    let mut patterns = PATTERNS.lock();
    if let Some(place) = patterns.iter().rposition(|regex| regex.as_str() == pattern) {
        let regex = patterns.remove(place);
        patterns.push(regex.clone());
        return Ok(regex);
    }
    // Compiling is slow, so release the lock first.
    drop(patterns);
    meter::schedule_deadline_check();
    let regex = RegexBuilder::new(pattern)
        .size_limit(COMPILED_BYTES_MAX)
        .dfa_size_limit(COMPILED_BYTES_MAX)
        .build()
        .map_err(|error| failed(ctx, format!("invalid pattern {pattern:?}: {error}")))?;
    let mut patterns = PATTERNS.lock();
    if patterns.len() >= PATTERNS_MAX {
        patterns.remove(0);
    }
    patterns.push(regex.clone());
    Ok(regex)
}

/// Checks the deadline between two matches. The time for a match is linear in the text, and each character of the
/// text may be a match.
fn in_time() -> NativeResult<()> {
    meter::check_deadline_now()
}

fn groups(regex: &Regex, captures: &Captures<'_>) -> Dynamic {
    let mut map = Map::new();
    for (place, name) in regex.capture_names().enumerate() {
        let value = captures.get(place).map_or(Dynamic::UNIT, |found| found.as_str().into());
        if let Some(name) = name {
            map.insert(name.into(), value.clone());
        }
        map.insert(place.to_string().into(), value);
    }
    map.into()
}

#[export_module]
#[expect(unreachable_pub, reason = "the macro only registers pub items")]
mod pattern_functions {
    /// Returns `true` if the pattern matches anywhere in the text.
    #[rhai_fn(return_raw)]
    pub fn regex_is_match(ctx: NativeCallContext, text: &str, pattern: &str) -> NativeResult<bool> {
        Ok(compiled(&ctx, pattern, text)?.is_match(text))
    }

    /// Returns the first match of the pattern, or `()` if there is none.
    #[rhai_fn(return_raw)]
    pub fn regex_find(ctx: NativeCallContext, text: &str, pattern: &str) -> NativeResult<Dynamic> {
        let found = compiled(&ctx, pattern, text)?;
        Ok(found.find(text).map_or(Dynamic::UNIT, |found| found.as_str().into()))
    }

    /// Returns all matches of the pattern as an array.
    #[rhai_fn(return_raw)]
    pub fn regex_find_all(ctx: NativeCallContext, text: &str, pattern: &str) -> NativeResult<Array> {
        let mut all = Array::new();
        for found in compiled(&ctx, pattern, text)?.find_iter(text) {
            check_array_size(&ctx, all.len() + 1)?;
            in_time()?;
            all.push(found.as_str().into());
        }
        Ok(all)
    }

    /// Returns the capture groups of the first match as a map, or `()` if there is no match. Groups are keyed by number
    /// (`"0"` is the whole match) and by name. Unmatched groups are `()`.
    #[rhai_fn(return_raw)]
    pub fn regex_captures(ctx: NativeCallContext, text: &str, pattern: &str) -> NativeResult<Dynamic> {
        let regex = compiled(&ctx, pattern, text)?;
        Ok(regex.captures(text).map_or(Dynamic::UNIT, |captures| groups(&regex, &captures)))
    }

    /// Replaces all matches. In `replacement`, `$1` and `${name}` refer to capture groups, and `$$` is a literal dollar
    /// sign.
    #[rhai_fn(return_raw)]
    pub fn regex_replace(
        ctx: NativeCallContext,
        text: ImmutableString,
        pattern: &str,
        replacement: &str,
    ) -> NativeResult<ImmutableString> {
        if replacement.len() > REPLACEMENT_BYTES_MAX {
            let bytes = replacement.len();
            return Err(failed(
                &ctx,
                format!("replacement must be at most {REPLACEMENT_BYTES_MAX} bytes, got {bytes}"),
            ));
        }
        let regex = compiled(&ctx, pattern, &text)?;
        let mut out = String::new();
        let mut end = 0;
        for captures in regex.captures_iter(&text) {
            let found = captures.get_match();
            in_time()?;
            out.push_str(&text[end..found.start()]);
            captures.expand(replacement, &mut out);
            end = found.end();
            check_string_size(&ctx, out.len())?;
        }
        out.push_str(&text[end..]);
        check_string_size(&ctx, out.len())?;
        Ok(out.into())
    }

    /// Splits the text at the matches of the pattern, and returns the parts as an array.
    #[rhai_fn(return_raw)]
    pub fn regex_split(ctx: NativeCallContext, text: &str, pattern: &str) -> NativeResult<Array> {
        let mut parts = Array::new();
        for part in compiled(&ctx, pattern, text)?.split(text) {
            check_array_size(&ctx, parts.len() + 1)?;
            in_time()?;
            parts.push(part.into());
        }
        Ok(parts)
    }
}
