//! Requests and responses for `$CONTROL/client/v1`, which manages the sessions and subscriptions on all nodes.
//!
//! A command about one `client` fails with `NOT_FOUND` only if that client has no session.

use std::net::{IpAddr, SocketAddr};

use primer::frontend::command::Empty;
use serde::{Deserialize, Serialize};

use super::listing::Listing;

pub(crate) const HANDLER: &str = "client";

primer::frontend::command::commands! {
    handler HANDLER;
    Reads "listClients": ListClients => Listing<ClientDetails>;
    Reads "getClient": GetClient => ClientDetails;
    Reads "listClientMessages": ListClientMessages => ClientMessages;
    Changes "disconnectClient": DisconnectClient => Empty;
    Changes "disconnectClients": DisconnectClients => DisconnectedClients;
    Reads "listSubscriptions": ListSubscriptions => Listing<SubscriptionDetails>;
    Reads "listClientSubscriptions": ListClientSubscriptions => Listing<SubscriptionDetails>;
    Reads "listTopics": ListSubscribedTopics => Listing<SubscribedTopic>;
    Changes "subscribe": AddSubscription => SubscriptionDetails;
    Changes "unsubscribe": RemoveSubscription => Empty;
}

primer::frontend::command::requests! {
    /// Returns a client, regardless of which node it is connected to.
    GetClient { client: String }
    /// Lists a client's queued messages, or with `in_flight` its unacknowledged messages. `from` is the value of `next`
    /// from the previous page. Set `payload` to false to omit the payloads.
    ListClientMessages {
        client: String, in_flight: Option<bool>, from: Option<u64>, limit: Option<usize>, payload: Option<bool>
    }
    /// Disconnects a client if it is connected. With `discard`, also deletes its session and queued messages.
    DisconnectClient { client: String, discard: Option<bool> }
    /// Disconnects up to 1,000 clients, ignoring those that are not connected. Set `wait` to false to respond without
    /// waiting for the connections to close.
    DisconnectClients { ids: Vec<String>, wait: Option<bool> }
    /// Lists up to 1,000 of a client's subscriptions.
    ListClientSubscriptions { client: String }
    /// Unsubscribes from the filter `topic` on behalf of a client.
    RemoveSubscription { client: String, topic: String }
}

/// Lists the clients that match all given fields, grouped by node, oldest session first.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListClients {
    /// Exact client ID.
    pub client: Option<String>,
    /// Exact user name.
    pub user: Option<String>,
    /// Substring of the client ID.
    pub client_contains: Option<String>,
    /// Substring of the user name.
    pub user_contains: Option<String>,
    /// Address of the most recent connection.
    pub ip_address: Option<IpAddr>,
    /// Whether the client is connected.
    pub connected: Option<bool>,
    /// Protocol level: 3, 4 or 5.
    pub protocol_level: Option<u8>,
    /// The connection's Clean Start flag.
    pub clean_start: Option<bool>,
    /// Earliest connection time.
    pub since_unix_ms: Option<u64>,
    /// Latest connection time.
    pub until_unix_ms: Option<u64>,
    /// Starts the list after this client. Unlike `skip`, this is stable while clients connect and disconnect.
    pub after: Option<ClientCursor>,
    /// Restricts the list to one node.
    pub node: Option<String>,
    /// Number of rows to skip.
    pub skip: Option<u64>,
    /// Maximum number of rows.
    pub limit: Option<usize>,
}

/// A client's position in the list of all clients.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientCursor {
    /// The client's [`node`](ClientDetails::node).
    pub node: String,
    /// The client's [`number`](ClientDetails::number).
    pub number: u64,
}

/// Lists the subscriptions that match all given fields, grouped by node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListSubscriptions {
    /// Exact client ID.
    pub client: Option<String>,
    /// Granted QoS.
    pub qos: Option<u8>,
    /// Group of a shared subscription.
    pub share_group: Option<String>,
    /// Exact topic filter, with or without its share prefix.
    pub topic: Option<String>,
    /// A topic that the subscription must match.
    pub match_topic: Option<String>,
    /// Restricts the list to one node.
    pub node: Option<String>,
    /// Number of rows to skip.
    pub skip: Option<u64>,
    /// Maximum number of rows.
    pub limit: Option<usize>,
}

/// Lists the subscribed topic filters, with one row per filter and node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListSubscribedTopics {
    /// Exact topic filter.
    pub topic: Option<String>,
    /// Restricts the list to one node.
    pub node: Option<String>,
    /// Number of rows to skip.
    pub skip: Option<u64>,
    /// Maximum number of rows.
    pub limit: Option<usize>,
}

/// Subscribes on behalf of a client. The client's own permissions apply.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddSubscription {
    /// Client ID.
    pub client: String,
    /// Topic filter.
    pub topic: String,
    /// Requested QoS, which is capped at the broker's maximum.
    #[serde(default)]
    pub qos: u8,
    /// MQTT's No Local option.
    #[serde(default)]
    pub no_local: bool,
    /// MQTT's Retain As Published option.
    #[serde(default)]
    pub retain_as_published: bool,
    /// MQTT's Retain Handling option: 0, 1 or 2.
    #[serde(default)]
    pub retain_handling: u8,
}

/// A session and its most recent connection.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClientDetails {
    /// Client ID, truncated to 1,024 bytes.
    pub client: String,
    /// User name, truncated to 1,024 bytes.
    pub user: Option<String>,
    /// The node that serves the session.
    pub node: String,
    /// Sequence number of the session. Later sessions on the same node have higher numbers.
    pub number: u64,
    /// True while the client is connected to any node.
    pub connected: bool,
    /// When the connection was established.
    pub connected_unix_ms: Option<u64>,
    /// When the connection ended.
    pub disconnected_unix_ms: Option<u64>,
    /// The client's network address.
    pub address: Option<SocketAddr>,
    /// Protocol level: 3, 4 or 5.
    pub protocol_level: Option<u8>,
    /// Keep alive in seconds.
    pub keep_alive_s: Option<u16>,
    /// The connection's Clean Start flag.
    pub clean_start: bool,
    /// Session expiry interval in seconds.
    pub expiry_s: u32,
    /// True if the session is stored on disk.
    pub durable: bool,
    /// Number of subscriptions.
    pub subscriptions: usize,
    /// Number of messages not yet sent.
    pub queued: usize,
    /// Upper limit for `queued`.
    pub queued_max: u64,
    /// Number of messages sent but not yet acknowledged.
    pub in_flight: usize,
    /// Upper limit for `in_flight`.
    pub in_flight_max: usize,
    /// Number of messages received from the client.
    pub received: u64,
    /// Number of messages sent to the client. Wraps on overflow.
    pub sent: u32,
    /// Number of messages for the client that were dropped. Wraps on overflow.
    pub dropped: u32,
}

/// A page of a client's queued or in-flight messages.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClientMessages {
    /// The messages, except for those on topics that the caller may not read.
    pub messages: Vec<ClientMessageInfo>,
    /// Total number of queued or in-flight messages.
    pub count: usize,
    /// Position of the next page, if there is one.
    pub next: Option<u64>,
}

/// A message in a client's session.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClientMessageInfo {
    /// Position in the session's queue.
    pub position: u64,
    /// Topic of the message.
    pub topic: String,
    /// QoS at which the message is delivered.
    pub qos: u8,
    /// Base64-encoded payload, if requested.
    pub payload: Option<String>,
}

/// The outcome of [`DisconnectClients`].
#[derive(Debug, Serialize, Deserialize)]
pub struct DisconnectedClients {
    /// The clients that were connected, sorted by ID.
    pub ids: Vec<String>,
    /// Nodes that did not respond.
    pub missing: Vec<String>,
}

/// One of a client's subscriptions.
#[derive(Debug, Serialize, Deserialize)]
pub struct SubscriptionDetails {
    /// The node that serves the session.
    pub node: String,
    /// Client ID, truncated to 1,024 bytes.
    pub client: String,
    /// Topic filter including any share prefix, truncated to 1,024 bytes.
    pub topic: String,
    /// Granted QoS.
    pub qos: u8,
    /// MQTT's No Local option.
    pub no_local: bool,
    /// MQTT's Retain As Published option.
    pub retain_as_published: bool,
    /// MQTT's Retain Handling option.
    pub retain_handling: u8,
}

/// A topic filter that has subscribers on a node.
#[derive(Debug, Serialize, Deserialize)]
pub struct SubscribedTopic {
    /// Topic filter, truncated to 1,024 bytes.
    pub topic: String,
    /// The node that serves the subscribers.
    pub node: String,
}
