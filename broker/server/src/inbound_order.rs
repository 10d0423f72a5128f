//! Tracks the order of messages that a cluster receives over a bridge (docs/design/bridges.md#incoming-order).
//!
//! This module stamps the messages, and finds the topics on which a subscriber may have been left with an old one.
//! `cluster::inbound_corrections` resends the newest message on those topics.
//!
//! Around a failure, each node keeps its newest message for each topic in a shared table:
//!
//! ```text
//! key    BRIDGE#TOPIC#NODE
//! value  connection_cluster_ms (8) | number (8) | content, unless the message is too large
//! content  QoS (1) | expires_cluster_ms (8) | length of the properties (4) | properties | payload
//! ```
//!
//! Numbers are little-endian.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use primer::{
    Node, Table,
    frontend::{cluster::Cluster, routing::SubscriberKey},
    limits::TABLE_KEY_BYTES_MAX,
};
use primer_core::{
    message::{Message, MessageParts, NEVER_MS},
    properties::{MessageProperty, PropertyIter, put, put_clean},
};

use crate::limits::{INBOUND_CONTENT_BYTES_MAX, INBOUND_DRIFT_MS, INBOUND_SENT_MAX};

/// User property with the position of a message among those from the same bridge. Values sort as strings.
const ORDER: &str = "primer-order";

/// User property that marks a message that reached a node after the cluster had received a newer one on its topic.
const STALE: &str = "primer-stale";

/// User property that marks the newest message on a topic when it is resent after stale ones.
const RESENT: &str = "primer-resent";

/// Publisher of the messages that bridges receive. Only their stamps are trusted to define a topic's newest message.
pub(crate) const INLET: SubscriberKey = SubscriberKey(u64::MAX - 1);

/// Backups omit the tables whose names start with `$cluster-`.
const TABLE: &str = "$cluster-inbound";

/// Node-local table of the streams that still need a correction, so that a restart does not cancel it.
const PENDING_TABLE: &str = "$cluster-inbound-pending";

/// Position of a message in the remote's stream. A remote serves one connection of a session at a time, so this is the
/// order in which it sent the messages, even if a suspended node reads them much later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamPosition {
    /// Time at which the connection was opened.
    connection_cluster_ms: u64,
    /// Number of the message on that connection.
    number: u64,
}

impl StreamPosition {
    /// Parses the start of a row. Returns the rest of the row as well.
    fn read(row: &[u8]) -> Option<(Self, &[u8])> {
        let (connection, rest) = row.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk()?;
        Some((
            Self { connection_cluster_ms: u64::from_le_bytes(*connection), number: u64::from_le_bytes(*number) },
            rest,
        ))
    }
}

/// Generates the stamps for one bridge connection.
#[derive(Debug)]
pub(crate) struct Stamper {
    bridge: String,
    /// Monotonic time at which the connection was opened.
    opened_ms: u64,
    last: StreamPosition,
}

impl Stamper {
    pub(crate) fn new(node: &Node, bridge: &str) -> Self {
        // Cluster time can lag after a restart, and a new connection must still sort after all known ones.
        let rows = table(node).map(|table| table.entries(&format!("{bridge}#"))).unwrap_or_default();
        let known = rows.iter().filter_map(|(_, row)| StreamPosition::read(row));
        let after_known = known.map(|(position, _)| position.connection_cluster_ms.saturating_add(1));
        let connection_cluster_ms = after_known.fold(node.backend().clock().cluster_time().as_ms(), u64::max);
        let opened_ms = node.backend().clock().now_ms();
        Self { bridge: bridge.to_owned(), opened_ms, last: StreamPosition { connection_cluster_ms, number: 0 } }
    }

    /// Adds [`ORDER`] to the encoded properties of the next message, replacing any stamp from an upstream cluster. Adds
    /// [`STALE`] and returns true if the cluster has already received a newer message on `topic`.
    pub(crate) fn stamp(&mut self, node: &Node, topic: &str, properties: &mut Vec<u8>) -> bool {
        // A node that connected before it learned the cluster time must not stamp all later messages as old ones.
        let opened_cluster_ms = self.opened_ms.saturating_add(cluster_offset_ms(node));
        if opened_cluster_ms > self.last.connection_cluster_ms.saturating_add(INBOUND_DRIFT_MS) {
            self.last.connection_cluster_ms = opened_cluster_ms;
        }
        self.last.number += 1;
        if let Some(stripped) = without_stamps(properties) {
            *properties = stripped;
        }
        let StreamPosition { connection_cluster_ms, number } = self.last;
        put_clean(properties, ORDER, &format!("{connection_cluster_ms:014}-{number:012}-{}", self.bridge));
        // This happens when a suspended node reads its old connection after another node has taken over.
        let is_stale =
            InboundStream::new(&self.bridge, topic).newest(node).is_some_and(|newest| newest.position > self.last);
        if is_stale {
            put_clean(properties, STALE, "true");
        }
        is_stale
    }
}

/// The messages on one topic from one bridge, identified by the prefix of their rows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct InboundStream(String);

impl InboundStream {
    fn new(bridge: &str, topic: &str) -> Self {
        Self(format!("{bridge}#{topic}#"))
    }

    /// Returns the stream and the position of a stamped message.
    fn of(topic: &str, properties: &[u8]) -> Option<(Self, StreamPosition)> {
        let (connection, rest) = PropertyIter::of(properties).user(ORDER)?.split_once('-')?;
        let (number, bridge) = rest.split_once('-')?;
        let position = StreamPosition { connection_cluster_ms: connection.parse().ok()?, number: number.parse().ok()? };
        Some((Self::new(bridge, topic), position))
    }

    pub(crate) fn bridge_and_topic(&self) -> (&str, &str) {
        self.0.trim_end_matches('#').split_once('#').unwrap_or_default()
    }

    /// Returns the newest message that any node is known to have received.
    pub(crate) fn newest(&self, node: &Node) -> Option<NewestMessage> {
        let rows = table(node)?.entries(&self.0).into_iter();
        let rows = rows.filter_map(|(_, row)| Some(NewestMessage { position: StreamPosition::read(&row)?.0, row }));
        rows.max_by_key(|newest| newest.position)
    }

    fn own_key(&self, node: &Node) -> Option<String> {
        Some(format!("{}{}", self.0, node.cluster()?.node()))
    }
}

/// The row of a stream's newest message.
#[derive(Debug)]
pub(crate) struct NewestMessage {
    pub(crate) position: StreamPosition,
    row: Vec<u8>,
}

impl NewestMessage {
    /// Returns the message, marked as [`RESENT`], and its QoS. Returns `None` if it was too large to keep.
    pub(crate) fn to_resend(&self, node: &Node, topic: &str) -> Option<(Message, u8)> {
        let (qos, rest) = StreamPosition::read(&self.row)?.1.split_first()?;
        let (expires, rest) = rest.split_first_chunk()?;
        let (len, rest) = rest.split_first_chunk()?;
        let (properties, payload) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        let expires_at_ms = match u64::from_le_bytes(*expires) {
            NEVER_MS => NEVER_MS,
            expires_cluster_ms => expires_cluster_ms.saturating_sub(cluster_offset_ms(node)),
        };
        Some((with_flag(&MessageParts { topic, properties, payload, expires_at_ms }, RESENT), *qos))
    }
}

/// A stream whose newest message must be resent.
#[derive(Debug, Clone)]
pub(crate) struct Correction {
    /// Client IDs of the sessions that need the message, or `None` if any subscriber may need it.
    pub(crate) sessions: Option<BTreeSet<Arc<str>>>,
    /// Time of the last stale message, or of the last change of `newest`.
    pub(crate) active_ms: u64,
    /// Position of the newest message at the last check.
    pub(crate) newest: StreamPosition,
}

/// Corrections that this node still needs to send.
#[derive(Debug, Default)]
pub(crate) struct InboundOrder(Mutex<InboundOrderState>);

#[derive(Debug, Default)]
struct InboundOrderState {
    corrections: BTreeMap<InboundStream, Correction>,
    /// Last message that this node sent to each persistent session.
    sent: BTreeMap<(InboundStream, Arc<str>), StreamPosition>,
    last_stale_ms: Option<u64>,
}

impl InboundOrder {
    /// Records a message received by one of this node's bridges, before it is routed.
    pub(crate) fn handle_received(&self, node: &Node, message: &MessageParts<'_>, qos: u8) {
        let Some((stream, position)) = InboundStream::of(message.topic, message.properties) else { return };
        let newest = stream.newest(node);
        // An existing row must stay current, because another node may still resend it. QoS 0 messages are never
        // delivered late, so they create no rows, and telemetry does not wear out the disk while a node is down.
        if newest.is_none() && (qos == 0 || !is_disrupted(node)) {
            return;
        }
        if let Some(newest) = newest.filter(|newest| newest.position > position) {
            return self.schedule(node, stream, newest.position);
        }
        let Some(key) = stream.own_key(node) else { return };
        let mut row = [position.connection_cluster_ms.to_le_bytes(), position.number.to_le_bytes()].concat();
        let header_len = row.len();
        if message.properties.len() + message.payload.len() <= INBOUND_CONTENT_BYTES_MAX {
            row.push(qos);
            row.extend(message.expires_at_ms.saturating_add(cluster_offset_ms(node)).to_le_bytes());
            row.extend((message.properties.len() as u32).to_le_bytes());
            row.extend_from_slice(message.properties);
            row.extend_from_slice(message.payload);
        }
        let table = node.shared_table(TABLE);
        // The receipt is not needed: the row is submitted before the message, so it is durable no later.
        if let Err(error) = table.set(&key, Some(&row)).or_else(|_| table.set(&key, Some(&row[..header_len]))) {
            tracing::debug!(topic = message.topic, %error, "failed to record newest incoming message");
        }
    }

    /// Checks a message from another node. If it is stale, schedules a correction and returns a marked copy.
    pub(crate) fn handle_arrival(&self, node: &Node, message: &Message) -> Option<Message> {
        let (stream, position) = InboundStream::of(message.topic(), message.properties())?;
        let newest = stream.newest(node)?.position;
        let properties = PropertyIter::of(message.properties());
        // The messages of one connection stay in order, although their row can overtake them. A resent message may come
        // from a different node, and so can be overtaken by any later one.
        let is_stale = position.connection_cluster_ms < newest.connection_cluster_ms
            || position < newest && properties.user(RESENT).is_some();
        if !is_stale {
            return None;
        }
        self.schedule(node, stream, newest);
        Some(if properties.user(STALE).is_some() { message.clone() } else { with_flag(&message.parts(), STALE) })
    }

    /// Records a message that was sent to a persistent session. Its client may have come from the other side of a
    /// partition, where it received newer ones.
    pub(crate) fn handle_sent(&self, node: &Node, client_id: &Arc<str>, topic: &str, properties: &[u8]) {
        let Some((stream, position)) = InboundStream::of(topic, properties).filter(|_| is_disrupted(node)) else {
            return;
        };
        // Such a stream cannot have a row. Skipping it also bounds the size of `sent`.
        if stream.0.len() > TABLE_KEY_BYTES_MAX {
            return;
        }
        let key = (stream, Arc::clone(client_id));
        let sent = &mut self.0.lock().sent;
        if sent.len() < INBOUND_SENT_MAX || sent.contains_key(&key) {
            sent.insert(key, position);
        }
    }

    /// Schedules a correction for all subscribers of a stream.
    pub(crate) fn schedule(&self, node: &Node, stream: InboundStream, newest: StreamPosition) {
        let now_ms = node.backend().clock().now_ms();
        let pending = node.table(PENDING_TABLE);
        let mut state = self.0.lock();
        if pending.get(&stream.0).is_none() {
            // If the write fails, only a restart can lose the correction.
            let _ = pending.set(&stream.0, Some(&[]));
        }
        state.last_stale_ms = Some(now_ms);
        state.corrections.insert(stream, Correction { sessions: None, active_ms: now_ms, newest });
    }

    /// Schedules the corrections that a restart has interrupted.
    pub(crate) fn resume(&self, node: &Node) {
        for (key, _) in node.table(PENDING_TABLE).entries("") {
            let stream = InboundStream(key.to_string());
            if self.0.lock().corrections.contains_key(&stream) {
                continue;
            }
            match stream.newest(node) {
                Some(newest) => self.schedule(node, stream, newest.position),
                None => self.finish(node, &stream),
            }
        }
    }

    /// Records that a stream needs no correction after a restart, unless another one is already scheduled.
    pub(crate) fn finish(&self, node: &Node, stream: &InboundStream) {
        let pending = node.table(PENDING_TABLE);
        let state = self.0.lock();
        if !state.corrections.contains_key(stream) && pending.get(&stream.0).is_some() {
            // Removing an existing key cannot fail, and nothing waits for the write.
            let _ = pending.set(&stream.0, None);
        }
    }

    /// Schedules corrections for the sessions that may have received newer messages before their last one.
    pub(crate) fn check_sessions(&self, node: &Node, now_ms: u64) {
        let streams: BTreeSet<InboundStream> = self.0.lock().sent.keys().map(|(stream, _)| stream.clone()).collect();
        let is_cut_off = is_cut_off(node);
        for stream in streams {
            let Some(NewestMessage { position: newest, .. }) = stream.newest(node) else { continue };
            let InboundOrderState { corrections, sent, .. } = &mut *self.0.lock();
            let stream_entries =
                sent.range((stream.clone(), Arc::from(""))..).take_while(|((other, _), _)| *other == stream);
            // Within one connection, only a merge can reorder messages. Until then, the session is merely catching up.
            let behind = stream_entries.filter(|(_, sent)| {
                sent.connection_cluster_ms < newest.connection_cluster_ms || !is_cut_off && **sent < newest
            });
            for key in behind.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
                sent.remove(&key);
                let empty = Correction { sessions: Some(BTreeSet::new()), active_ms: now_ms, newest };
                if let Some(sessions) = &mut corrections.entry(key.0).or_insert(empty).sessions {
                    sessions.insert(key.1);
                }
            }
        }
    }

    /// Removes and returns up to `count_max` corrections that have been inactive since `before_ms`.
    pub(crate) fn take_due(&self, before_ms: u64, count_max: usize) -> Vec<(InboundStream, Correction)> {
        let corrections = &mut self.0.lock().corrections;
        corrections.extract_if(.., |_, correction| correction.active_ms <= before_ms).take(count_max).collect()
    }

    /// Puts a correction back. One that was scheduled in the meantime is for all subscribers, and takes precedence.
    pub(crate) fn postpone(&self, stream: InboundStream, correction: Correction) {
        self.0.lock().corrections.entry(stream).or_insert(correction);
    }

    /// Discards the state of a disruption that has ended, unless a stale message has arrived after `before_ms`.
    pub(crate) fn clear(&self, node: &Node, cluster: &Cluster, before_ms: u64) {
        let mut state = self.0.lock();
        if state.last_stale_ms.is_some_and(|stale_ms| stale_ms > before_ms) {
            return;
        }
        *state = InboundOrderState::default();
        drop(state);
        let Some(table) = table(node) else { return };
        let rows = table.entries("");
        if rows.is_empty() {
            return;
        }
        let others = cluster.peers().into_iter().map(|peer| peer.id).filter(|id| *id != cluster.node());
        let others: Vec<String> = others.map(|id| format!("#{id}")).collect();
        for rows in rows.chunk_by(|(a, _), (b, _)| stream_prefix(a) == stream_prefix(b)) {
            let mut rows: Vec<_> = rows.iter().collect();
            rows.sort_by_key(|(_, row)| StreamPosition::read(row).map(|(position, _)| position));
            // The node with the newest message decides, because it may still be receiving older ones.
            if rows.last().is_some_and(|(key, _)| others.iter().any(|other| key.ends_with(other))) {
                continue;
            }
            // The newest row is removed last, so that an older one never takes its place.
            for (key, _) in rows {
                let _ = table.set(key, None);
            }
        }
    }
}

/// Returns true while a member is unreachable, and for a minute afterward.
pub(crate) fn is_disrupted(node: &Node) -> bool {
    node.cluster().is_some_and(|cluster| !cluster.rows().is_fully_synced())
}

/// Returns true if a broker is unreachable, or a reconnected node has not yet sent everything that this one missed.
fn is_cut_off(node: &Node) -> bool {
    node.cluster().is_some_and(|cluster| cluster.membership().lacks_brokers() || cluster.rows().has_backlog())
}

/// Returns the streams on which more than one node has received messages during the current disruption.
pub(crate) fn split_streams(node: &Node) -> Vec<InboundStream> {
    let rows = table(node).map(|table| table.entries("")).unwrap_or_default();
    let streams: Vec<&str> = rows.iter().map(|(key, _)| stream_prefix(key)).collect();
    let split = streams.chunk_by(|a, b| a == b).filter(|same| same.len() > 1);
    split.map(|same| InboundStream(same[0].to_owned())).collect()
}

/// Returns a row's key without the node.
fn stream_prefix(key: &str) -> &str {
    key.trim_end_matches(|last| last != '#')
}

/// Returns encoded properties without those that only a bridge may set, or `None` if they contain none. A forged stamp
/// would make consumers skip real commands.
pub(crate) fn without_stamps(properties: &[u8]) -> Option<Vec<u8>> {
    let is_stamp =
        |property: &MessageProperty<'_>| matches!(property, MessageProperty::User(ORDER | STALE | RESENT, _));
    PropertyIter::of(properties).any(|property| is_stamp(&property)).then(|| {
        let mut kept = Vec::with_capacity(properties.len());
        for property in PropertyIter::of(properties).filter(|property| !is_stamp(property)) {
            // A property that was decoded always fits.
            let _ = put(&mut kept, property);
        }
        kept
    })
}

/// Returns the table if it exists. This also shares a table that was loaded from disk with the other nodes.
pub(crate) fn table(node: &Node) -> Option<Table> {
    node.backend().find_shared_table(TABLE)
}

/// Returns the difference between cluster time and this node's monotonic time.
fn cluster_offset_ms(node: &Node) -> u64 {
    let clock = node.backend().clock();
    clock.cluster_time().as_ms().saturating_sub(clock.now_ms())
}

fn with_flag(parts: &MessageParts<'_>, name: &str) -> Message {
    let mut properties = parts.properties.to_vec();
    put_clean(&mut properties, name, "true");
    Message::new(&MessageParts { properties: &properties, ..*parts })
}
