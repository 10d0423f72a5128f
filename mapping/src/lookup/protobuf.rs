//! Messages of Protocol Buffers as script values, by the types in descriptor files.

use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MapKey, Value};
use rhai::{Array, Dynamic, INT, Map};

use super::{LookupError, Lookups, Table};
use crate::{
    meter,
    values::{self, ELEMENTS_MAX},
};

/// Maximum size of a message. Two bytes can become a nested message, which takes fifty times as much memory.
const MESSAGE_BYTES_MAX: usize = 512 << 10;

const HOW_TO: &str = "protoc --include_imports --descriptor_set_out=NAME.desc NAME.proto";

pub(super) fn table(bytes: &[u8]) -> Result<Table, LookupError> {
    let types = DescriptorPool::decode(bytes);
    let types = types.map_err(|error| LookupError::Descriptors(format!("{error}; write the file with `{HOW_TO}`")))?;
    Ok(Table { types, ..Table::default() })
}

pub(super) fn decode(lookups: &Lookups, name: &str, bytes: &[u8]) -> Result<Dynamic, String> {
    meter::look_soon();
    if bytes.len() > MESSAGE_BYTES_MAX {
        return Err(format!("{} bytes, of which {MESSAGE_BYTES_MAX} are allowed", bytes.len()));
    }
    // If several files have the type, the first by name counts at every node.
    let found = lookups.names().iter().find_map(|table| lookups.table(table)?.types.get_message_by_name(name));
    let unknown = || format!("no descriptor file has the type {name:?}; name it with its package, and see `{HOW_TO}`");
    let message = DynamicMessage::decode(found.ok_or_else(unknown)?, bytes);
    let message = message.map_err(|error| format!("the bytes are no {name}: {error}"))?;
    Converter { room: ELEMENTS_MAX }.message(&message).ok_or_else(|| format!("more than {ELEMENTS_MAX} values"))
}

/// Conversion that gives up once it has made too many values. The decoder has bounded the depth.
struct Converter {
    room: usize,
}

impl Converter {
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
        self.room = self.room.checked_sub(1)?;
        Some(match value {
            Value::Bool(is) => (*is).into(),
            Value::I32(number) => INT::from(*number).into(),
            Value::I64(number) => (*number).into(),
            Value::U32(number) => INT::from(*number).into(),
            Value::U64(number) => values::from_unsigned(*number),
            Value::F32(float) => values::from_single(*float),
            Value::F64(float) => (*float).into(),
            Value::String(text) => text.as_str().into(),
            Value::Bytes(bytes) => Dynamic::from_blob(bytes.to_vec()),
            Value::EnumNumber(number) => {
                let known = kind.as_enum().and_then(|all| all.get_value(*number));
                known.map_or_else(|| INT::from(*number).into(), |known| known.name().into())
            }
            Value::Message(message) => self.message(message)?,
            Value::List(list) => list.iter().map(|one| self.value(one, kind)).collect::<Option<Array>>()?.into(),
            Value::Map(entries) => {
                let kind = kind.as_message()?.map_entry_value_field().kind();
                let entries = entries.iter().map(|(key, one)| Some((key_text(key).into(), self.value(one, &kind)?)));
                entries.collect::<Option<Map>>()?.into()
            }
        })
    }
}

fn key_text(key: &MapKey) -> String {
    match key {
        MapKey::Bool(is) => is.to_string(),
        MapKey::I32(number) => number.to_string(),
        MapKey::I64(number) => number.to_string(),
        MapKey::U32(number) => number.to_string(),
        MapKey::U64(number) => number.to_string(),
        MapKey::String(text) => text.clone(),
    }
}
