//! Parsing and validation of request documents. These checks don't need the stored shadow.

use serde_json::{Map, Value};

use super::{
    json::{self, RawFields},
    rejection::ShadowRejection,
    topic::ShadowOperation,
};
use crate::limits::{CLIENT_TOKEN_BYTES_MAX, SHADOW_LEVELS_MAX, SHADOW_REQUEST_EXTRA_BYTES_MAX};

/// A request whose client token has been validated.
#[derive(Default)]
pub(super) struct ShadowRequest<'a> {
    pub(super) client_token: Option<String>,
    fields: RawFields<'a>,
}

impl<'a> ShadowRequest<'a> {
    pub(super) fn parse(
        operation: ShadowOperation,
        payload: &'a [u8],
        bytes_max: usize,
    ) -> Result<Self, ShadowRejection> {
        if payload.len() > bytes_max.saturating_add(SHADOW_REQUEST_EXTRA_BYTES_MAX) {
            return Err(ShadowRejection::TooLarge);
        }
        let text = str::from_utf8(payload).map_err(|_| ShadowRejection::Encoding);
        let fields = text.and_then(|text| serde_json::from_str(text).map_err(|_| ShadowRejection::Json));
        let fields = match operation {
            ShadowOperation::Get if payload.trim_ascii().is_empty() => RawFields::new(),
            // AWS ignores the body of a delete, except for the client token.
            ShadowOperation::Delete => fields.unwrap_or_default(),
            ShadowOperation::Get | ShadowOperation::Update => fields?,
        };
        let client_token = match fields.get("clientToken") {
            Some(raw) => serde_json::from_str::<Option<String>>(raw.get()).map_err(|_| ShadowRejection::ClientToken)?,
            None => None,
        };
        if client_token.as_ref().is_some_and(|token| token.len() > CLIENT_TOKEN_BYTES_MAX) {
            return Err(ShadowRejection::ClientToken);
        }
        Ok(Self { client_token, fields })
    }

    /// Returns the version expected by the client.
    pub(super) fn version(&self) -> Result<Option<u64>, ShadowRejection> {
        let Some(raw) = self.fields.get("version") else { return Ok(None) };
        serde_json::from_str(raw.get()).map_err(|_| ShadowRejection::Version)
    }

    /// Returns an update's sections, or `None` for `"state": null`.
    pub(super) fn state(&self) -> Result<Option<Map<String, Value>>, ShadowRejection> {
        let raw = self.fields.get("state").ok_or(ShadowRejection::StateMissing)?;
        let sections = match json::parse(raw, SHADOW_LEVELS_MAX + 1)? {
            Value::Null => return Ok(None),
            Value::Object(sections) => sections,
            _ => return Err(ShadowRejection::State),
        };
        for (name, section) in &sections {
            match (name.as_str(), section) {
                ("desired" | "reported", Value::Null | Value::Object(_)) => {}
                ("desired", _) => return Err(ShadowRejection::Desired),
                ("reported", _) => return Err(ShadowRejection::Reported),
                _ => return Err(ShadowRejection::Node),
            }
        }
        Ok(Some(sections))
    }
}
