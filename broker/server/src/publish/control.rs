//! Commands over MQTT, sent as publishes to `$CONTROL/NAME/v1` in the format of mosquitto's dynamic security plugin.
//! The handlers belong to the node ([`Commands`]), so other frontends can use the same commands.
//!
//! ```text
//! {"commands":[{"command":"getQueue","name":"jobs","correlationData":7}, ...]}
//! {"responses":[{"command":"getQueue","correlationData":7,"data":{...}}, {"command":"...","error":"why"}, ...]}
//! ```
//! The response is sent only to the requesting client, at QoS 0, regardless of its subscriptions. It uses the request's
//! response topic and correlation data (MQTT 5.0), or else `$CONTROL/NAME/v1/response`. It is sent once all commands
//! have finished and their changes are durable; the publish acknowledgement only confirms that the request was
//! accepted. The commands in a request run sequentially and independently: a rejected command changes nothing, and the
//! rest still run.
//!
//! Any client that may publish to the topic may use all of its commands; see [`crate::access::Authorizer`].
//! Log records, retained messages and the messages in sessions are shown only if the client may read their topics.

use std::sync::Arc;

use primer::frontend::command::{self, CommandCaller, CommandError, Commands};
use primer_core::{
    address::{CONTROL, rule_topic},
    commit::Refused,
    properties::{MessageProperty, PropertyIter, put},
};
use serde_json::{Value, json};

use super::direct_messages::DirectSender;
use crate::{
    access::{Identity, QoS, ReadCoverage},
    commands::{access, ban, cluster, site},
    diagnostics::{Diagnostics, format_arguments, model::AuditKind},
    limits::{CONTROL_RESPONSE_BYTES_MAX, CONTROL_TASKS_MAX},
    publication::Publication,
    session::{
        SharedSession,
        hub::{Hub, Plane},
    },
};

/// Maximum PUBLISH overhead in bytes beyond the topic, properties and payload: the fixed header and length fields.
const FRAME_BYTES_MAX: usize = 16;

/// Command fields that identify what is being changed. None of them holds a secret.
#[rustfmt::skip]
const OBJECTS: [&str; 14] = [
    "id", "name", "key", "names", "as", "who", "client", "node", "group", "level", "role", "permissions", "access",
    "topic",
];

/// Maximum number of IDs listed in one audit entry, which leaves space for the other arguments.
const AUDITED_IDS_MAX: usize = 20;

/// Returns the handler for a topic.
fn handler(plane: &Plane, topic: &str) -> Option<Arc<dyn Commands>> {
    plane.node.backend().commands(topic.strip_prefix(CONTROL)?.strip_suffix("/v1")?)
}

/// Accepts a request from an authorized client, and spawns a task to execute it.
///
/// # Errors
/// Fails if the topic has no handler, or if the broker is stopping.
pub(crate) fn take_in(
    hub: &Hub,
    session: &Arc<SharedSession>,
    identity: &Identity,
    publication: &Publication<'_>,
) -> Result<(), Refused> {
    let commands = handler(&hub.plane, publication.topic).ok_or(Refused::InvalidTopic)?;
    let hub = hub.me().ok_or(Refused::Stopping)?;
    let answering = ResponseTarget::new(&hub, session, publication);
    let len = publication.payload.len();
    let max = commands.request_bytes_max();
    if len > max {
        let why = format!("request too large: {len} bytes (limit {max})");
        answering.send(&[command::refuse(why)]);
        return Ok(());
    }
    let Ok(permit) = Arc::clone(&hub.access.control_tasks).try_acquire_owned() else {
        let why = CommandError::invalid(format!("too many concurrent requests (limit {CONTROL_TASKS_MAX})"));
        answering.send(&[command::refuse(why.with_hint("retry when earlier requests have finished"))]);
        return Ok(());
    };
    if tracing::enabled!(tracing::Level::DEBUG) {
        identity.span().in_scope(|| tracing::debug!(topic = publication.topic, "received control request"));
    }
    let body = publication.payload.to_vec();
    let identity = identity.clone();
    let topic = publication.topic.to_owned();
    let may_end_connection = [access::TOPIC, ban::TOPIC, cluster::TOPIC, site::TOPIC].contains(&publication.topic);
    if may_end_connection {
        answering.direct.set_awaiting_response(true);
    }
    primer::frontend::system::spawn(async move {
        let caller = Arc::new(CallerPermissions { hub: Arc::clone(&hub), identity: identity.clone(), topic });
        let answers = command::execute(&*commands, Some(caller), &body, CONTROL_RESPONSE_BYTES_MAX).await;
        if audit(&hub.diagnostics, &identity, &*commands, &body, &answers) {
            hub.diagnostics.audit.save(&hub.plane.node).await;
        }
        if answering.direct.has_capacity().await {
            answering.send(&answers);
        }
        if may_end_connection {
            answering.direct.set_awaiting_response(false);
        }
        drop(permit);
    });
    Ok(())
}

/// The permissions of the client that sent a request.
struct CallerPermissions {
    hub: Arc<Hub>,
    identity: Identity,
    /// The topic the request was published to.
    topic: String,
}

impl CommandCaller for CallerPermissions {
    fn may_read(&self, topic: &str) -> bool {
        self.hub.access.decider.may_read(&self.identity, &rule_topic(topic))
    }

    fn may_subscribe(&self, topic: &str) -> bool {
        self.hub.access.decider.may_subscribe(&self.identity, &rule_topic(topic)) != ReadCoverage::None
    }

    fn user(&self) -> Option<&str> {
        self.identity.proven()
    }

    fn is_authorized(&self) -> bool {
        let Self { hub, identity, topic } = self;
        hub.access.revocation(identity).is_none()
            && !identity.is_expired(hub.plane.clock.unix_ms())
            && hub.access.decider.may_publish(identity, topic, QoS::AtLeastOnce, false)
    }
}

impl std::fmt::Debug for CallerPermissions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.identity.fmt(f)
    }
}

/// Audits the mutating commands in a request. Returns false if none succeeded.
fn audit(
    diagnostics: &Diagnostics,
    identity: &Identity,
    commands: &dyn Commands,
    body: &[u8],
    answers: &[Value],
) -> bool {
    let is_audited = |answer: &Value| answer["command"].as_str().is_some_and(|name| commands.is_audited(name));
    if !answers.iter().any(is_audited) {
        return false;
    }
    let request: Value = serde_json::from_slice(body).unwrap_or_default();
    let mut has_change = false;
    for (index, answer) in answers.iter().enumerate().filter(|(_, answer)| is_audited(answer)) {
        let asked = &request["commands"][index];
        let command = answer["command"].as_str().unwrap_or_default();
        let ids = asked["ids"].as_array().map_or(&[][..], Vec::as_slice);
        let objects = OBJECTS.iter().map(|field| &asked[*field]).chain(ids.iter().take(AUDITED_IDS_MAX));
        let mut what = std::iter::once(command).chain(objects.filter_map(Value::as_str)).collect::<Vec<_>>().join(" ");
        if ids.len() > AUDITED_IDS_MAX {
            what = format!("{what} and {} more", ids.len() - AUDITED_IDS_MAX);
        }
        if answer.get("error").is_some() {
            // The other arguments are omitted, because a misspelled field could hold a secret.
            diagnostics.audit(AuditKind::Refusal, identity, &format!("failed: {what}"));
        } else {
            what += &format_arguments(asked, |name, value| {
                ["command", "correlationData", "ids"].contains(&name) || OBJECTS.contains(&name) && value.is_string()
            });
            diagnostics.record_change(identity, command, &what);
            has_change = true;
        }
    }
    has_change
}

/// Where to send the response.
struct ResponseTarget {
    direct: DirectSender,
    topic: String,
    properties: Vec<u8>,
}

impl ResponseTarget {
    fn new(hub: &Arc<Hub>, session: &Arc<SharedSession>, publication: &Publication<'_>) -> Self {
        let asked = PropertyIter::of(publication.forward);
        let default_topic = || format!("{}/response", publication.topic);
        let topic = asked.response_topic().map_or_else(default_topic, str::to_owned);
        let mut properties = Vec::new();
        let mut add = |property| {
            // A property that arrived in a packet always fits in one.
            let _ = put(&mut properties, property);
        };
        add(MessageProperty::IsText(true));
        add(MessageProperty::ContentType("application/json"));
        if let Some(data) = asked.correlation_data() {
            add(MessageProperty::CorrelationData(data));
        }
        Self { direct: DirectSender::to(hub, session), topic, properties }
    }

    fn send(&self, answers: &[Value]) {
        let mut response = json!({"responses": answers}).to_string();
        let len = self.topic.len() + self.properties.len() + response.len();
        let max = self.direct.packet_bytes_max();
        if len.saturating_add(FRAME_BYTES_MAX) > max {
            let why = format!(
                "request was executed, but the response ({len} bytes) exceeds the client's maximum packet size ({max} \
                 bytes)"
            );
            let why = CommandError::invalid(why).with_hint("request less data at a time");
            response = json!({"responses": [command::refuse(why)]}).to_string();
        }
        self.direct.send(&self.topic, &self.properties, response.as_bytes());
    }
}
