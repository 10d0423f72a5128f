//! Frames that wait for the connections to other nodes. [`primer_mesh::link_shares`] decides whose frames may wait.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, atomic::Ordering},
    task::Waker,
};

use parking_lot::Mutex;
use primer_core::shares::{PartyId, Shares};
use primer_mesh::{
    endpoint::content::{Common, Forwarded},
    frame::Frame,
    limits::{CHUNK_BYTES_MAX, OUTGOING_BYTES_MAX, PARCEL_BYTES},
    link_shares::{Load, Usage},
    mesh::{ConnectionId, Mesh, Value},
    wire::Encoder,
};

use super::{Cluster, confirmation::Confirmation};

type NodeFrame = Frame<Value<Common>, Forwarded>;

/// Share of one user in the links to other nodes. All connections of the user have the same one.
#[derive(Debug, Default)]
pub struct LinkShare {
    party: PartyId,
    usage: Mutex<Usage>,
}

impl LinkShare {
    /// Creates the share of a user.
    #[must_use]
    pub fn of(party: PartyId) -> Self {
        Self { party, usage: Mutex::default() }
    }

    pub(super) const fn party(&self) -> PartyId {
        self.party
    }
}

/// Connection to another node.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// Address of the other end, for people.
    pub(super) address: String,
    encoder: Encoder,
    /// Messages at QoS 0 that pass when nothing else waits.
    deferred: VecDeque<Deferred>,
    deferred_bytes: usize,
    deferred_shares: Shares,
    pub(super) waker: Option<Waker>,
    /// True if the task has to resume the messages that have waited for a row.
    pub(super) must_resume: bool,
}

#[derive(Debug)]
struct Deferred {
    frame: NodeFrame,
    party: PartyId,
    bytes: usize,
}

impl Link {
    pub(super) fn to(address: String) -> Self {
        Self { address, ..Self::default() }
    }

    /// Lets a message wait until the link is idle. Returns false if its party has no room left.
    fn defer(&mut self, frame: NodeFrame, party: PartyId, bytes: usize) -> bool {
        let free = OUTGOING_BYTES_MAX.saturating_sub(self.deferred_bytes);
        let has_room = free > 0 && !self.deferred_shares.is_exceeded(party, free);
        if has_room {
            self.deferred_bytes += bytes;
            self.deferred_shares.add(party, bytes);
            self.deferred.push_back(Deferred { frame, party, bytes });
        }
        has_room
    }

    fn take(&mut self, now_ms: u64, out: &mut Vec<u8>, bytes_max: usize) {
        if self.encoder.is_empty() {
            while self.encoder.len() + CHUNK_BYTES_MAX < bytes_max
                && let Some(Deferred { frame, party, bytes }) = self.deferred.pop_front()
            {
                self.deferred_shares.remove(party, bytes);
                self.deferred_bytes -= bytes;
                self.encoder.push(now_ms, &frame);
            }
        }
        self.encoder.take(out, bytes_max);
        if self.deferred.is_empty() {
            self.deferred.shrink_to_fit();
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.encoder.is_empty() && self.deferred.is_empty()
    }
}

/// Open connections, and their load.
#[derive(Debug, Default)]
pub(super) struct Outflow {
    /// The task of a connection that is missing here ends.
    pub(super) links: BTreeMap<ConnectionId, Link>,
    load: Load,
    /// Bytes that were ever added to busy links, messages at QoS 0 apart.
    pub(super) added_bytes: u64,
    /// Users that wait for the end of the busy period.
    waiting: Vec<Arc<Confirmation>>,
}

/// Circumstances of a frame.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sending<'s> {
    pub(super) now_ms: u64,
    pub(super) mesh: &'s Mesh<Common, Forwarded>,
    /// Share of the user who has published.
    pub(super) share: Option<&'s LinkShare>,
}

impl Outflow {
    /// Sends a frame. Returns false if a message was dropped because the connection is too slow. Rows and relayed
    /// frames may be dropped as well: the receiver asks for missing rows, and the sender repeats what a relay has lost.
    pub(super) fn send(
        &mut self,
        Sending { now_ms, mesh, share }: Sending<'_>,
        connection: ConnectionId,
        frame: NodeFrame,
        wakers: &mut Vec<Waker>,
    ) -> bool {
        let Some(link) = self.links.get_mut(&connection) else { return true };
        wakers.extend(link.waker.take());
        let waiting_bytes = link.encoder.len();
        let is_busy = self.load.handle_waiting(connection, waiting_bytes, || mesh.is_awaited(connection));
        let live = live_message(&frame).map(|live| (PARCEL_BYTES + live.message.len(), live.retain));
        if let Some((share, (bytes, is_retained))) = share.zip(live)
            && self.load.defers(&mut share.usage.lock(), connection, bytes, is_retained)
        {
            return link.defer(frame, share.party, bytes);
        }
        let may_be_lost = frame.is_live() || matches!(frame, Frame::Rows(_) | Frame::Relay { .. });
        if may_be_lost && waiting_bytes > OUTGOING_BYTES_MAX {
            return live.is_none();
        }
        link.encoder.push(now_ms, &frame);
        if is_busy && live.is_none() {
            self.added_bytes += (link.encoder.len() - waiting_bytes) as u64;
        }
        true
    }

    /// Moves about `bytes_max` of the bytes that wait for a connection to `out`. Returns `None` if the connection is
    /// not used any more.
    pub(super) fn take(
        &mut self,
        now_ms: u64,
        id: ConnectionId,
        out: &mut Vec<u8>,
        bytes_max: usize,
    ) -> Option<&mut Link> {
        let link = self.links.get_mut(&id)?;
        let before = out.len();
        link.take(now_ms, out, bytes_max);
        self.load.handle_sent(id, out.len() - before);
        Some(link)
    }

    /// Notices links that have caught up or have ended, and nodes for which nobody waits any more.
    pub(super) fn update(&mut self, mesh: &Mesh<Common, Forwarded>, wakers: &mut Vec<Waker>) {
        let links = &self.links;
        self.load.retain_deferring(|id| links.get(id).is_some_and(|link| !link.deferred.is_empty()));
        let waiting_bytes = |id| links.get(&id).filter(|_| mesh.is_awaited(id)).map_or(0, |link| link.encoder.len());
        if self.load.end_period(waiting_bytes) {
            wakers.extend(self.release());
        }
    }

    /// Lets all users go on that wait for the end of the period.
    pub(super) fn release(&mut self) -> Vec<Waker> {
        self.waiting.drain(..).filter_map(|user| user.answer(Ok(()))).collect()
    }
}

/// Returns the message at QoS 0 in a frame.
fn live_message(frame: &NodeFrame) -> Option<&Forwarded> {
    match frame {
        Frame::Live(_, forwarded) => Some(forwarded),
        Frame::Multicast(multicast) => Some(&multicast.content),
        Frame::Relay { frame, .. } => live_message(frame),
        _ => None,
    }
}

/// # Shares of the links
///
/// A face [charges](Self::charge) a user with the growth of [`busy_bytes`](Self::busy_bytes) while it handles the input
/// of that user. It handles no further publish until [`await_share`](Self::await_share) allows.
impl Cluster {
    /// Returns the bytes that were ever added to busy links.
    #[must_use]
    pub fn busy_bytes(&self) -> u64 {
        self.0.busy_bytes.load(Ordering::Relaxed)
    }

    /// Charges a user with bytes for the links, which count only while a link is busy. Returns the number of the busy
    /// period.
    pub fn charge(&self, share: &LinkShare, bytes: usize) -> u64 {
        let load = &self.0.state.lock().outflow.load;
        load.charge(&mut share.usage.lock(), bytes);
        load.period()
    }

    /// Returns the number of the present busy period if a user has spent its share of it.
    #[must_use]
    pub fn spent_period(&self, share: &LinkShare) -> Option<u64> {
        if !share.usage.lock().has_bytes() {
            return None; // the usual case needs no lock that users share
        }
        let load = &self.0.state.lock().outflow.load;
        load.is_spent(&mut share.usage.lock()).then(|| load.period())
    }

    /// Returns the confirmation that a user has a share again; `None` if the user has one now.
    #[must_use]
    pub fn await_share(&self, share: &LinkShare) -> Option<Arc<Confirmation>> {
        let outflow = &mut self.0.state.lock().outflow;
        if self.has_ended() || !outflow.load.is_spent(&mut share.usage.lock()) {
            return None;
        }
        let renewed = Confirmation::of(1);
        outflow.waiting.push(Arc::clone(&renewed));
        Some(renewed)
    }
}

#[cfg(test)]
mod tests {
    use primer_core::message::{Message, NEVER_MS, Parts};
    use primer_mesh::{
        feed::Feed,
        id::{NodeId, Origin},
        routes::Audience,
    };

    use super::*;

    /// Regression: retained messages at QoS 0 filled the memory if they came faster than a slow link took them.
    #[test]
    fn the_bytes_that_wait_for_a_slow_connection_are_bounded() {
        let origin = Origin { node: NodeId(1), term: 1 };
        let id = ConnectionId(1);
        let mesh = Mesh::new(0, origin, Common::Member(Box::default()), 0);
        let sending = Sending { now_ms: 0, mesh: &mesh, share: None };
        let mut outflow = Outflow::default();
        outflow.links.insert(id, Link::default());
        let parts = Parts { topic: "picture", properties: &[], payload: &[7; 1 << 20], expires_at_ms: NEVER_MS };
        let forwarded = Forwarded { message: Message::new(&parts), qos: 0, retain: true };
        let mut feed: Feed<Value<Common>> = Feed::new(origin);
        for _ in 0..40 {
            let rows = feed.write(0, b"picture", Value::Host(Common::Retained(forwarded.clone())));
            assert!(
                outflow.send(sending, id, Frame::Rows(rows), &mut Vec::new()),
                "the receiver asks for missing rows"
            );
        }
        let live = Frame::Live(Audience::subscribers(), forwarded);
        assert!(!outflow.send(sending, id, live, &mut Vec::new()), "a dropped message is counted");
        let waiting = outflow.links[&id].encoder.len();
        assert!(waiting < OUTGOING_BYTES_MAX + (2 << 20), "{waiting} bytes");
    }
}
