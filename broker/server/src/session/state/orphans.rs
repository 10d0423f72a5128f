//! PUBRELs that a client at QoS 2 is owed although its present home has not received the PUBREC (decision 0049).
//!
//! A message is done at its PUBREC, and done messages merge by union. Exchanges do not merge: the latest connection
//! wins. Without its PUBREL, a client never gets the message from its library, or takes a later message with the same
//! packet identifier for a repetition. Two rules prevent both:
//!
//! - An exchange whose message is done at another node continues with the PUBREL.
//! - A former home reports its open packet identifiers as *orphans* until a later home has *settled* them. That home
//!   sends a PUBREL for each identifier that it has not adopted.

use std::collections::BTreeSet;

use primer::cluster::replica::{Dot, wire::Exchanges};
use primer_mqtt::codec::packet::{PacketId, QoS};

use super::{SessionState, exchanges::packet_id};
use crate::{
    hub::Hub,
    limits::SETTLED_ORPHANS_MAX,
    schema::{OUTBOUND, by_packet_id},
    session::replica::SessionReplica,
};

impl SessionState {
    /// Returns the open packet identifiers of a former home. Forgets the exchanges once a later home has settled them.
    pub(super) fn orphans(&mut self) -> Vec<u32> {
        let is_former =
            self.replica.as_ref().is_some_and(|replica| !replica.ownership.is_home() || replica.foreign.is_some());
        if !is_former || self.is_connected() {
            return Vec::new();
        }
        let orphans = packet_ids(&self.open_exchanges(false));
        let Some(replica) = self.replica.as_mut().filter(|_| !orphans.is_empty()) else { return orphans };
        if replica.foreign.as_ref().is_none_or(|foreign| !foreign.settled.contains(&checksum(&orphans))) {
            return orphans;
        }
        replica.resumed.clear();
        self.clear_exchanges();
        Vec::new()
    }

    /// Schedules a report to the home if the local node has orphans.
    pub(super) fn offer_orphans(&mut self) {
        if !self.orphans().is_empty() {
            self.replica.iter_mut().for_each(|replica| replica.messages.offer(0));
        }
    }

    /// Settles the orphans of a former home, after the end of a move. Does nothing unless the client was here last.
    pub(crate) fn take_orphans(&mut self, hub: &Hub, orphans: Vec<u32>) {
        let Some(replica) = &mut self.replica else { return };
        if !orphans.is_empty() && !replica.orphans.contains(&orphans) {
            replica.orphans.push(orphans);
        }
        if replica.ownership.moving().is_some() {
            return;
        }
        let mut lists = std::mem::take(&mut replica.orphans);
        lists.retain(|list| replica.ownership.is_home() && replica.foreign.is_none() && replica.settle(list));
        let mut numbers: BTreeSet<u32> = lists.into_iter().flatten().collect();
        if !numbers.is_empty() {
            replica.resumed.values().for_each(|one| _ = numbers.remove(&one.packet_id));
        }
        let ids: Vec<_> = numbers.into_iter().filter_map(packet_id).filter(|id| self.machine.is_free(*id)).collect();
        self.release(hub, &ids);
    }

    /// Continues the exchanges whose messages are done at another node. `removed` has their positions, ascending.
    pub(super) fn release_done(&mut self, hub: &Hub, removed: &[u64]) {
        let Some(SessionReplica { messages, resumed, .. }) = self.replica.as_deref_mut() else { return };
        let resumed = resumed.extract_if(.., |dot, one| one.is_exactly_once && messages.is_done(*dot));
        let mut ids: Vec<PacketId> =
            resumed.filter_map(|(_, one)| packet_id(one.packet_id)).filter(|id| self.machine.is_free(*id)).collect();
        if !removed.is_empty() {
            let sent = self.machine.unacknowledged().filter(|(_, qos, _)| *qos == QoS::ExactlyOnce);
            ids.extend(sent.filter(|(.., position)| removed.binary_search(&position.0).is_ok()).map(|(id, ..)| id));
        }
        self.release(hub, &ids);
    }

    /// Takes up the exchanges that an earlier process of this node has told a follower, and that its disk lacks. The
    /// disk may be an older image. After a crash, this repeats at most some PUBREL packets.
    pub(super) fn recover_exchanges(&mut self, hub: &Hub, told: &Exchanges) {
        let open = packet_ids(&self.open_exchanges(false));
        let Some(replica) = &mut self.replica else { return };
        let sent = told.sent.iter().filter(|one| one.is_exactly_once && !open.contains(&one.packet_id));
        replica.resumed.extend(sent.map(|one| (Dot { actor: one.actor, number: one.number }, one.clone())));
        let released = told.released.iter().filter_map(|id| packet_id(*id));
        let ids: Vec<PacketId> = released.filter(|id| self.machine.is_free(*id)).collect();
        self.release(hub, &ids);
        self.release_done(hub, &[]);
    }

    /// Sends PUBRELs once the store and the followers know of them.
    fn release(&mut self, hub: &Hub, ids: &[PacketId]) {
        let Some(replica) = self.replica.as_mut().filter(|_| !ids.is_empty()) else { return };
        replica.told.get_or_insert_default();
        let mut packets = Vec::new();
        for id in ids {
            self.machine.send_release(*id, &mut packets);
            if let Some(durable) = &mut self.durable {
                durable.put(by_packet_id(OUTBOUND, *id), self.machine.last_pubrec().to_le_bytes().into());
            }
        }
        match self.durable {
            Some(_) => self.hold_packets(hub, packets),
            None => self.outbox.extend(packets),
        }
        self.wake();
    }
}

impl SessionReplica {
    /// Records that a list of orphans is taken over. Returns false if the list is empty, or was taken over before.
    pub(super) fn settle(&mut self, orphans: &[u32]) -> bool {
        let is_new = !orphans.is_empty() && !self.settled.contains(&checksum(orphans));
        if is_new {
            self.settled.push(checksum(orphans));
            self.settled.drain(..self.settled.len().saturating_sub(SETTLED_ORPHANS_MAX));
        }
        is_new
    }
}

/// Returns the packet identifiers that the client may hold for messages at QoS 2, ascending.
pub(super) fn packet_ids(exchanges: &Exchanges) -> Vec<u32> {
    let sent = exchanges.sent.iter().filter(|one| one.is_exactly_once).map(|one| one.packet_id);
    let mut ids: Vec<u32> = sent.chain(exchanges.released.iter().copied()).collect();
    ids.sort_unstable();
    ids.dedup();
    ids
}

/// Returns FNV-1a with one step for each identifier. All versions have to compute the same value.
fn checksum(ids: &[u32]) -> u32 {
    ids.iter().fold(0x811C_9DC5, |sum, id| (sum ^ id).wrapping_mul(0x0100_0193))
}
