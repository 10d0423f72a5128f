//! JSON, read into a tree of the caller's choice, within bounds on depth and size.

use std::borrow::Cow;

use jiter::{Jiter, JiterError, JiterErrorType, Peek};

use crate::trim;

/// Maximum nesting depth of arrays and objects. Reading and writing are recursive.
pub const DEPTH_MAX: usize = 64;

/// Maximum length of a number's text. The time for calculating with the digits grows with the square of the length.
pub const NUMBER_BYTES_MAX: usize = 1024;

/// Memory of a value in a tree, in bytes. A single byte of a payload can become a value.
const VALUE_BYTES: usize = 64;

/// Memory of an object with its first member, in bytes. A map makes room for several members at once.
const FIRST_MEMBER_BYTES: usize = 8 * VALUE_BYTES;

/// Value that is built from JSON.
pub trait Tree: Sized {
    /// Members of an object that is being read.
    type Members: Default;

    /// Returns `null`.
    fn null() -> Self;
    /// Returns `true` or `false`.
    fn boolean(value: bool) -> Self;
    /// Returns a number, which is given in the grammar of JSON.
    fn number(digits: &str) -> Self;
    /// Returns NaN or an infinity.
    fn not_finite(value: f64) -> Self;
    /// Returns a string.
    fn text(text: &str) -> Self;
    /// Returns an array.
    fn array(elements: Vec<Self>) -> Self;
    /// Adds a member, which replaces an earlier one of the same name.
    fn insert(members: &mut Self::Members, name: &str, value: Self);
    /// Returns an object.
    fn object(members: Self::Members) -> Self;
}

/// Error of a payload that is no JSON, or is beyond the bounds.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid JSON: {what} at line {line}, column {column}")]
pub struct JsonError {
    /// Line of the error, starting at 1.
    pub line: usize,
    /// Column of the error, starting at 1.
    pub column: usize,
    /// Description of the error.
    pub what: String,
}

/// Memory that the values of one payload may still take.
#[derive(Debug)]
pub struct Room {
    bytes: usize,
}

impl Room {
    /// Creates the room for a tree of this many bytes.
    #[must_use]
    pub const fn new(bytes: usize) -> Self {
        Self { bytes }
    }

    /// Takes the room for an element of an array, or a member of an object.
    ///
    /// # Errors
    /// There is no room left. The error is a description for the user.
    pub fn take(&mut self, is_first_member: bool) -> Result<(), &'static str> {
        let wanted = if is_first_member { FIRST_MEMBER_BYTES } else { VALUE_BYTES };
        self.bytes = self.bytes.checked_sub(wanted).ok_or("parsed values exceed the memory limit")?;
        Ok(())
    }
}

/// Reads a payload that has one JSON value. The tree may take about `memory_bytes`, beside its texts.
///
/// # Errors
/// The payload is no JSON, is nested more than [`DEPTH_MAX`] deep, or has too many values.
pub fn read_json<T: Tree>(payload: &[u8], memory_bytes: usize) -> Result<T, JsonError> {
    let read = |text| Reader { source: Jiter::new(text).with_allow_inf_nan(), room: Room::new(memory_bytes) }.all();
    let text = trim(payload);
    let error = match read(text) {
        Ok(tree) => return Ok(tree),
        Err(error) => error,
    };
    // The parser knows only the words of JavaScript.
    let as_in_javascript = |value: f64| match (value.is_nan(), value > 0.0) {
        (true, _) => "NaN",
        (false, true) => "Infinity",
        (false, false) => "-Infinity",
    };
    match &replace_not_finite(text, as_in_javascript) {
        Cow::Owned(respelled) => read(respelled),
        Cow::Borrowed(_) => Err(error),
    }
}

/// Returns a payload in the form that a strict reader of JSON takes: [trimmed](trim), and with `null` for each number
/// that is not finite. Nothing else is checked or changed.
#[must_use]
pub fn to_strict_json(payload: &[u8]) -> Cow<'_, [u8]> {
    replace_not_finite(trim(payload), |_| "null")
}

/// Replaces words such as `nan`, `-nan`, `inf` and `Infinity` outside of strings.
fn replace_not_finite(text: &[u8], replacement: impl Fn(f64) -> &'static str) -> Cow<'_, [u8]> {
    let mut replaced = Vec::new();
    let mut copied = 0;
    let mut at = 0;
    while at < text.len() {
        let token = first_token(&text[at..]);
        if let Some(value) = not_finite(token) {
            replaced.extend_from_slice(&text[copied..at]);
            replaced.extend_from_slice(replacement(value).as_bytes());
            copied = at + token.len();
        }
        at += token.len();
    }
    if copied == 0 {
        return Cow::Borrowed(text);
    }
    replaced.extend_from_slice(&text[copied..]);
    Cow::Owned(replaced)
}

/// Returns the string, the word or the single byte with which a text begins. The text is not empty.
fn first_token(text: &[u8]) -> &[u8] {
    if text[0] != b'"' {
        let is_of_word = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
        return &text[..text.iter().take_while(is_of_word).count().max(1)];
    }
    let mut end = 1;
    while let Some(byte) = text.get(end).filter(|byte| **byte != b'"') {
        end += if *byte == b'\\' { 2 } else { 1 };
    }
    &text[..text.len().min(end + 1)]
}

fn not_finite(word: &[u8]) -> Option<f64> {
    // Digits can be beyond the range of a float, and stay a number all the same.
    let word = Some(word).filter(|word| word.last().is_some_and(u8::is_ascii_alphabetic))?;
    std::str::from_utf8(word).ok()?.parse().ok()
}

struct Reader<'t> {
    source: Jiter<'t>,
    room: Room,
}

impl Reader<'_> {
    fn all<T: Tree>(mut self) -> Result<T, JsonError> {
        let peek = self.source.peek().map_err(|error| self.unreadable(&error))?;
        let tree = self.value(peek, 0)?;
        self.source.finish().map_err(|error| self.unreadable(&error))?;
        Ok(tree)
    }

    /// Reads a value that is within `depth` arrays and objects.
    fn value<T: Tree>(&mut self, peek: Peek, depth: usize) -> Result<T, JsonError> {
        let scalar = match peek {
            Peek::Object | Peek::Array if depth == DEPTH_MAX => {
                return Err(self.error_here(&format!("nesting depth exceeds {DEPTH_MAX}")));
            }
            Peek::Object => return self.object(depth + 1),
            Peek::Array => return self.array(depth + 1),
            Peek::String => self.source.known_str().map(T::text),
            Peek::True | Peek::False => self.source.known_bool(peek).map(T::boolean),
            Peek::Null => self.source.known_null().map(|()| T::null()),
            _ => return self.number(),
        };
        scalar.map_err(|error| self.unreadable(&error))
    }

    fn number<T: Tree>(&mut self) -> Result<T, JsonError> {
        let token = match self.source.next_number_bytes() {
            Ok(token) => token,
            Err(error) => return Err(self.unreadable(&error)),
        };
        if let Some(value) = not_finite(token) {
            return Ok(T::not_finite(value));
        }
        match std::str::from_utf8(token) {
            Ok(digits) if digits.len() <= NUMBER_BYTES_MAX => Ok(T::number(digits)),
            _ => Err(self.error_here(&format!("number is longer than {NUMBER_BYTES_MAX} characters"))),
        }
    }

    fn array<T: Tree>(&mut self, depth: usize) -> Result<T, JsonError> {
        let mut elements = Vec::new();
        let mut next = self.source.known_array();
        while let Some(peek) = next.map_err(|error| self.unreadable(&error))? {
            self.room.take(false).map_err(|what| self.error_here(what))?;
            elements.push(self.value(peek, depth)?);
            next = self.source.array_step();
        }
        Ok(T::array(elements))
    }

    fn object<T: Tree>(&mut self, depth: usize) -> Result<T, JsonError> {
        let mut members = T::Members::default();
        let mut name = String::new();
        for index in 0.. {
            let next = if index == 0 { self.source.known_object() } else { self.source.next_key() };
            match next {
                Ok(Some(next)) => next.clone_into(&mut name),
                Ok(None) => break,
                Err(error) => return Err(self.unreadable(&error)),
            }
            let peek = self.source.peek().map_err(|error| self.unreadable(&error))?;
            self.room.take(index == 0).map_err(|what| self.error_here(what))?;
            T::insert(&mut members, &name, self.value(peek, depth)?);
        }
        Ok(T::object(members))
    }

    fn unreadable(&self, error: &JiterError) -> JsonError {
        let what = match &error.error_type {
            JiterErrorType::JsonError(error) => error.to_string(),
            JiterErrorType::WrongType { expected, actual } => format!("expected {expected}, found {actual}"),
        };
        let position = error.get_position(&self.source);
        JsonError { line: position.line, column: position.column, what }
    }

    fn error_here(&self, what: &str) -> JsonError {
        let position = self.source.current_position();
        JsonError { line: position.line, column: position.column, what: what.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_outside_of_strings_become_null() {
        let sent = br#"{"nan":nan,"a\"inf":[-inf,"inf\\",+INF,-nan,Infinity,1e999,true],"info":infinite}"#;
        let strict = br#"{"nan":null,"a\"inf":[null,"inf\\",null,null,null,1e999,true],"info":infinite}"#;
        assert_eq!(*to_strict_json(&[&sent[..], b"\0\0"].concat()), *strict);
        assert_eq!(*to_strict_json(b"\"open\\"), *b"\"open\\");
    }
}
