//! Frames queued for connections to other nodes. [`link_shares`](crate::link::shares) decides whose frames may be
//! queued.

use std::{
    collections::{BTreeMap, VecDeque},
    task::Waker,
};

use primer_core::shares::{Shares, TenantId};

use super::{NodeFrame, PublishingUser, content::ForwardedMessage};
use crate::{
    limits::{CHUNK_BYTES_MAX, OUTGOING_BYTES_MAX, PARCEL_BYTES},
    link::{frame::Frame, mesh::ConnectionId, shares::LinkLoad, wire::FrameEncoder},
};

/// The open connections and their load.
#[derive(Debug, Default)]
pub(super) struct SendBuffers {
    /// A connection's task exits if it is missing from this map.
    links: BTreeMap<ConnectionId, PeerLink>,
    pub(super) load: LinkLoad,
    /// Total bytes ever added to busy links, excluding QoS 0 messages.
    pub(super) busy_bytes: u64,
}

impl SendBuffers {
    pub(super) fn open(&mut self, connection: ConnectionId, address: String) {
        let earlier = self.links.insert(connection, PeerLink { address, ..PeerLink::default() });
        assert!(earlier.is_none(), "duplicate connection number");
    }

    /// Drops a connection's queued frames. Returns false if it was already closed.
    pub(super) fn close(&mut self, connection: ConnectionId) -> bool {
        self.links.remove(&connection).is_some()
    }

    pub(super) fn take_waker(&mut self, connection: ConnectionId) -> Option<Waker> {
        self.links.get_mut(&connection)?.waker.take()
    }

    pub(super) fn request_resume(&mut self, connection: ConnectionId) {
        self.links.entry(connection).and_modify(|link| link.must_resume = true);
    }

    /// Sends a frame. Returns false if a message was dropped because the connection is too slow. Rows and relayed
    /// frames may be dropped too: the receiver requests missing rows, and the sender resends whatever a relay loses.
    pub(super) fn send(
        &mut self,
        clock_ms: u64,
        connection: ConnectionId,
        frame: NodeFrame,
        publisher: Option<&impl PublishingUser>,
        is_awaited: impl FnOnce() -> bool,
    ) -> bool {
        let Some(link) = self.links.get_mut(&connection) else { return true };
        let waiting_bytes = link.encoder.len();
        let is_busy = self.load.handle_waiting(connection, waiting_bytes, is_awaited);
        let live = live_message(&frame).map(|live| (PARCEL_BYTES + live.message.len(), live.retain));
        if let Some((publisher, (bytes, is_retained))) = publisher.zip(live)
            && self.load.defers(&mut publisher.usage(), connection, bytes, is_retained)
        {
            return link.defer(frame, publisher.tenant(), bytes);
        }
        let may_be_lost = frame.is_live() || matches!(frame, Frame::Rows(_) | Frame::Relay { .. });
        if may_be_lost && waiting_bytes > OUTGOING_BYTES_MAX {
            return live.is_none();
        }
        link.encoder.push(clock_ms, &frame);
        if is_busy && live.is_none() {
            self.busy_bytes += (link.encoder.len() - waiting_bytes) as u64;
        }
        true
    }

    /// Moves pending bytes to `out`. Returns whether the task must resume messages, or `None` if the connection is
    /// closed.
    pub(super) fn take(
        &mut self,
        clock_ms: u64,
        connection: ConnectionId,
        out: &mut Vec<u8>,
        bytes_max: usize,
        waker: &Waker,
    ) -> Option<bool> {
        let link = self.links.get_mut(&connection)?;
        link.take(clock_ms, out, bytes_max);
        self.load.handle_sent(connection, out.len());
        if out.is_empty() {
            link.waker = Some(waker.clone());
        }
        Some(std::mem::take(&mut link.must_resume))
    }

    /// Returns true if the busy period is over because the links have caught up or closed, or nobody is waiting for
    /// them.
    pub(super) fn end_period(&mut self, is_awaited: impl Fn(ConnectionId) -> bool) -> bool {
        let links = &self.links;
        self.load.retain_deferring(|id| links.get(id).is_some_and(|link| !link.deferred.is_empty()));
        self.load.end_period(|id| links.get(&id).filter(|_| is_awaited(id)).map_or(0, |link| link.encoder.len()))
    }

    pub(super) fn address(&self, connection: ConnectionId) -> &str {
        self.links.get(&connection).map_or("", |link| &link.address)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.links.values().all(PeerLink::is_idle)
    }
}

/// A connection to another node.
#[derive(Debug, Default)]
struct PeerLink {
    /// The remote address, for display.
    address: String,
    encoder: FrameEncoder,
    /// QoS 0 messages that are sent only when nothing else is queued.
    deferred: VecDeque<DeferredFrame>,
    deferred_bytes: usize,
    deferred_shares: Shares,
    waker: Option<Waker>,
    /// True if the task must resume the messages that were waiting for a row.
    must_resume: bool,
}

#[derive(Debug)]
struct DeferredFrame {
    frame: NodeFrame,
    tenant: TenantId,
    bytes: usize,
}

impl PeerLink {
    /// Defers a message until the link is idle. Returns false if its tenant has no space left.
    fn defer(&mut self, frame: NodeFrame, tenant: TenantId, bytes: usize) -> bool {
        let free = OUTGOING_BYTES_MAX.saturating_sub(self.deferred_bytes);
        let has_capacity = free > 0 && !self.deferred_shares.is_exceeded(tenant, free);
        if has_capacity {
            self.deferred_bytes += bytes;
            self.deferred_shares.add(tenant, bytes);
            self.deferred.push_back(DeferredFrame { frame, tenant, bytes });
        }
        has_capacity
    }

    fn take(&mut self, clock_ms: u64, out: &mut Vec<u8>, bytes_max: usize) {
        if self.encoder.is_empty() {
            while self.encoder.len() + CHUNK_BYTES_MAX < bytes_max
                && let Some(DeferredFrame { frame, tenant, bytes }) = self.deferred.pop_front()
            {
                self.deferred_shares.remove(tenant, bytes);
                self.deferred_bytes -= bytes;
                self.encoder.push(clock_ms, &frame);
            }
        }
        self.encoder.take(out, bytes_max);
        if self.deferred.is_empty() {
            self.deferred.shrink_to_fit();
        }
    }

    fn is_idle(&self) -> bool {
        self.encoder.is_empty() && self.deferred.is_empty()
    }
}

/// Returns the frame's QoS 0 message, if it has one.
fn live_message(frame: &NodeFrame) -> Option<&ForwardedMessage> {
    match frame {
        Frame::Live(_, forwarded) => Some(forwarded),
        Frame::Multicast(multicast) => Some(&multicast.content),
        Frame::Relay { frame, .. } => live_message(frame),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use primer_core::message::{Message, MessageParts, NEVER_MS};

    use super::*;
    use crate::{
        id::{NodeId, Origin},
        link::{
            endpoint::{content::ReplicatedValue, tests::NOBODY},
            mesh::MeshValue,
        },
        routes::Audience,
        table::Feed,
    };

    /// Regression: retained QoS 0 messages exhausted memory if they arrived faster than a slow link could send them.
    #[test]
    fn slow_connection_send_buffer_is_bounded() {
        let id = ConnectionId(1);
        let mut outflow = SendBuffers::default();
        outflow.open(id, String::new());
        let parts = MessageParts { topic: "picture", properties: &[], payload: &[7; 1 << 20], expires_at_ms: NEVER_MS };
        let forwarded = ForwardedMessage { message: Message::new(&parts), qos: 0, retain: true };
        let mut feed: Feed<MeshValue<ReplicatedValue>> = Feed::new(Origin { node: NodeId(1), term: 1 });
        for _ in 0..40 {
            let rows = feed.write(0, b"picture", MeshValue::Host(ReplicatedValue::Retained(forwarded.clone())));
            assert!(outflow.send(0, id, Frame::Rows(rows), NOBODY, || false), "the receiver asks for missing rows");
        }
        let live = Frame::Live(Audience::subscribers(), forwarded);
        assert!(!outflow.send(0, id, live, NOBODY, || false), "a dropped message is counted");
        let waiting = outflow.links[&id].encoder.len();
        assert!(waiting < OUTGOING_BYTES_MAX + (2 << 20), "{waiting} bytes");
    }
}
