//! Script functions for message properties. Properties stay in encoded form, so a read scans for the property and a
//! write re-encodes all of them.

use std::sync::Arc;

use primer_core::{
    properties::{self, MessageProperty, PropertyIter},
    topic,
};
use rhai::{Array, Blob, Dynamic, ImmutableString, Map, plugin::*};

use super::message::cut;
use crate::{duration::shown, failure::NativeResult, message::Msg};

fn find<'m>(msg: &'m Msg, wanted: impl Fn(&MessageProperty<'m>) -> bool) -> Option<MessageProperty<'m>> {
    PropertyIter::of(&msg.content().properties).find(wanted)
}

/// Encodes the properties again: those selected by `stays`, followed by `more`.
fn rewrite<'a>(
    msg: &mut Msg,
    stays: impl Fn(&MessageProperty<'_>) -> bool,
    more: impl IntoIterator<Item = MessageProperty<'a>>,
) -> NativeResult<()> {
    let mut encoded = Vec::with_capacity(msg.content().properties.len() + 32);
    let old = Arc::clone(&msg.content().properties);
    let mut append = |property: MessageProperty<'_>| -> NativeResult<()> {
        if properties::put(&mut encoded, property) {
            return Ok(());
        }
        Err("property names and values must be at most 65,535 bytes long".into())
    };
    PropertyIter::of(&old).filter(|property| stays(property)).try_for_each(&mut append)?;
    more.into_iter().try_for_each(append)?;
    msg.content_mut().properties = encoded.into();
    Ok(())
}

/// Returns the text of a header value.
fn header_text(name: &str, value: &Dynamic) -> NativeResult<ImmutableString> {
    match value.read_lock::<ImmutableString>() {
        Some(text) if text.contains('\0') => {
            Err(format!("header {:?} must not contain null characters (U+0000)", cut(name)).into())
        }
        Some(text) => Ok(text.clone()),
        None => {
            let wrong = || format!("header {:?} must be a string, number or boolean, got {}", cut(name), shown(value));
            Ok(crate::values::scalar_text(value).ok_or_else(wrong)?.into())
        }
    }
}

/// Returns the values for a header: a single value, or the elements of an array. `()` gives no values.
fn header_values(name: &str, value: &Dynamic) -> NativeResult<Vec<ImmutableString>> {
    if name.is_empty() || name.contains('\0') {
        return Err(format!("invalid header name {:?}: must not be empty or contain null characters", cut(name)).into());
    }
    if value.is_unit() {
        return Ok(Vec::new());
    }
    match value.read_lock::<Array>() {
        Some(values) => values.iter().map(|value| header_text(name, value)).collect(),
        None => Ok(vec![header_text(name, value)?]),
    }
}

fn optional_text(what: &str, value: &Dynamic) -> NativeResult<Option<ImmutableString>> {
    match value.read_lock::<ImmutableString>() {
        Some(text) => Ok(Some(text.clone())),
        None if value.is_unit() => Ok(None),
        None => Err(format!("`{what}` must be a string or (), got {}", shown(value)).into()),
    }
}

#[export_module]
#[expect(
    unreachable_pub,
    clippy::unwrap_used,
    reason = "the macro only exports pub items and unwraps values it has already checked"
)]
pub(crate) mod property_functions {
    use super::*;

    /// The user properties as a map. Writable, including single entries: `msg.headers["unit"] = "C"`. Assign `()` to
    /// remove an entry.
    #[rhai_fn(get = "headers", pure)]
    pub fn headers(msg: &mut Msg) -> Map {
        let mut map = Map::new();
        for property in PropertyIter::of(&msg.content().properties) {
            let MessageProperty::User(name, value) = property else { continue };
            match map.get_mut(name) {
                None => {
                    map.insert(name.into(), value.into());
                }
                Some(held) => {
                    if !held.is_array() {
                        *held = Dynamic::from_array(vec![held.take()]);
                    }
                    if let Some(mut values) = held.write_lock::<Array>() {
                        values.push(value.into());
                    }
                }
            }
        }
        map
    }

    #[rhai_fn(set = "headers", return_raw)]
    pub fn set_headers(msg: &mut Msg, headers: Map) -> NativeResult<()> {
        let mut all = Vec::with_capacity(headers.len());
        for (name, value) in &headers {
            all.extend(header_values(name, value)?.into_iter().map(|value| (name.as_str(), value)));
        }
        let more = all.iter().map(|(name, value)| MessageProperty::User(name, value));
        rewrite(msg, |property| !matches!(property, MessageProperty::User(..)), more)
    }

    /// Returns the first value of a user property, or `()` if there is none. Faster than `msg.headers`.
    #[rhai_fn(pure)]
    pub fn header(msg: &mut Msg, name: &str) -> Dynamic {
        PropertyIter::of(&msg.content().properties).user(name).map_or(Dynamic::UNIT, Into::into)
    }

    /// Sets a user property to a string, number or boolean, or an array of them. Replaces any existing values.
    #[rhai_fn(return_raw)]
    pub fn set_header(msg: &mut Msg, name: ImmutableString, value: Dynamic) -> NativeResult<()> {
        let values = header_values(&name, &value)?;
        let more = values.iter().map(|value| MessageProperty::User(&name, value));
        rewrite(msg, |property| !matches!(property, MessageProperty::User(other, _) if *other == name), more)
    }

    /// Adds a user property, keeping any others with the same name.
    #[rhai_fn(return_raw)]
    pub fn add_header(msg: &mut Msg, name: ImmutableString, value: Dynamic) -> NativeResult<()> {
        let values = header_values(&name, &value)?;
        rewrite(msg, |_| true, values.iter().map(|value| MessageProperty::User(&name, value)))
    }

    /// Removes all user properties with this name. Returns `true` if there were any.
    #[rhai_fn(return_raw)]
    pub fn remove_header(msg: &mut Msg, name: ImmutableString) -> NativeResult<bool> {
        if PropertyIter::of(&msg.content().properties).user(&name).is_none() {
            return Ok(false);
        }
        rewrite(msg, |property| !matches!(property, MessageProperty::User(other, _) if *other == name), [])?;
        Ok(true)
    }

    /// The content type, such as `application/json`, or `()`. Writable.
    #[rhai_fn(get = "content_type", pure)]
    pub fn content_type(msg: &mut Msg) -> Dynamic {
        match find(msg, |property| matches!(property, MessageProperty::ContentType(_))) {
            Some(MessageProperty::ContentType(text)) => text.into(),
            _ => Dynamic::UNIT,
        }
    }

    #[rhai_fn(set = "content_type", return_raw)]
    pub fn set_content_type(msg: &mut Msg, value: Dynamic) -> NativeResult<()> {
        let text = optional_text("content_type", &value)?;
        rewrite(
            msg,
            |p| !matches!(p, MessageProperty::ContentType(_)),
            text.as_deref().map(MessageProperty::ContentType),
        )
    }

    /// The payload format indicator: `true` if the publisher marked the payload as UTF-8. Writable.
    #[rhai_fn(get = "is_text", pure)]
    pub fn is_text(msg: &mut Msg) -> bool {
        find(msg, |property| matches!(property, MessageProperty::IsText(true))).is_some()
    }

    #[rhai_fn(set = "is_text", return_raw)]
    pub fn set_is_text(msg: &mut Msg, is_text: bool) -> NativeResult<()> {
        rewrite(msg, |p| !matches!(p, MessageProperty::IsText(_)), is_text.then_some(MessageProperty::IsText(true)))
    }

    /// The response topic, or `()`. Writable.
    #[rhai_fn(get = "response_topic", pure)]
    pub fn response_topic(msg: &mut Msg) -> Dynamic {
        PropertyIter::of(&msg.content().properties).response_topic().map_or(Dynamic::UNIT, Into::into)
    }

    #[rhai_fn(set = "response_topic", return_raw)]
    pub fn set_response_topic(msg: &mut Msg, value: Dynamic) -> NativeResult<()> {
        let text = optional_text("response_topic", &value)?;
        if let Some(text) = &text {
            topic::check_topic(text).map_err(|error| format!("invalid response topic {:?}: {error}", cut(text)))?;
        }
        rewrite(
            msg,
            |p| !matches!(p, MessageProperty::ResponseTopic(_)),
            text.as_deref().map(MessageProperty::ResponseTopic),
        )
    }

    /// The correlation data as a blob, or `()`. Writable; also accepts a string.
    #[rhai_fn(get = "correlation_data", pure)]
    pub fn correlation_data(msg: &mut Msg) -> Dynamic {
        let data = PropertyIter::of(&msg.content().properties).correlation_data();
        data.map_or(Dynamic::UNIT, |data| Dynamic::from_blob(data.to_vec()))
    }

    #[rhai_fn(set = "correlation_data", return_raw)]
    pub fn set_correlation_data(msg: &mut Msg, value: Dynamic) -> NativeResult<()> {
        let data: Option<Blob> = match value.read_lock::<ImmutableString>() {
            Some(text) => Some(text.as_bytes().to_vec()),
            None if value.is_unit() => None,
            None => match value.read_lock::<Blob>() {
                Some(blob) => Some(blob.clone()),
                None => {
                    return Err(format!("`correlation_data` must be a blob or string, got {}", shown(&value)).into());
                }
            },
        };
        rewrite(
            msg,
            |p| !matches!(p, MessageProperty::CorrelationData(_)),
            data.as_deref().map(MessageProperty::CorrelationData),
        )
    }
}
