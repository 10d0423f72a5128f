//! The operations get, update and delete: from a request and a stored shadow to the new shadow and the replies.

use serde_json::{Value, json};

use super::{
    document::Document,
    json::{metadata, reply},
    rejection::ShadowRejection,
    request::ShadowRequest,
    topic::{DELTA_SUFFIX, ShadowId, ShadowOperation},
    tree::{ShadowStamp, difference},
};

/// MQTT message from the shadow service. Never retained.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShadowMessage {
    /// End of the topic, for [`ShadowId::topic`].
    pub suffix: &'static str,
    /// JSON document.
    pub payload: Vec<u8>,
}

/// Result of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShadowOutcome {
    /// Shadow to store before any reply is sent; `None` if nothing has changed. A delete yields a tombstone.
    pub document: Option<Document>,
    /// Reason of a refusal.
    pub rejection: Option<ShadowRejection>,
    /// Message on `accepted` or `rejected`. The payload is also the body of the HTTP response.
    pub reply: ShadowMessage,
    /// Messages on `update/delta` and `update/documents`.
    pub events: Vec<ShadowMessage>,
}

impl ShadowOutcome {
    /// Creates the refusal of a request for a reason of the caller, such as missing rights or a full disk. The reply
    /// has the client token of the payload.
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

    /// Returns the messages to publish after a request over HTTP: none for a get or a refusal.
    pub fn messages_after_http(&self) -> impl Iterator<Item = &ShadowMessage> {
        self.messages().filter(|_| self.document.is_some())
    }
}

/// Carries out a request on the `stored` shadow.
///
/// `bytes_max` limits the state after an update, measured as compact JSON without metadata
/// ([`crate::limits::SHADOW_BYTES_DEFAULT`]). The payload of an HTTP GET or DELETE is empty.
pub fn apply(
    id: ShadowId<'_>,
    stored: Option<&Document>,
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
        Ok(Acceptance { document, body, events }) => ShadowOutcome {
            document,
            rejection: None,
            reply: message((operation.reply_suffix(true), body)),
            events: events.into_iter().map(message).collect(),
        },
        Err(rejection) => ShadowOutcome::refusal(operation, rejection, token, now.unix_ms),
    }
}

/// Result of an accepted request, still without `timestamp` and `clientToken`.
struct Acceptance {
    document: Option<Document>,
    body: Value,
    events: Vec<(&'static str, Value)>,
}

fn get(document: &Document) -> Acceptance {
    let state = document.state();
    let mut body = document.snapshot(&state);
    let delta = state.get("desired").and_then(|desired| difference(desired, state.get("reported")));
    if let Some(Value::Object(sections)) = body.get_mut("state") {
        sections.extend(delta.map(|delta| ("delta".to_owned(), delta)));
    }
    Acceptance { document: None, body, events: Vec::new() }
}

fn delete(stored: &Document, now: ShadowStamp) -> Acceptance {
    let mut document = stored.clone();
    document.delete(now);
    Acceptance { body: json!({ "version": document.version() }), document: Some(document), events: Vec::new() }
}

fn update(
    stored: Option<&Document>,
    request: &ShadowRequest<'_>,
    now: ShadowStamp,
    bytes_max: usize,
) -> Result<Acceptance, ShadowRejection> {
    let sections = request.state()?;
    let existing = stored.filter(|document| !document.is_deleted());
    if request.version()?.is_some_and(|version| version != existing.map_or(0, Document::version)) {
        return Err(ShadowRejection::Conflict);
    }
    let mut document = stored.cloned().unwrap_or_else(Document::missing);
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
    Ok(Acceptance { document: Some(document), body, events })
}
