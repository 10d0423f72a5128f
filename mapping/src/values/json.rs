//! Conversion between script values and JSON. Numbers are read as text and assigned a type that can hold them.

use primer_payload::{DEPTH_MAX, JsonTree, read_json};
use rhai::{Dynamic, Map};

use super::{Number, ValueError, number_text};

/// A script value being built by the JSON parser.
struct ParsedValue(Dynamic);

impl JsonTree for ParsedValue {
    type Members = Map;

    fn null() -> Self {
        Self(Dynamic::UNIT)
    }

    fn boolean(value: bool) -> Self {
        Self(value.into())
    }

    fn number(digits: &str) -> Self {
        Self(Number::read(digits))
    }

    fn not_finite(value: f64) -> Self {
        Self(value.into())
    }

    fn text(text: &str) -> Self {
        Self(text.into())
    }

    fn array(elements: Vec<Self>) -> Self {
        Self(Dynamic::from_array(elements.into_iter().map(|element| element.0).collect()))
    }

    fn insert(members: &mut Map, name: &str, value: Self) {
        members.insert(name.into(), value.0);
    }

    fn object(members: Map) -> Self {
        Self(members.into())
    }
}

/// Parses a single JSON value within the current call's memory limit.
pub(crate) fn from_json(text: &[u8]) -> Result<Dynamic, ValueError> {
    from_json_within(text, crate::meter::memory_bytes())
}

/// Parses a single JSON value, using at most roughly `memory_bytes` of memory.
pub(crate) fn from_json_within(text: &[u8], memory_bytes: usize) -> Result<Dynamic, ValueError> {
    Ok(read_json::<ParsedValue>(text, memory_bytes)?.0)
}

/// Encodes a value as JSON without whitespace. Non-finite numbers become `null`, as in JavaScript.
pub(crate) fn to_json(value: &Dynamic) -> Result<Vec<u8>, ValueError> {
    let mut out = Vec::with_capacity(128);
    write(&mut out, value, DEPTH_MAX)?;
    Ok(out)
}

fn write(out: &mut Vec<u8>, value: &Dynamic, depth: usize) -> Result<(), ValueError> {
    if let Ok(int) = value.as_int() {
        return put(out, &int);
    }
    if value.is_unit() || value.as_float().is_ok_and(|float| !float.is_finite()) {
        out.extend_from_slice(b"null");
        return Ok(());
    }
    if let Some(digits) = number_text(value) {
        out.extend_from_slice(digits.as_bytes());
        return Ok(());
    }
    if let Ok(text) = value.as_immutable_string_ref() {
        return put(out, text.as_str());
    }
    if let Ok(map) = value.as_map_ref() {
        let depth = depth.checked_sub(1).ok_or(ValueError::TooDeep)?;
        let mut before = b'{';
        for (key, value) in map.iter() {
            out.push(before);
            put(out, key.as_str())?;
            out.push(b':');
            write(out, value, depth)?;
            before = b',';
        }
        out.extend_from_slice(if before == b'{' { b"{}" } else { b"}" });
        return Ok(());
    }
    if let Ok(array) = value.as_array_ref() {
        let depth = depth.checked_sub(1).ok_or(ValueError::TooDeep)?;
        let mut before = b'[';
        for value in array.iter() {
            out.push(before);
            write(out, value, depth)?;
            before = b',';
        }
        out.extend_from_slice(if before == b'[' { b"[]" } else { b"]" });
        return Ok(());
    }
    if let Ok(value) = value.as_bool() {
        return put(out, &value);
    }
    if let Ok(character) = value.as_char() {
        return put(out, &character);
    }
    Err(if value.is_blob() { ValueError::Blob } else { ValueError::Type(value.type_name().to_owned()) })
}

fn put<T: serde::Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) -> Result<(), ValueError> {
    serde_json::to_writer(out, value).map_err(|error| ValueError::Type(error.to_string()))
}
