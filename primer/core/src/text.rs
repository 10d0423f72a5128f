//! Detects the characters that Primer rejects in MQTT strings: control characters and noncharacters (MQTT 5.0, 1.5.4;
//! 3.1.1, 1.5.3).
//!
//! U+0000 is forbidden outright. For the others, the specification allows a receiver to close the connection.
//! Mosquitto, its clients and its bridges do so, which means that a single retained message with a tab in its topic
//! causes endless reconnects. Primer therefore rejects such strings on arrival.

use std::borrow::Cow;

/// Returns true if the string contains only characters that every receiver accepts.
#[must_use]
#[inline]
pub fn is_clean(text: &str) -> bool {
    // Nearly all strings are printable ASCII, so try a branch-free pass that checks several bytes at a time.
    text.bytes().fold(true, |is_plain, byte| is_plain & is_plain_byte(byte)) || text.chars().all(is_clean_char)
}

/// Replaces each character that a receiver might reject with U+FFFD.
#[must_use]
pub fn cleaned(text: &str) -> Cow<'_, str> {
    if is_clean(text) {
        return Cow::Borrowed(text);
    }
    Cow::Owned(text.chars().map(|char| if is_clean_char(char) { char } else { char::REPLACEMENT_CHARACTER }).collect())
}

/// Truncates a string to at most `bytes_max` bytes, and appends `…` if anything was removed.
///
/// Use this to quote untrusted input in a message: `{:.40?}` ignores the precision for strings.
#[must_use]
pub fn truncated(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() <= bytes_max {
        return Cow::Borrowed(text);
    }
    Cow::Owned(format!("{}…", &text[..text.floor_char_boundary(bytes_max)]))
}

/// Returns true for printable ASCII, which needs no further check.
#[inline]
pub(crate) const fn is_plain_byte(byte: u8) -> bool {
    byte.wrapping_sub(b' ') < 0x7F - b' '
}

fn is_clean_char(char: char) -> bool {
    let code = char as u32;
    !char.is_control() && !matches!(code, 0xFDD0..=0xFDEF) && code & 0xFFFE != 0xFFFE
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Mosquitto 2.0 rejects and accepts the same characters, in topics and client IDs for all protocol versions.
    #[test]
    fn is_clean_matches_mosquitto_validation() {
        let bad = ['\0', '\t', '\n', '\u{1f}', '\u{7f}', '\u{80}', '\u{9f}', '\u{fdd0}', '\u{fdef}', '\u{fffe}'];
        for bad in bad.into_iter().chain(['\u{ffff}', '\u{1fffe}', '\u{10ffff}']) {
            for text in [format!("{bad}"), format!("plant/{bad}/boiler-temperature"), format!("ü{bad}")] {
                assert!(!is_clean(&text), "{text:?}");
                assert!(is_clean(&cleaned(&text)), "{text:?}");
            }
        }
        for good in
            ["", " ", "~", "a b", "ü", "\u{a0}", "\u{fdcf}", "\u{fdf0}", "\u{feff}", "\u{fffd}", "\u{1fffd}", "温度"]
        {
            assert!(is_clean(good) && cleaned(good) == good, "{good:?}");
        }
    }

    #[test]
    fn truncation_respects_character_boundaries() {
        assert_eq!(truncated("süd", 4), "süd");
        assert_eq!(truncated("süd", 3), "sü…");
        assert_eq!(truncated("süd", 2), "s…");
    }
}
