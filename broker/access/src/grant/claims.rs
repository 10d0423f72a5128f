//! Parses the fields that EMQX 5 accepts in a token or service response: `is_superuser`, `acl` and `client_attrs`.
//! `groups` is a Primer extension. The caller parses the expiry, which goes by two names.

use std::collections::BTreeMap;

use primer_core::topic;
use serde_json::{Map, Value};

use super::{Grant, GrantError, GrantError::Field, GrantOperation, GrantRule, Issuer};
use crate::limits::{GRANT_BYTES_MAX, GRANT_RULES_MAX};

/// Prefix of placeholders that refer to an attribute.
pub(super) const ATTRIBUTE: &str = "client_attrs.";

/// Known rule fields. Ignoring any other field, such as `ipaddr`, would widen the rule.
const RULE_FIELDS: [&str; 6] = ["permission", "action", "topic", "topics", "qos", "retain"];

/// Parses a grant; see [`Grant::from_claims`].
pub(super) fn read(issuer: Issuer, claims: &Map<String, Value>) -> Result<Grant, GrantError> {
    let mut grant = Grant::new(issuer);
    if let Some(value) = field(claims, "is_superuser") {
        grant.is_superuser = boolean(value).ok_or(Field("`is_superuser` must be true or false"))?;
    }
    grant.attributes = field(claims, "client_attrs").map(attributes).transpose()?.unwrap_or_default();
    let groups = strings(field(claims, "groups")).ok_or(Field("`groups` must be a list of strings"))?;
    grant.groups = groups.into_iter().map(str::to_owned).chain(grant.attributes.get("group").cloned()).collect();
    (grant.rules, grant.is_complete) = match field(claims, "acl") {
        None => (None, false),
        Some(Value::Array(list)) => (Some(ordered_rules(list)?), false),
        Some(Value::Object(lists)) => (Some(allowed_topics(lists)?), true),
        Some(_) => return Err(Field("`acl` must be a list of rules or an object with `pub`, `sub` or `all`")),
    };
    let is_small = grant.rules.as_ref().map_or(0, Vec::len) <= GRANT_RULES_MAX && grant.bytes() <= GRANT_BYTES_MAX;
    if is_small { Ok(grant) } else { Err(GrantError::TooLarge) }
}

/// Splits a string at the first `${NAME}` into the text before it, the name and the text after it.
pub(super) fn placeholder(text: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = text.split_once("${")?;
    let (name, after) = rest.split_once('}')?;
    Some((before, name, after))
}

fn field<'v>(object: &'v Map<String, Value>, name: &str) -> Option<&'v Value> {
    object.get(name).filter(|value| !value.is_null())
}

/// Returns the items in a list. A single value is treated as a one-item list.
fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn strings(value: Option<&Value>) -> Option<Vec<&str>> {
    value.map(items).unwrap_or_default().iter().map(Value::as_str).collect()
}

/// Converts a string, number or boolean to a string.
fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

fn boolean(value: &Value) -> Option<bool> {
    match &*scalar(value)? {
        "true" | "1" => Some(true),
        "false" | "0" => Some(false),
        _ => None,
    }
}

fn attributes(value: &Value) -> Result<BTreeMap<String, String>, GrantError> {
    let all = value.as_object().ok_or(Field("`client_attrs` must be an object"))?;
    let pairs = all.iter().map(|(name, value)| Some((name.clone(), scalar(value)?)));
    pairs.collect::<Option<_>>().ok_or(Field("`client_attrs` values must be strings, numbers or booleans"))
}

/// Parses the format used before EMQX 5.5: lists of allowed topics.
fn allowed_topics(lists: &Map<String, Value>) -> Result<Vec<GrantRule>, GrantError> {
    let mut rules = Vec::new();
    for name in lists.keys() {
        let action = operation(name).ok_or(Field("unknown field in `acl`, expected `pub`, `sub` or `all`"))?;
        for topic in strings(field(lists, name)).ok_or(Field("topics in `acl` must be strings"))? {
            rules.push(rule(true, action, topic)?);
        }
    }
    Ok(rules)
}

/// Parses the format used since EMQX 5.5: a list in which the first matching rule wins.
fn ordered_rules(list: &[Value]) -> Result<Vec<GrantRule>, GrantError> {
    let mut rules = Vec::new();
    for item in list {
        let item = item.as_object().ok_or(Field("each rule in `acl` must be an object"))?;
        if item.keys().any(|name| !RULE_FIELDS.contains(&name.as_str())) {
            return Err(Field("unknown field in `acl` rule, expected permission, action, topic, qos or retain"));
        }
        let word = |name| field(item, name).and_then(Value::as_str);
        let allows = match word("permission") {
            Some("allow") => true,
            Some("deny") => false,
            _ => return Err(Field("`permission` in an `acl` rule must be allow or deny")),
        };
        let action = word("action").and_then(operation);
        let action = action.ok_or(Field("`action` in an `acl` rule must be publish, subscribe or all"))?;
        let qos_bits = field(item, "qos").map(qos_bits).transpose()?.filter(|bits| *bits != 0b111);
        let retain = field(item, "retain").filter(|value| *value != "all");
        let retain = retain.map(|value| boolean(value).ok_or(Field("`retain` in an `acl` rule must be true or false")));
        let retain = retain.transpose()?;
        let topics = strings(field(item, "topic"))
            .zip(strings(field(item, "topics")))
            .map(|(single, more)| [single, more].concat());
        for topic in topics.filter(|all| !all.is_empty()).ok_or(Field("each rule in `acl` must have a topic"))? {
            rules.push(GrantRule { qos_bits, retain, ..rule(allows, action, topic)? });
        }
    }
    Ok(rules)
}

fn operation(word: &str) -> Option<GrantOperation> {
    match word {
        "publish" | "pub" => Some(GrantOperation::Publish),
        "subscribe" | "sub" => Some(GrantOperation::Subscribe),
        "all" => Some(GrantOperation::All),
        _ => None,
    }
}

fn qos_bits(value: &Value) -> Result<u8, GrantError> {
    let levels: Vec<String> = items(value).iter().map(|item| scalar(item).unwrap_or_default()).collect();
    let bit = |level: &str| level.trim().parse::<u8>().ok().filter(|level| *level <= 2).map(|level| 1 << level);
    let bits = levels.iter().flat_map(|text| text.split(',')).try_fold(0_u8, |bits, level| Some(bits | bit(level)?));
    bits.filter(|bits| *bits != 0).ok_or(Field("`qos` in an `acl` rule must be 0, 1, 2 or a list of these values"))
}

fn rule(allows: bool, action: GrantOperation, text: &str) -> Result<GrantRule, GrantError> {
    let (filter, is_literal) = text.strip_prefix("eq ").map_or((text, false), |filter| (filter, true));
    topic::check_filter(filter).map_err(|_| Field("invalid topic filter in `acl`"))?;
    let mut rest = filter;
    while let Some((_, name, after)) = placeholder(rest).filter(|_| !is_literal) {
        if !matches!(name, "clientid" | "username") && !name.starts_with(ATTRIBUTE) {
            return Err(Field("unknown placeholder in `acl`, expected clientid, username or client_attrs.NAME"));
        }
        rest = after;
    }
    Ok(GrantRule { allows, action, topic: filter.to_owned(), is_literal, qos_bits: None, retain: None })
}
