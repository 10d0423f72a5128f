//! The code of a Rust file, without its comments and strings.
//!
//! This is not a parser. It recognizes comments, strings and character literals, so that a word in a comment isn't
//! mistaken for a call. Items under `#[cfg(test)]` are found by counting brackets.

/// A source file, split into lines.
pub(crate) struct RustSource {
    lines: Vec<Line>,
}

/// A line of a source file.
#[derive(Clone, Debug, Default)]
pub(crate) struct Line {
    /// The line's code, with the characters inside strings replaced by `_`.
    pub(crate) code: String,
    /// True if the line belongs to an item that exists only in tests.
    pub(crate) is_test: bool,
}

impl RustSource {
    /// Splits a file's contents into lines.
    pub(crate) fn new(text: &str) -> Self {
        let code = strip_comments_and_strings(text);
        let mut lines: Vec<Line> =
            code.split('\n').map(|code| Line { code: code.to_owned(), is_test: false }).collect();
        for (first, last) in test_items(&code) {
            for line in lines.iter_mut().take(last + 1).skip(first) {
                line.is_test = true;
            }
        }
        Self { lines }
    }

    /// Returns the lines with their 1-based numbers.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (usize, &Line)> {
        self.lines.iter().enumerate().map(|(index, line)| (index + 1, line))
    }

    /// Returns the number of lines of shipped code, excluding blank lines, comments and tests.
    pub(crate) fn code_lines(&self) -> usize {
        self.lines.iter().filter(|line| !line.is_test && !line.code.trim().is_empty()).count()
    }
}

enum LexerState {
    Code,
    LineComment,
    /// Holds the depth, because block comments nest.
    BlockComment(usize),
    Text,
    /// Holds the number of `#` characters that close the string.
    RawText(usize),
}

/// Returns only a file's code, preserving line numbers.
fn strip_comments_and_strings(text: &str) -> String {
    let chars: Vec<char> = text.chars().collect();
    let mut code = String::new();
    let mut state = LexerState::Code;
    let mut at = 0;
    while let Some(&char) = chars.get(at) {
        let taken = match state {
            LexerState::Code => lex_code(&chars, at, &mut state, &mut code),
            LexerState::LineComment => {
                if char == '\n' {
                    state = LexerState::Code;
                }
                1
            }
            LexerState::BlockComment(depth) => lex_block_comment(&chars, at, depth, &mut state),
            LexerState::Text => lex_string(char, &mut state),
            LexerState::RawText(hashes) => lex_raw_string(&chars, at, hashes, &mut state),
        };
        for &char in chars.iter().skip(at).take(taken) {
            match (char, &state) {
                ('\n', _) => {
                    code.push('\n');
                }
                (char, LexerState::Text | LexerState::RawText(_)) => {
                    code.push(if char.is_whitespace() { ' ' } else { '_' });
                }
                _ => {}
            }
        }
        at += taken;
    }
    code
}

/// Lexes one step outside comments and strings, either appending to `code` or changing state. Returns the number of
/// characters consumed.
fn lex_code(chars: &[char], at: usize, state: &mut LexerState, code: &mut String) -> usize {
    let next = chars.get(at + 1).copied();
    match chars[at] {
        '/' if next == Some('/') => {
            *state = LexerState::LineComment;
            2
        }
        '/' if next == Some('*') => {
            *state = LexerState::BlockComment(1);
            2
        }
        '"' => {
            *state = LexerState::Text;
            1
        }
        'r' if !is_inside_word(chars, at) => {
            let hashes = chars.iter().skip(at + 1).take_while(|char| **char == '#').count();
            if chars.get(at + 1 + hashes) == Some(&'"') {
                *state = LexerState::RawText(hashes);
                return hashes + 2;
            }
            code.push('r');
            1
        }
        '\'' => {
            let length = char_literal_length(chars, at);
            for _ in 0..length {
                code.push('\'');
            }
            length
        }
        '\n' => 1,
        char => {
            code.push(char);
            1
        }
    }
}

/// Returns true if the previous character belongs to the same word. A raw string's `r` may follow `b` or `c`.
fn is_inside_word(chars: &[char], at: usize) -> bool {
    let is_word = |index: usize| chars.get(index).is_some_and(|char| char.is_alphanumeric() || *char == '_');
    let Some(before) = at.checked_sub(1) else { return false };
    let is_prefix = matches!(chars[before], 'b' | 'c') && !before.checked_sub(1).is_some_and(is_word);
    is_word(before) && !is_prefix
}

/// Returns the length of the character literal that starts here, or 1 for a lifetime.
fn char_literal_length(chars: &[char], at: usize) -> usize {
    if chars.get(at + 1) == Some(&'\\') {
        let close = chars.iter().skip(at + 3).position(|char| *char == '\'');
        return close.map_or(1, |offset| offset + 4);
    }
    if chars.get(at + 2) == Some(&'\'') { 3 } else { 1 }
}

fn lex_block_comment(chars: &[char], at: usize, depth: usize, state: &mut LexerState) -> usize {
    match (chars[at], chars.get(at + 1)) {
        ('/', Some('*')) => {
            *state = LexerState::BlockComment(depth + 1);
            2
        }
        ('*', Some('/')) => {
            *state = if depth == 1 { LexerState::Code } else { LexerState::BlockComment(depth - 1) };
            2
        }
        _ => 1,
    }
}

fn lex_string(char: char, state: &mut LexerState) -> usize {
    match char {
        '\\' => 2,
        '"' => {
            *state = LexerState::Code;
            1
        }
        _ => 1,
    }
}

fn lex_raw_string(chars: &[char], at: usize, hashes: usize, state: &mut LexerState) -> usize {
    let closes =
        chars[at] == '"' && chars.iter().skip(at + 1).take(hashes).filter(|char| **char == '#').count() == hashes;
    if closes {
        *state = LexerState::Code;
        return 1 + hashes;
    }
    1
}

/// Returns the 0-based first and last lines of each item under `#[cfg(test)]`. `code` must have its comments and
/// strings stripped.
fn test_items(code: &str) -> Vec<(usize, usize)> {
    let mut items = Vec::new();
    if code.contains("#![cfg(test)]") {
        items.push((0, code.matches('\n').count()));
    }
    for start in ["#[cfg(test)]", "#[cfg(all(test"].iter().flat_map(|attribute| code.match_indices(attribute)) {
        let line_of = |offset: usize| code[..offset].matches('\n').count();
        let end = item_end(code, start.0);
        items.push((line_of(start.0), line_of(end)));
    }
    items
}

/// Returns the end of the item that starts with this attribute: the `}` of its body, or its `;`.
fn item_end(code: &str, start: usize) -> usize {
    let mut depth = 0_usize;
    for (offset, char) in code[start..].char_indices() {
        match char {
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => {
                depth = depth.saturating_sub(1);
                if depth == 0 && char == '}' {
                    return start + offset;
                }
            }
            ';' if depth == 0 => return start + offset,
            _ => {}
        }
    }
    code.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code_of(text: &str) -> String {
        RustSource::new(text).lines.iter().map(|line| line.code.as_str()).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn comments_are_stripped() {
        assert_eq!(code_of("a // dbg!(1)\nb").trim_end(), "a \nb");
        assert_eq!(code_of("a /* x /* y */ z */ b").replace(' ', ""), "ab");
        assert_eq!(code_of("a / b"), "a / b");
    }

    #[test]
    fn strings_are_masked_and_terminated_correctly() {
        for text in [r#"f("dbg!(1)")"#, r##"f(r#"dbg!(1) " "#)"##, r#"f(b"dbg!(\"1")"#, r###"f(br##"dbg!( "# "##)"###] {
            let code = code_of(text);
            assert!(!code.contains("dbg!") && code.starts_with("f(") && code.ends_with(')'), "{text}: {code}");
        }
        assert!(code_of("\"a // b\"; c").ends_with("; c"));
        assert!(code_of("writer\"x\"; c").contains("; c"), "a trailing r in an identifier must not start a raw string");
    }

    #[test]
    fn char_literals_are_distinguished_from_lifetimes() {
        for text in ["f('\"', x)", "f('\\'', x)", "f('\\\\', x)", "f('\\u{1f600}', x)", "f::<'a>(x)", "f('/', '/', x)"]
        {
            assert!(code_of(text).ends_with("x)"), "{text}: {}", code_of(text));
        }
    }

    #[test]
    fn code_lines_exclude_blanks_comments_and_tests() {
        let text = "//! Head.\n\nfn a() {\n    // why\n    b();\n}\n\n#[cfg(test)]\nmod tests {\n    fn c() {}\n}\n";
        assert_eq!(RustSource::new(text).code_lines(), 3);
        let text = "#[cfg(test)]\nmod tests;\nfn a() {}\n#[cfg(test)]\nuse x::{y, z};\nfn b() {}\n";
        assert_eq!(RustSource::new(text).code_lines(), 2);
        assert_eq!(RustSource::new("#![cfg(test)]\nfn a() {}\n").code_lines(), 0);
        assert_eq!(RustSource::new("let a = \"one\n    two\n\";\n").code_lines(), 3);
    }

    #[test]
    fn cfg_test_item_ends_with_its_body() {
        let text =
            "#[cfg(test)]\n#[derive(Debug)]\nfn a(b: [u8; 2]) -> u8 {\n    if x { y } else { z }\n}\nfn shipped() {}\n";
        let shipped: Vec<_> = RustSource::new(text).lines().filter(|(_, line)| !line.is_test).map(|(n, _)| n).collect();
        assert_eq!(shipped, [6, 7]);
    }
}
