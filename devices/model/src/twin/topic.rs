//! Shadow names and the `$aws/things/THING/shadow[/name/SHADOW]/...` topics.

use primer_core::address::SHADOW;

use super::rejection::ShadowRejection;
use crate::limits::{SHADOW_NAME_BYTES_MAX, THING_NAME_BYTES_MAX};

/// Suffix of the topic for differences between `desired` and `reported`.
pub const DELTA_SUFFIX: &str = "update/delta";

/// An operation that a client can request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShadowOperation {
    /// Topic `get`, or HTTP GET (`GetThingShadow`).
    Get,
    /// Topic `update`, or HTTP POST (`UpdateThingShadow`).
    Update,
    /// Topic `delete`, or HTTP DELETE (`DeleteThingShadow`).
    Delete,
}

impl ShadowOperation {
    pub(super) const fn reply_suffix(self, is_accepted: bool) -> &'static str {
        match (self, is_accepted) {
            (Self::Get, true) => "get/accepted",
            (Self::Get, false) => "get/rejected",
            (Self::Update, true) => "update/accepted",
            (Self::Update, false) => "update/rejected",
            (Self::Delete, true) => "delete/accepted",
            (Self::Delete, false) => "delete/rejected",
        }
    }
}

/// Identifies a shadow by the names that a client sent. Use [`ShadowId::check`] to validate them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShadowId<'a> {
    /// The AWS thing name.
    pub thing: &'a str,
    /// The shadow name, or `None` for the classic shadow.
    pub name: Option<&'a str>,
}

impl<'a> ShadowId<'a> {
    /// Parses a request topic. Returns `None` for any other topic, including reply topics.
    pub fn from_request_topic(topic: &'a str) -> Option<(Self, ShadowOperation)> {
        let (id, suffix) = Self::split(topic)?;
        match suffix {
            "get" => Some((id, ShadowOperation::Get)),
            "update" => Some((id, ShadowOperation::Update)),
            "delete" => Some((id, ShadowOperation::Delete)),
            _ => None,
        }
    }

    /// Parses the delta topic of a single shadow. Returns `None` for filters with wildcards and for invalid names.
    pub fn from_delta_topic(topic: &'a str) -> Option<Self> {
        let (id, suffix) = Self::split(topic)?;
        (suffix == DELTA_SUFFIX && id.check().is_ok()).then_some(id)
    }

    /// Returns the topic with a suffix such as `update/accepted`.
    pub fn topic(&self, suffix: &str) -> String {
        match self.name {
            Some(name) => format!("{SHADOW}{}/shadow/name/{name}/{suffix}", self.thing),
            None => format!("{SHADOW}{}/shadow/{suffix}", self.thing),
        }
    }

    /// Checks the names against AWS's rules: `[a-zA-Z0-9:_-]{1,128}` for things, `[$a-zA-Z0-9:_-]{1,64}` for shadows.
    ///
    /// # Errors
    /// [`ShadowRejection::ThingName`] or [`ShadowRejection::ShadowName`].
    pub fn check(&self) -> Result<(), ShadowRejection> {
        if !is_name(self.thing, THING_NAME_BYTES_MAX, b":_-") {
            return Err(ShadowRejection::ThingName);
        }
        match self.name {
            Some(name) if !is_name(name, SHADOW_NAME_BYTES_MAX, b"$:_-") => Err(ShadowRejection::ShadowName),
            _ => Ok(()),
        }
    }

    fn split(topic: &'a str) -> Option<(Self, &'a str)> {
        let (thing, rest) = topic.strip_prefix(SHADOW)?.split_once('/')?;
        let rest = rest.strip_prefix("shadow/")?;
        match rest.strip_prefix("name/") {
            Some(named) => named.split_once('/').map(|(name, suffix)| (Self { thing, name: Some(name) }, suffix)),
            None => Some((Self { thing, name: None }, rest)),
        }
    }
}

fn is_name(name: &str, bytes_max: usize, signs: &[u8]) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || signs.contains(&byte);
    (1..=bytes_max).contains(&name.len()) && name.bytes().all(is_allowed)
}
