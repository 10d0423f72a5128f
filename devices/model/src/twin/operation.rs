//! The get, update and delete operations, which map a request and the stored shadow to a new shadow and replies.

use serde_json::{Value, json};

use super::{
    document::ShadowDocument,
    json::{metadata, reply},
    rejection::ShadowRejection,
    request::ShadowRequest,
    topic::{DELTA_SUFFIX, ShadowId, ShadowOperation},
    tree::{ShadowStamp, difference},
};

/// An MQTT message from the shadow service. Never retained.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShadowMessage {
    /// Topic suffix to pass to [`ShadowId::topic`].
    pub suffix: &'static str,
    /// JSON document.
    pub payload: Vec<u8>,
}

/// Result of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShadowOutcome {
    /// The shadow to store before sending any reply, or `None` if nothing changed. A delete yields a tombstone.
    pub document: Option<ShadowDocument>,
    /// Why the request was rejected, if it was.
    pub rejection: Option<ShadowRejection>,
    /// Message on `accepted` or `rejected`. The payload is also the body of the HTTP response.
    pub reply: ShadowMessage,
    /// Messages on `update/delta` and `update/documents`.
    pub events: Vec<ShadowMessage>,
}

impl ShadowOutcome {
    /// Rejects a request for a reason determined by the caller, such as missing permissions or a full disk. The reply
    /// echoes the payload's client token.
    pub fn rejected(operation: ShadowOperation, payload: &[u8], rejection: ShadowRejection, now_unix_ms: u64) -> Self {
        let request = ShadowRequest::parse(operation, payload, 0).unwrap_or_default();
        Self::refusal(operation, rejection, request.client_token.as_deref(), now_unix_ms)
    }

    fn refusal(operation: ShadowOperation, rejection: ShadowRejection, token: Option<&str>, now_unix_ms: u64) -> Self {
        let reply =
            ShadowMessage { suffix: operation.reply_suffix(false), payload: rejection.body(token, now_unix_ms) };
        Self { document: None, rejection: Some(rejection), reply, events: Vec::new() }
    }

    /// Returns the HTTP status.
    pub fn status(&self) -> u16 {
        self.rejection.as_ref().map_or(200, ShadowRejection::status)
    }

    /// Returns the messages to publish after a request over MQTT, in order.
    pub fn messages(&self) -> impl Iterator<Item = &ShadowMessage> {
        std::iter::once(&self.reply).chain(&self.events)
    }

    /// Returns the messages to publish after an HTTP request. There are none for a get or a rejected request.
    pub fn messages_after_http(&self) -> impl Iterator<Item = &ShadowMessage> {
        self.messages().filter(|_| self.document.is_some())
    }
}

/// Applies a request to the `stored` shadow.
///
/// `bytes_max` limits the state after an update, measured as compact JSON without metadata
/// ([`crate::limits::SHADOW_BYTES_DEFAULT`]). The payload of an HTTP GET or DELETE is empty.
pub fn apply(
    id: ShadowId<'_>,
    stored: Option<&ShadowDocument>,
    operation: ShadowOperation,
    payload: &[u8],
    now: ShadowStamp,
    bytes_max: usize,
) -> ShadowOutcome {
    let request = match ShadowRequest::parse(operation, payload, bytes_max) {
        Ok(request) => request,
        Err(rejection) => return ShadowOutcome::refusal(operation, rejection, None, now.unix_ms),
    };
    let existing = || {
        let existing = stored.filter(|document| !document.is_deleted());
        existing.ok_or_else(|| ShadowRejection::NotFound(id.name.unwrap_or(id.thing).to_owned()))
    };
    let accepted = id.check().and_then(|()| match operation {
        ShadowOperation::Get => existing().map(get),
        ShadowOperation::Update => update(stored, &request, now, bytes_max),
        ShadowOperation::Delete => existing().map(|document| delete(document, now)),
    });
    let token = request.client_token.as_deref();
    let message = |(suffix, body)| ShadowMessage { suffix, payload: reply(body, token, now.unix_ms) };
    match accepted {
        Ok(AcceptedRequest { document, body, events }) => ShadowOutcome {
            document,
            rejection: None,
            reply: message((operation.reply_suffix(true), body)),
            events: events.into_iter().map(message).collect(),
        },
        Err(rejection) => ShadowOutcome::refusal(operation, rejection, token, now.unix_ms),
    }
}

/// The result of an accepted request, before `timestamp` and `clientToken` are added.
struct AcceptedRequest {
    document: Option<ShadowDocument>,
    body: Value,
    events: Vec<(&'static str, Value)>,
}

fn get(document: &ShadowDocument) -> AcceptedRequest {
    let state = document.state();
    let mut body = document.snapshot(&state);
    let delta = state.get("desired").and_then(|desired| difference(desired, state.get("reported")));
    if let Some(Value::Object(sections)) = body.get_mut("state") {
        sections.extend(delta.map(|delta| ("delta".to_owned(), delta)));
    }
    AcceptedRequest { document: None, body, events: Vec::new() }
}

fn delete(stored: &ShadowDocument, now: ShadowStamp) -> AcceptedRequest {
    let mut document = stored.clone();
    document.delete(now);
    AcceptedRequest { body: json!({ "version": document.version() }), document: Some(document), events: Vec::new() }
}

fn update(
    stored: Option<&ShadowDocument>,
    request: &ShadowRequest<'_>,
    now: ShadowStamp,
    bytes_max: usize,
) -> Result<AcceptedRequest, ShadowRejection> {
    let sections = request.state()?;
    let existing = stored.filter(|document| !document.is_deleted());
    if request.version()?.is_some_and(|version| version != existing.map_or(0, ShadowDocument::version)) {
        return Err(ShadowRejection::Conflict);
    }
    let mut document = stored.cloned().unwrap_or_else(ShadowDocument::missing);
    let state_before = document.state();
    let stamp = document.update(sections.as_ref(), now);
    let state = document.state();
    // A merge or a lowered limit can leave a shadow above the limit. Clients must still be able to shrink the shadow.
    let bytes = state.to_string().len();
    if bytes > bytes_max && bytes > state_before.to_string().len() {
        return Err(ShadowRejection::TooLarge);
    }
    let previous = existing.map(|existing| existing.snapshot(&state_before));
    let mut events = Vec::from_iter(document.delta(&state).map(|delta| (DELTA_SUFFIX, delta)));
    events.push(("update/documents", json!({ "previous": previous, "current": document.snapshot(&state) })));
    let patch = sections.map_or(Value::Null, Value::Object);
    let body = json!({ "state": patch, "metadata": metadata(&patch, stamp.unix_ms), "version": document.version() });
    Ok(AcceptedRequest { document: Some(document), body, events })
}
