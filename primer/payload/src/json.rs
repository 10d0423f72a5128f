//! Parses JSON into a caller-defined tree, with limits on depth and size.

use std::borrow::Cow;

use jiter::{Jiter, JiterError, JiterErrorType, Peek};

use crate::trim;

/// Maximum nesting depth of arrays and objects. Reading and writing are recursive.
pub const DEPTH_MAX: usize = 64;

/// Maximum length of a number literal. Arithmetic on the digits takes quadratic time.
pub const NUMBER_BYTES_MAX: usize = 1024;

/// Memory used by one value in a tree, in bytes. A single payload byte can become a value.
const VALUE_BYTES: usize = 64;

/// Memory used by an object and its first member, in bytes. A map allocates space for several members at once.
const FIRST_MEMBER_BYTES: usize = 8 * VALUE_BYTES;

/// A value that can be built from JSON.
pub trait JsonTree: Sized {
    /// The members of an object that is being parsed.
    type Members: Default;

    /// Creates a `null` value.
    fn null() -> Self;
    /// Creates a boolean value.
    fn boolean(value: bool) -> Self;
    /// Creates a number from a JSON number literal.
    fn number(digits: &str) -> Self;
    /// Creates a NaN or infinite number.
    fn not_finite(value: f64) -> Self;
    /// Creates a string value.
    fn text(text: &str) -> Self;
    /// Creates an array from its elements.
    fn array(elements: Vec<Self>) -> Self;
    /// Adds a member, replacing any earlier one with the same name.
    fn insert(members: &mut Self::Members, name: &str, value: Self);
    /// Creates an object from its members.
    fn object(members: Self::Members) -> Self;
}

/// An error returned when a payload is not valid JSON or exceeds the limits.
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

/// The remaining memory budget for one payload's values.
#[derive(Debug)]
pub struct ParseBudget {
    bytes: usize,
}

impl ParseBudget {
    /// Creates a budget of `bytes` for one tree.
    #[must_use]
    pub const fn new(bytes: usize) -> Self {
        Self { bytes }
    }

    /// Reserves memory for an array element or object member.
    ///
    /// # Errors
    /// Returns a user-facing message if the budget is exhausted.
    pub fn take(&mut self, is_first_member: bool) -> Result<(), &'static str> {
        let wanted = if is_first_member { FIRST_MEMBER_BYTES } else { VALUE_BYTES };
        self.bytes = self.bytes.checked_sub(wanted).ok_or("parsed values exceed the memory limit")?;
        Ok(())
    }
}

/// Parses a payload that contains a single JSON value. The tree may use about `memory_bytes`, not counting its strings.
///
/// # Errors
/// Fails if the payload is not valid JSON, is nested more than [`DEPTH_MAX`] levels deep, or has too many values.
pub fn read_json<T: JsonTree>(payload: &[u8], memory_bytes: usize) -> Result<T, JsonError> {
    let read = |text| {
        JsonReader { source: Jiter::new(text).with_allow_inf_nan(), budget: ParseBudget::new(memory_bytes) }.all()
    };
    let text = trim(payload);
    let error = match read(text) {
        Ok(tree) => return Ok(tree),
        Err(error) => error,
    };
    // The parser only recognizes the JavaScript spellings.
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

/// Converts a payload to a form that a strict JSON parser accepts, by [trimming](trim) it and replacing non-finite
/// numbers with `null`. Nothing else is checked or changed.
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

/// Returns the string literal, word or single byte at the start of `text`, which must not be empty.
fn first_token(text: &[u8]) -> &[u8] {
    if text[0] != b'"' {
        let is_word_byte = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
        return &text[..text.iter().take_while(is_word_byte).count().max(1)];
    }
    let mut end = 1;
    while let Some(byte) = text.get(end).filter(|byte| **byte != b'"') {
        end += if *byte == b'\\' { 2 } else { 1 };
    }
    &text[..text.len().min(end + 1)]
}

fn not_finite(word: &[u8]) -> Option<f64> {
    // A numeric literal may overflow a float, but is still a valid number.
    let word = Some(word).filter(|word| word.last().is_some_and(u8::is_ascii_alphabetic))?;
    std::str::from_utf8(word).ok()?.parse().ok()
}

struct JsonReader<'t> {
    source: Jiter<'t>,
    budget: ParseBudget,
}

impl JsonReader<'_> {
    fn all<T: JsonTree>(mut self) -> Result<T, JsonError> {
        let peek = self.source.peek().map_err(|error| self.unreadable(&error))?;
        let tree = self.value(peek, 0)?;
        self.source.finish().map_err(|error| self.unreadable(&error))?;
        Ok(tree)
    }

    /// Parses a value nested inside `depth` arrays and objects.
    fn value<T: JsonTree>(&mut self, peek: Peek, depth: usize) -> Result<T, JsonError> {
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

    fn number<T: JsonTree>(&mut self) -> Result<T, JsonError> {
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

    fn array<T: JsonTree>(&mut self, depth: usize) -> Result<T, JsonError> {
        let mut elements = Vec::new();
        let mut next = self.source.known_array();
        while let Some(peek) = next.map_err(|error| self.unreadable(&error))? {
            self.budget.take(false).map_err(|what| self.error_here(what))?;
            elements.push(self.value(peek, depth)?);
            next = self.source.array_step();
        }
        Ok(T::array(elements))
    }

    fn object<T: JsonTree>(&mut self, depth: usize) -> Result<T, JsonError> {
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
            self.budget.take(index == 0).map_err(|what| self.error_here(what))?;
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
    fn non_finite_words_become_null_only_outside_strings() {
        let sent = br#"{"nan":nan,"a\"inf":[-inf,"inf\\",+INF,-nan,Infinity,1e999,true],"info":infinite}"#;
        let strict = br#"{"nan":null,"a\"inf":[null,"inf\\",null,null,null,1e999,true],"info":infinite}"#;
        assert_eq!(*to_strict_json(&[&sent[..], b"\0\0"].concat()), *strict);
        assert_eq!(*to_strict_json(b"\"open\\"), *b"\"open\\");
    }
}
