//! Escaping of untrusted text for terminals, logs and suggested commands.

use std::fmt::Write as _;

/// Escapes control characters, line breaks and bidirectional controls, so that the text stays on one line and cannot
/// affect the terminal.
///
/// Backslashes are not escaped, so escaping a string twice is harmless.
///
/// ```
/// assert_eq!(primer_diagnostic::escape::line("a\n\x1b[2J\u{202e}ü"), r"a\n\u{1b}[2J\u{202e}ü");
/// ```
#[must_use]
pub fn line(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    text.chars().for_each(|character| push(&mut escaped, character));
    escaped
}

/// Like [`line()`], but keeps newlines and tabs, and also escapes invalid UTF-8. Valid JSON stays valid.
///
/// ```
/// assert_eq!(primer_diagnostic::escape::multiline(b"a\n\r\x9b"), "a\n\\r\\x9b");
/// assert_eq!(primer_diagnostic::escape::multiline("\"\u{202e}\"".as_bytes()), r#""\u202e""#);
/// ```
#[must_use]
pub fn multiline(bytes: &[u8]) -> String {
    let mut escaped = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\n' | '\t' => escaped.push(character),
                '\r' => escaped.push_str("\\r"),
                _ if is_unsafe(character) => _ = write!(escaped, "\\u{:04x}", u32::from(character)),
                _ => escaped.push(character),
            }
        }
        let _ = write!(escaped, "{}", chunk.invalid().escape_ascii());
    }
    escaped
}

/// Quotes a string as a single shell word, unless it needs no quotes. Use this for names in suggested commands.
///
/// ```
/// use primer_diagnostic::escape::shell_word;
///
/// assert_eq!(shell_word("jobs/a"), "jobs/a");
/// assert_eq!(shell_word("a';reboot"), r"'a'\'';reboot'");
/// ```
#[must_use]
pub fn shell_word(word: &str) -> String {
    let is_safe =
        !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-./:@".contains(&byte));
    if is_safe { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

fn is_unsafe(character: char) -> bool {
    // The line and paragraph separators, then the embeddings, overrides and isolates of Unicode Standard Annex 9.
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn push(escaped: &mut String, character: char) {
    if is_unsafe(character) {
        escaped.extend(character.escape_default());
    } else {
        escaped.push(character);
    }
}
