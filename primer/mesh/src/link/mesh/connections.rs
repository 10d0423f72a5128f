//! Open connections, and the received messages that are waiting for a row.

use std::collections::{BTreeMap, VecDeque};

use super::{
    links::Links,
    output::MeshOutput,
    peer::{ConnectionId, PeerPath},
    table_sync::TableSync,
    value::MeshValue,
};
use crate::{
    id::{NodeId, Origin},
    limits::{BUSY_BYTES_MIN, BYTES_BEFORE_ROW_MAX, FLUSH_TICKS, LOST_MS},
    link::frame::Frame,
    table::RowValue,
};

#[derive(Debug)]
pub(super) struct PeerConnections<V, C> {
    open: BTreeMap<ConnectionId, PeerConnection<V, C>>,
}

impl<V: RowValue, C: Clone> PeerConnections<V, C> {
    pub(super) const fn new() -> Self {
        Self { open: BTreeMap::new() }
    }

    /// Adds a connection. `seed` is the index of the configured address that was dialed.
    pub(super) fn open(&mut self, now_ms: u64, connection: ConnectionId, seed: Option<usize>) {
        let open = PeerConnection {
            origin: None,
            seed,
            opened_ms: now_ms,
            unused_ticks: 0,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
        };
        self.open.insert(connection, open);
    }

    /// Removes a connection and returns the remote node, if known.
    pub(super) fn remove(&mut self, connection: ConnectionId) -> Option<Origin> {
        self.open.remove(&connection)?.origin
    }

    /// Counts received bytes against the limit for waiting messages, and records them as a sign of life.
    pub(super) fn handle_bytes(
        &mut self,
        links: &mut Links<V, C>,
        now_ms: u64,
        connection: ConnectionId,
        bytes: usize,
    ) {
        let Some(open) = self.open.get_mut(&connection) else { return };
        open.waiting_bytes = if open.waiting.is_empty() { 0 } else { open.waiting_bytes + bytes };
        let peer = open.origin.and_then(|origin| links.peers.get_mut(&origin.node));
        if let Some(peer) = peer.filter(|peer| peer.term_state.receiving == Some(PeerPath::Direct(connection))) {
            peer.record_activity(now_ms);
            peer.term_state.traffic.recent_bytes += bytes;
            if peer.term_state.traffic.recent_bytes >= BUSY_BYTES_MIN {
                peer.answered_ms = now_ms;
                peer.term_state.traffic.busy_until_ms = now_ms + LOST_MS;
            }
        }
    }

    /// Closes all connections to a node.
    pub(super) fn close_all_to(&mut self, links: &mut Links<V, C>, node: NodeId) {
        self.close_all(links, |connection| connection.origin.is_some_and(|origin| origin.node == node));
    }

    /// Closes connections that neither node is sending on, after allowing time for a hello or flush.
    pub(super) fn close_unused(&mut self, links: &mut Links<V, C>, now_ms: u64) {
        for (id, connection) in &mut self.open {
            let path = Some(PeerPath::Direct(*id));
            let peer = connection.origin.and_then(|origin| links.peers.get(&origin.node));
            let is_used = peer.is_some_and(|peer| peer.sending == path || peer.term_state.receiving == path);
            connection.unused_ticks = if is_used { 0 } else { connection.unused_ticks + 1 };
        }
        self.close_all(links, |connection| {
            connection.unused_ticks > FLUSH_TICKS && now_ms >= connection.opened_ms + LOST_MS
        });
    }

    pub(super) fn get_mut(&mut self, connection: ConnectionId) -> Option<&mut PeerConnection<V, C>> {
        self.open.get_mut(&connection)
    }

    pub(super) fn get(&self, connection: ConnectionId) -> Option<&PeerConnection<V, C>> {
        self.open.get(&connection)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    fn close_all(&mut self, links: &mut Links<V, C>, is_old: impl Fn(&PeerConnection<V, C>) -> bool) {
        for (id, _) in self.open.extract_if(.., |_, connection| is_old(connection)) {
            links.output(MeshOutput::Close(id));
        }
    }
}

/// A message never overtakes the rows that its node wrote before it.
///
/// Hosts rely on this: a subscriber that responds to a retained message by deleting it needs that message's row. Rows
/// travel along their tree, whereas messages are sent directly. Each message therefore names the last row before it,
/// and waits at the receiver until that row arrives. Later messages on the connection wait behind it. Other frames are
/// not held up, since they may carry the row.
impl<V: RowValue, C: Clone> PeerConnections<V, C> {
    /// Takes a connection's first waiting message and its sender, if the message no longer needs to wait.
    pub(super) fn take_ready(
        &mut self,
        links: &Links<V, C>,
        table: &TableSync<V>,
        connection: ConnectionId,
    ) -> Option<(Origin, Frame<MeshValue<V>, C>)> {
        let sender = self.sender_of_next(links, table, connection)?;
        let frame = self.get_mut(connection).and_then(|open| open.waiting.pop_front());
        Some((sender, frame.expect("the next message is queued")))
    }

    /// Notifies the driver of each connection whose next message now has its row.
    pub(super) fn ask_to_resume(&mut self, links: &mut Links<V, C>, table: &TableSync<V>) {
        let ready = self.open.keys().copied().filter(|id| self.sender_of_next(links, table, *id).is_some());
        let ready: Vec<ConnectionId> = ready.collect();
        for connection in ready {
            links.output(MeshOutput::Resume(connection));
        }
    }

    /// Returns a connection's remote node if its first waiting message can be handled.
    fn sender_of_next(&self, links: &Links<V, C>, table: &TableSync<V>, connection: ConnectionId) -> Option<Origin> {
        let open = self.open.get(&connection)?;
        let sender = open.origin?;
        let must_wait = open.waiting.front()?.row_before(sender).is_some_and(|row| table.is_row_in_flight(links, row));
        (!must_wait || open.waiting_bytes > BYTES_BEFORE_ROW_MAX).then_some(sender)
    }
}

#[derive(Debug)]
pub(super) struct PeerConnection<V, C> {
    /// The remote node, once known.
    pub(super) origin: Option<Origin>,
    pub(super) seed: Option<usize>,
    pub(super) opened_ms: u64,
    /// Number of ticks since either node last sent on the connection.
    unused_ticks: u64,
    /// Messages waiting for a row, or queued behind one that is.
    waiting: VecDeque<Frame<MeshValue<V>, C>>,
    /// Bytes received since messages started waiting.
    waiting_bytes: usize,
}

impl<V, C> PeerConnection<V, C> {
    /// Returns true for a message that names a row, or that follows a waiting message.
    pub(super) fn must_hold(&self, sender: Origin, frame: &Frame<MeshValue<V>, C>) -> bool {
        frame.is_message() && (!self.waiting.is_empty() || frame.row_before(sender).is_some())
    }

    /// Holds a message for [`PeerConnections::take_ready`].
    pub(super) fn hold(&mut self, frame: Frame<MeshValue<V>, C>) {
        self.waiting.push_back(frame);
    }
}
