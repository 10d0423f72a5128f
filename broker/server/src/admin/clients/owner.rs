//! Runs an operation on one session, on the node that serves the session.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};
use primer::frontend::{
    cluster::Call,
    command::{CommandError, Empty, stored},
};
use primer_mqtt::codec::packet::{QoS, RetainHandling, SubscribeOptions};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::lists::{client_details, subscription_details};
use crate::{
    admin::{
        console::{Console, SessionError, SessionMessage, SubscriptionInfo},
        listing::{RowCollector, RowRange},
    },
    commands::{
        client::{AddSubscription, ClientMessageInfo, ClientMessages, SubscriptionDetails},
        listing::Listing,
    },
    limits::LIST_ROWS_MAX,
};

/// A validated command about one session. Its result is the response to that command.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum SessionOperation {
    Get,
    Disconnect { discard: bool },
    ListMessages { in_flight: bool, from: u64, limit: usize, with_payloads: bool, with_leased: bool },
    ListSubscriptions,
    Subscribe(AddSubscription),
    Unsubscribe { filter: String },
}

/// An operation that is sent to all other nodes, but executed only by the one that serves the session.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct SessionCall {
    client: String,
    operation: SessionOperation,
}

impl Call for SessionCall {
    const CHANNEL: &'static str = "$cluster/client/session";
    type State = Console;

    /// `None` if the node does not serve the session.
    type Reply = Option<Result<Value, CommandError>>;

    async fn answer(self, console: &Arc<Console>) -> Option<Self::Reply> {
        Some(if is_owner(console, &self.client) { Some(self.execute(console).await) } else { None })
    }
}

/// Executes an operation on the node that serves the session. Falls back to the local replica if that node does not
/// respond.
pub(super) async fn run_on_owner<T: DeserializeOwned>(
    console: &Console,
    client: String,
    operation: SessionOperation,
) -> Result<T, CommandError> {
    let response = SessionCall { client, operation }.route(console).await?;
    serde_json::from_value(response)
        .map_err(|error| CommandError::unavailable(format!("failed to parse another node's response: {error}")))
}

impl SessionCall {
    async fn route(self, console: &Console) -> Result<Value, CommandError> {
        if !is_owner(console, &self.client) {
            let replies = console.node().backend().call_others(&self, |_| true).await;
            if let Some(outcome) = replies.by_node.into_iter().find_map(|(_, reply)| reply) {
                return outcome;
            }
            if console.session(&self.client).is_none() {
                let mut unknown = CommandError::from(SessionError::Unknown);
                if !replies.missing.is_empty() {
                    unknown.message = format!("{} (no response from {})", unknown.message, replies.missing.join(", "));
                }
                return Err(unknown);
            }
        }
        self.execute(console).await
    }

    async fn execute(self, console: &Console) -> Result<Value, CommandError> {
        let Self { client, operation } = self;
        Ok(match operation {
            SessionOperation::Get => {
                json!(client_details(console, console.session(&client).ok_or(SessionError::Unknown)?))
            }
            SessionOperation::Disconnect { discard } => {
                console.disconnect(&client, discard).await?;
                if discard {
                    stored(console.node()).await?;
                }
                json!(Empty {})
            }
            SessionOperation::ListMessages { in_flight, from, limit, with_payloads, with_leased } => {
                let page = console.session_messages(&client, in_flight, from, limit).await;
                let ((messages, next), session) = page.zip(console.session(&client)).ok_or(SessionError::Unknown)?;
                let visible = messages.iter().filter(|message| with_leased || !message.is_leased);
                let messages = visible.map(|message| client_message(message, with_payloads)).collect();
                let count = if in_flight { session.in_flight } else { session.waiting };
                json!(ClientMessages { messages, count, next })
            }
            SessionOperation::ListSubscriptions => {
                let listing = list_subscriptions(console, client).await?;
                json!(listing)
            }
            SessionOperation::Subscribe(request) => {
                let (filter, options) = (&request.topic, subscribe_options(console, &request)?);
                console.set_subscription(&client, filter, Some(options)).await?;
                stored(console.node()).await?;
                json!(subscription_details(&console.node_name(), SubscriptionInfo { client: &client, filter, options }))
            }
            SessionOperation::Unsubscribe { filter } => {
                console.set_subscription(&client, &filter, None).await?;
                stored(console.node()).await?;
                json!(Empty {})
            }
        })
    }
}

fn is_owner(console: &Console, client: &str) -> bool {
    console.session(client).is_some_and(|session| session.leader.is_none())
}

fn client_message(
    SessionMessage { position, qos, message, .. }: &SessionMessage,
    with_payload: bool,
) -> ClientMessageInfo {
    ClientMessageInfo {
        position: *position,
        topic: message.topic().to_owned(),
        qos: *qos as u8,
        payload: with_payload.then(|| BASE64_STANDARD.encode(message.payload())),
    }
}

async fn list_subscriptions(console: &Console, client: String) -> Result<Listing<SubscriptionDetails>, CommandError> {
    let mut rows = RowCollector::new(RowRange::new(None, Some(LIST_ROWS_MAX))?);
    let scan = move |console: &Console| {
        let leader = console.session(&client).and_then(|session| session.leader).unwrap_or_else(|| console.node_name());
        console.visit_subscriptions(&leader, Some(&client), |subscription| {
            rows.offer(|| subscription_details(&leader, subscription));
        });
        rows.finish(usize::MAX)
    };
    console.scan(scan).await.map_err(|_| CommandError::stopping())
}

fn subscribe_options(console: &Console, request: &AddSubscription) -> Result<SubscribeOptions, CommandError> {
    let qos = match request.qos {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        2 => QoS::ExactlyOnce,
        other => return Err(format!("QoS must be 0, 1 or 2, got {other}").into()),
    };
    let retain_handling = match request.retain_handling {
        0 => RetainHandling::Always,
        1 => RetainHandling::IfNew,
        2 => RetainHandling::Never,
        other => return Err(format!("`retain_handling` must be 0, 1 or 2, got {other}").into()),
    };
    Ok(SubscribeOptions {
        qos: qos.min(console.options().protocol.qos_max),
        no_local: request.no_local,
        retain_as_published: request.retain_as_published,
        retain_handling,
    })
}
