//! Sessions, and copies of their state.

use std::sync::Arc;

use primer::{NodeId, frontend::routing::SubscriberKey};

use super::BrokerView;
use crate::{access::Identity, session::SharedSession};

/// Read-only access to one session. It remains usable after the session has ended.
#[derive(Debug, Clone)]
pub struct SessionView(Arc<SharedSession>);

/// The state of a session at one moment.
#[derive(Debug, Clone)]
pub struct SessionStatus {
    /// The client's connection to this node.
    pub connection: Option<ConnectionStatus>,
    /// Identity of the most recent client, whose permissions apply to the session while it is offline.
    pub last_identity: Option<Arc<Identity>>,
    /// The node that leads the session, if that is another node.
    pub remote_leader: Option<NodeId>,
    /// False for a replica or stub of a session that another node serves.
    pub is_served_here: bool,
    /// Number of subscriptions.
    pub subscriptions: usize,
    /// True if the client has not yet acknowledged a message from its session or from a queue.
    pub has_unacknowledged: bool,
    /// The messages that wait for the client.
    pub backlog: BacklogStatus,
    /// The traffic of the session's connections to this node.
    pub traffic: SessionTraffic,
}

/// The state of a client's connection.
#[derive(Debug, Clone)]
pub struct ConnectionStatus {
    /// The client's name, address and credentials.
    pub identity: Arc<Identity>,
    /// When the client last sent a packet.
    pub heard_at_ms: u64,
    /// Number of bytes waiting to be sent, if the socket is full.
    pub blocked_bytes: Option<usize>,
}

/// The state of a session's queue, and the client's limits on deliveries from it.
#[derive(Debug, Clone, Copy)]
pub struct BacklogStatus {
    /// Number of messages, including those in flight.
    pub messages: usize,
    /// Number of messages sent but not yet acknowledged.
    pub in_flight: usize,
    /// Number of further messages that may be sent before an acknowledgment arrives.
    pub credit: usize,
    /// True if the queue has reached one of its limits.
    pub is_full: bool,
    /// Lower bound for the age of the oldest message.
    pub oldest_ms: Option<u64>,
    /// Size of the largest packet that the client accepts, while it is connected.
    pub packet_bytes_max: Option<u32>,
}

/// A session's traffic counters. Only differences are meaningful.
#[derive(Debug, Clone, Copy, Default)]
pub struct SessionTraffic {
    /// Bytes sent and received.
    pub bytes: u64,
    /// Messages received from the client.
    pub received: u64,
    /// Messages sent to the client. Wraps on overflow.
    pub sent: u32,
    /// Messages for the client that were dropped. Wraps on overflow.
    pub dropped: u32,
}

/// # Sessions
impl BrokerView {
    /// Returns a client's session, which may be a replica of one that another node serves.
    #[must_use]
    pub fn session(&self, client: &str) -> Option<SessionView> {
        self.hub.registry.get(client).map(SessionView)
    }

    /// Returns all sessions on this node in no particular order, without locking any of them.
    #[must_use]
    pub fn sessions(&self) -> Vec<SessionView> {
        self.hub.registry.all().into_iter().map(SessionView).collect()
    }
}

impl SessionView {
    /// Returns a key that distinguishes this session from earlier and later ones with the same client ID.
    #[must_use]
    pub fn key(&self) -> SubscriberKey {
        self.0.key
    }

    /// Returns the client identifier.
    #[must_use]
    pub fn client_id(&self) -> &str {
        &self.0.client_id
    }

    /// Copies the session's state under its lock. Ages are relative to `now_ms`.
    #[must_use]
    pub fn status(&self, now_ms: u64) -> SessionStatus {
        let state = self.0.lock();
        let remote = state.replica.as_ref().filter(|replica| !replica.ownership.is_leader());
        SessionStatus {
            connection: state.attachment.identity().map(|identity| ConnectionStatus {
                identity: Arc::clone(identity),
                heard_at_ms: self.0.heard_at_ms(),
                blocked_bytes: state.attachment.is_blocked().then(|| state.backlog()),
            }),
            last_identity: state.permissions.reader().cloned(),
            remote_leader: remote.map(|replica| replica.ownership.leader()),
            is_served_here: state.is_served_here(),
            subscriptions: state.subscriptions.filters().len(),
            has_unacknowledged: state.owes_answer(),
            backlog: BacklogStatus {
                messages: state.active.queue.len(),
                in_flight: state.active.machine.in_flight(),
                credit: state.active.machine.credit(),
                is_full: state.active.queue.is_full(),
                oldest_ms: state.active.oldest_ms(now_ms),
                packet_bytes_max: state.active.machine.inspect().packet_bytes_max(),
            },
            traffic: SessionTraffic {
                bytes: state.traffic.bytes,
                received: state.traffic.received,
                sent: state.traffic.sent,
                dropped: state.traffic.dropped.get(),
            },
        }
    }

    /// Returns the first `count` filters as the client wrote them, truncated for display. `count` must be at least 1.
    #[must_use]
    pub fn filters(&self, count: usize) -> Vec<String> {
        self.0.lock().subscriptions.filters().first(count)
    }

    /// Returns the filters through which the client consumes queues and logs. One may be skipped if the client
    /// unsubscribes in the meantime.
    pub fn consumed_filters(&self) -> impl Iterator<Item = Box<str>> {
        self.0.consumed().flatten()
    }
}
