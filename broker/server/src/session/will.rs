//! Client wills. A will is kept in the session while the client is connected, and published unless the client
//! disconnects cleanly.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use primer::frontend::{cluster::Stamp, routing::SubscriberKey, storage::QueueId};
use primer_core::message::{Message, MessageParts, NEVER_MS};
use primer_mqtt::codec::packet::{self, QoS};
use primer_sessions::{claim, wire::SessionRow};

use crate::{
    access::Identity,
    access_control::AccessControl,
    inbound_order::without_stamps,
    limits::{QUEUED_OVERHEAD_BYTES, WAITING_WILLS_BYTES_MAX},
    publication::{Provenance, Publication, expires_at_ms, targets},
    schema::{self, CorruptIdentity, WillRecord},
};

/// What to remove from the store when the will is published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoredWill {
    Nothing,
    /// The will in the session's queue.
    Will(QueueId),
    /// The session's entire queue.
    Session(QueueId),
}

/// Wills that the store rejected, to be republished once it recovers, since their clients cannot retry them. Only each
/// client's latest will is kept.
///
/// A waiting will stays in the store and in its row, where the next process or another node can find it.
#[derive(Debug, Default)]
pub(crate) struct WaitingWills(Mutex<WaitingWillsState>);

#[derive(Debug, Default)]
struct WaitingWillsState {
    by_client: BTreeMap<Arc<str>, DueWill>,
    bytes: usize,
}

impl WaitingWills {
    /// Adds a will, unless [`WAITING_WILLS_BYTES_MAX`] has been reached. The rejection has already been counted either
    /// way. Returns the store locations of wills that are no longer waiting.
    pub(crate) fn add(&self, due: DueWill) -> Vec<StoredWill> {
        let mut waiting = self.0.lock();
        let older = waiting.by_client.remove(&due.client_id);
        waiting.bytes -= older.as_ref().map_or(0, cost);
        let mut ended = Vec::from_iter(older.map(|older| older.store).filter(|store| *store != due.store));
        if waiting.bytes < WAITING_WILLS_BYTES_MAX {
            waiting.bytes += cost(&due);
            waiting.by_client.insert(Arc::clone(&due.client_id), due);
        } else {
            ended.push(due.store);
        }
        ended
    }

    /// Removes a client's will.
    pub(crate) fn remove(&self, client_id: &str) -> Option<DueWill> {
        let mut waiting = self.0.lock();
        let due = waiting.by_client.remove(client_id)?;
        waiting.bytes -= cost(&due);
        Some(due)
    }

    /// Returns true if the will in the row with this stamp is waiting.
    pub(crate) fn has_row(&self, client_id: &str, stamp: Stamp) -> bool {
        let row = self.0.lock().by_client.get(client_id).and_then(|due| due.row);
        row.is_some_and(|row| claim::of(row) == claim::of(stamp))
    }

    pub(crate) fn take(&self) -> Option<DueWill> {
        let mut waiting = self.0.lock();
        let (_, due) = waiting.by_client.pop_first()?;
        waiting.bytes -= cost(&due);
        Some(due)
    }
}

fn cost(due: &DueWill) -> usize {
    due.client_id.len() + due.will.as_ref().map_or(0, |will| will.bytes()) + QUEUED_OVERHEAD_BYTES
}

/// A will that is ready to be published.
#[derive(Debug, Clone)]
pub(crate) struct SessionWill {
    message: Message,
    expiry_s: Option<u32>,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    /// The client's username. `None` for a will handed over by another node.
    user: Option<Arc<str>>,
    /// Seconds between the end of the connection and the publication.
    pub(crate) delay_s: u32,
    provenance: &'static Provenance,
}

impl SessionWill {
    /// Encodes the will as a store entry.
    pub(crate) fn to_stored(&self) -> Box<[u8]> {
        let Self { qos, retain, delay_s, expiry_s, ref message, .. } = *self;
        let content = WillRecord::content(message.topic(), message.properties(), message.payload());
        WillRecord { content, qos: qos as u32, retain, delay_s, expiry_s }.to_bytes()
    }

    /// Decodes a will from a store entry.
    pub(crate) fn from_stored(value: &[u8]) -> Option<Self> {
        let WillRecord { content, qos, retain, delay_s, expiry_s } = WillRecord::read(value)?;
        let message = schema::message(&content, NEVER_MS)?;
        let qos = schema::qos_from_number(qos)?;
        Some(Self { message, expiry_s, qos, retain, user: None, delay_s, provenance: &Provenance::RECOVERED_WILL })
    }

    /// Decodes a will stored alongside its client's identity. Returns `None` if either is corrupt.
    pub(crate) fn from_stored_with(value: &[u8], identity: &[u8]) -> Option<Self> {
        let mut will = Self::from_stored(value)?;
        match schema::read_publisher(identity) {
            Ok(Some(identity)) => will.set_user(&identity),
            Ok(None) => {}
            Err(CorruptIdentity) => {
                let topic = will.message.topic();
                tracing::warn!(topic, "stored client identity is corrupt; dropping will message");
                return None;
            }
        }
        Some(will)
    }

    /// Decodes the will in a session's row.
    pub(crate) fn from_row(row: &SessionRow) -> Option<Self> {
        Self::from_stored_with(row.will.as_deref()?, &row.identity)
    }

    pub(crate) fn from_connect(will: &packet::Will<'_>) -> Self {
        let properties = will.properties.forwardable().collect::<Vec<_>>().concat();
        let properties = without_stamps(&properties).unwrap_or(properties);
        let parts =
            MessageParts { topic: will.topic, properties: &properties, payload: will.payload, expires_at_ms: NEVER_MS };
        Self {
            message: Message::new(&parts),
            expiry_s: will.properties.message_expiry(),
            qos: will.qos,
            retain: will.retain,
            user: None,
            delay_s: will.properties.will_delay().unwrap_or(0),
            provenance: &Provenance::DIRECT,
        }
    }

    /// Attributes the will to its client's user for quota purposes.
    pub(crate) fn set_user(&mut self, identity: &Identity) {
        self.user.clone_from(&identity.username);
    }

    /// Returns true if the client may publish the will.
    pub(crate) fn is_allowed(&self, access: &AccessControl, identity: &Identity) -> bool {
        targets::is_plain(self.message.topic())
            && access.may_still_publish(identity, self.message.topic(), self.qos, self.retain)
    }

    pub(crate) fn topic(&self) -> &str {
        self.message.topic()
    }

    /// Returns true for QoS 1 and 2.
    pub(crate) fn is_at_least_once(&self) -> bool {
        self.qos != QoS::AtMostOnce
    }

    /// Returns the will's message if it has the retain flag.
    pub(crate) fn retained(&self) -> Option<&Message> {
        self.retain.then_some(&self.message)
    }

    /// Returns the bytes charged to the session.
    pub(crate) fn bytes(&self) -> usize {
        self.message.len()
    }

    /// Returns the will as a publication at `now_ms`, which is when its time to live starts (MQTT 5.0, 3.1.3.2.4).
    pub(crate) fn publication<'w>(
        &'w self,
        from: Option<SubscriberKey>,
        client_id: &'w Arc<str>,
        now_ms: u64,
    ) -> Publication<'w> {
        Publication {
            from,
            publisher: Some(client_id),
            user: self.user.as_ref(),
            expires_at_ms: expires_at_ms(now_ms, self.expiry_s),
            expiry_s: self.expiry_s,
            provenance: self.provenance,
            ..Publication::from_message(&self.message, self.qos, self.retain, now_ms)
        }
    }
}

/// A published will, and its data in the store.
#[derive(Debug)]
pub(crate) struct DueWill {
    pub(crate) client_id: Arc<str>,
    /// The will, or `None` if publishing it stored nothing.
    pub(crate) will: Option<Box<SessionWill>>,
    pub(crate) store: StoredWill,
    /// In a cluster, the stamp of the row that held the will when it was first published.
    pub(crate) row: Option<Stamp>,
}

impl DueWill {
    pub(crate) const fn new(client_id: Arc<str>, will: Option<Box<SessionWill>>, store: StoredWill) -> Self {
        Self { client_id, will, store, row: None }
    }
}

#[cfg(test)]
mod tests {
    use primer_mqtt::codec::properties::Properties;

    use super::*;

    #[test]
    fn will_with_corrupt_identity_is_dropped() {
        let properties = Properties::default();
        let will = packet::Will { topic: "gone", payload: b"1", qos: QoS::AtLeastOnce, retain: false, properties };
        let stored = SessionWill::from_connect(&will).to_stored();
        let client = Identity::remote("c-1".into(), None, "10.0.0.7:0".parse().unwrap());
        assert!(SessionWill::from_stored_with(&stored, &schema::identity(&client)).is_some());
        assert!(SessionWill::from_stored_with(&stored, &[]).is_some());
        assert!(SessionWill::from_stored_with(&stored, b"no identity").is_none());
    }
}
