//! Decodes Protocol Buffers messages into script values, using the types from descriptor files.

use prost::encoding::{self, DecodeContext, WireType};
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MapKey, MessageDescriptor, Value};
use rhai::{Array, Dynamic, INT, Map};

use super::{LookupError, LookupTable, LookupTables};
use crate::{meter, values};

/// Memory per value. Each value briefly exists twice: the decoder's copy and the script's.
const VALUE_BYTES: usize = 128;

/// Memory per decoded message, measured in values. Just four bytes on the wire can produce such a message.
const MESSAGE_ELEMENTS: usize = 32;

/// prost's limit on message nesting depth.
const DEPTH_MAX: usize = 100;

pub(super) const HOW_TO: &str = "protoc --include_imports --descriptor_set_out=NAME.desc NAME.proto";

pub(super) fn table(bytes: &[u8]) -> Result<LookupTable, LookupError> {
    let types = DescriptorPool::decode(bytes);
    let types = types.map_err(|error| LookupError::Descriptors(format!("invalid protobuf descriptor set: {error}")))?;
    Ok(LookupTable { types, ..LookupTable::default() })
}

pub(super) fn decode(lookups: &LookupTables, name: &str, bytes: &[u8]) -> Result<Dynamic, String> {
    meter::schedule_deadline_check();
    let elements_max = meter::memory_bytes() / VALUE_BYTES;
    // If several files define the type, use the first by name, so that all nodes agree.
    let found = lookups.names().iter().find_map(|table| lookups.table(table)?.types.get_message_by_name(name));
    let unknown = || {
        format!(
            "unknown message type {name:?} (hint: include the package name, and generate a descriptor file with \
             `{HOW_TO}`)"
        )
    };
    let descriptor = found.ok_or_else(unknown)?;
    let mut elements = 0;
    // The decoder will hit the same error and report it.
    let _ = count(&descriptor, &mut &*bytes, 0, &mut elements);
    if elements > elements_max {
        return Err(format!(
            "message has more than {elements_max} values (each nested message counts as {MESSAGE_ELEMENTS})"
        ));
    }
    let message = DynamicMessage::decode(descriptor, bytes);
    let message = message.map_err(|error| format!("invalid {name} message: {error}"))?;
    ProtobufConverter { elements_left: elements_max }
        .message(&message)
        .ok_or_else(|| format!("message has more than {elements_max} values"))
}

/// Adds the number of values that decoding would create to `elements`, without creating them. Returns `None` at the
/// first error.
fn count(message: &MessageDescriptor, bytes: &mut &[u8], depth: usize, elements: &mut usize) -> Option<()> {
    *elements += MESSAGE_ELEMENTS;
    if depth > DEPTH_MAX {
        return None;
    }
    while !bytes.is_empty() {
        let (number, wire_type) = encoding::decode_key(bytes).ok()?;
        let kind = message.get_field(number).map(|field| field.kind());
        let kind = kind.or_else(|| Some(message.get_extension(number)?.kind()));
        *elements += 1;
        match (wire_type, kind) {
            (WireType::EndGroup, _) => break,
            (WireType::StartGroup, Some(Kind::Message(inner))) => count(&inner, bytes, depth + 1, elements)?,
            (WireType::StartGroup, _) => {
                // The decoder keeps an unknown group, including all its nested groups.
                let before = bytes.len();
                let skipped = encoding::skip_field(wire_type, number, bytes, DecodeContext::default());
                *elements += (before - bytes.len()) * MESSAGE_ELEMENTS;
                skipped.ok()?;
            }
            (WireType::LengthDelimited, kind) => {
                let len = prost::decode_length_delimiter(&mut *bytes).ok()?;
                let mut content = bytes.split_off(..len)?;
                match kind {
                    Some(Kind::Message(inner)) => count(&inner, &mut content, depth + 1, elements)?,
                    Some(Kind::String | Kind::Bytes) | None => {}
                    Some(
                        Kind::Float | Kind::Fixed32 | Kind::Sfixed32 | Kind::Double | Kind::Fixed64 | Kind::Sfixed64,
                    ) => *elements += len / 4,
                    Some(_) => *elements += content.iter().filter(|byte| **byte < 0x80).count(), // packed varints
                }
            }
            _ => encoding::skip_field(wire_type, number, bytes, DecodeContext::default()).ok()?,
        }
    }
    Some(())
}

/// Converts decoded messages, failing once it has created too many values. The decoder has already bounded the depth.
struct ProtobufConverter {
    elements_left: usize,
}

impl ProtobufConverter {
    fn message(&mut self, message: &DynamicMessage) -> Option<Dynamic> {
        let mut map = Map::new();
        for field in prost_reflect::ReflectMessage::descriptor(message).fields() {
            if !field.supports_presence() || message.has_field(&field) {
                map.insert(field.name().into(), self.value(&message.get_field(&field), &field.kind())?);
            }
        }
        Some(map.into())
    }

    fn value(&mut self, value: &Value, kind: &Kind) -> Option<Dynamic> {
        self.elements_left = self.elements_left.checked_sub(1)?;
        Some(match value {
            Value::Bool(is) => (*is).into(),
            Value::I32(number) => INT::from(*number).into(),
            Value::I64(number) => (*number).into(),
            Value::U32(number) => INT::from(*number).into(),
            Value::U64(number) => values::from_unsigned(*number),
            Value::F32(float) => values::from_f32_shortest(*float),
            Value::F64(float) => (*float).into(),
            Value::String(text) => text.as_str().into(),
            Value::Bytes(bytes) => Dynamic::from_blob(bytes.to_vec()),
            Value::EnumNumber(number) => {
                let known = kind.as_enum().and_then(|all| all.get_value(*number));
                known.map_or_else(|| INT::from(*number).into(), |known| known.name().into())
            }
            Value::Message(message) => self.message(message)?,
            Value::List(list) => list.iter().map(|item| self.value(item, kind)).collect::<Option<Array>>()?.into(),
            Value::Map(entries) => {
                let kind = kind.as_message()?.map_entry_value_field().kind();
                let entries =
                    entries.iter().map(|(key, item)| Some((map_key_to_string(key).into(), self.value(item, &kind)?)));
                entries.collect::<Option<Map>>()?.into()
            }
        })
    }
}

fn map_key_to_string(key: &MapKey) -> String {
    match key {
        MapKey::Bool(is) => is.to_string(),
        MapKey::I32(number) => number.to_string(),
        MapKey::I64(number) => number.to_string(),
        MapKey::U32(number) => number.to_string(),
        MapKey::U64(number) => number.to_string(),
        MapKey::String(text) => text.clone(),
    }
}
