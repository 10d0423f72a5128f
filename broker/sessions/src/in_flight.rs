//! A session's in-flight exchanges (MQTT 5.0, 4.3), which follow the client from node to node.
//!
//! Exchanges are replaced wholesale, because a union would resurrect completed ones. The client has the state from its
//! last connection, so the later claim wins. Each claim has a single writer, whose increasing version orders its
//! reports.
//!
//! Done messages, in contrast, are merged by union, and a message is done at its PUBREC. Without the PUBREL, a client
//! either never receives the message from its library or mistakes a later message with the same packet identifier for a
//! duplicate. Two rules prevent both problems (docs/design/replication.md#qos-2):
//!
//! - An exchange whose message is done on another node continues with the PUBREL.
//! - A former leader reports its open packet identifiers as *orphans* until a later leader has *settled* them. That
//!   leader sends a PUBREL for each identifier that it has not adopted. A follower also reports orphans if a later
//!   connection started without the exchanges that the follower stored before restarting, or received from a leader
//!   that may be gone.
//!
//! The host keeps the exchanges from the client's last connection to this node. The `served` parameter is that
//! connection's claim, or 0 if there was none.

use std::collections::{BTreeMap, BTreeSet};

use primer_core::time::{ClusterTime, SteadyTime};

use super::{
    MessageId, SessionReplica,
    wire::{Exchanges, SentPublish},
};
use crate::limits::SETTLED_ORPHANS_MAX;

/// What one node knows about a client's exchanges with other nodes and earlier processes.
#[derive(Debug, Default, PartialEq)]
pub struct ExchangeReplica {
    /// The exchanges from a later connection to another node.
    later: Option<Box<Exchanges>>,
    /// Publishes that another node has sent and the local node has not resent yet.
    resumed: BTreeMap<MessageId, SentPublish>,
    /// The QoS 2 exchanges that the followers know about, or `None` while the client is not using QoS 2.
    reported: Option<Box<Exchanges>>,
    /// Version of the last report of the local exchanges.
    version: u64,
    restored: Option<RestoredExchanges>,
    /// True if the leader of `later` may never report its orphans, because `later` was read from disk or that leader
    /// may be gone.
    is_later_in_doubt: bool,
    /// Packet identifiers from a connection to another node that the next connection did not take over.
    left_behind: BTreeSet<u32>,
    /// Orphan lists that other nodes have reported and that are not settled yet.
    orphans: Vec<Vec<u32>>,
    /// Checksums of the orphan lists that this leader and its predecessors have settled.
    settled: Vec<u32>,
}

/// The claim and version of the exchanges restored from disk. The disk may be an old image, and a former follower may
/// be outdated too, so any higher version is accepted.
#[derive(Debug, Clone, Copy, PartialEq)]
struct RestoredExchanges {
    claim: ClusterTime,
    /// The highest version seen on disk or in a report.
    version: u64,
}

/// What the host must do after another node's report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExchangeUpdate<'r> {
    /// The host has nothing to do.
    Nothing,
    /// The host must persist these exchanges from a later connection.
    Store(&'r Exchanges),
    /// An earlier process on this node reported these exchanges, but they are missing from its disk. The host passes
    /// them to [`ExchangeReplica::recover`].
    Own(Exchanges),
}

impl ExchangeReplica {
    /// Creates the replica from a disk whose last commit was at `stored_at`. `stored` is the last value of
    /// [`ExchangeUpdate::Store`].
    #[must_use]
    pub fn restore(served: ClusterTime, stored_at: SteadyTime, stored: Option<Exchanges>) -> Self {
        // The last report from that millisecond may not have reached the disk.
        let version = version_at(stored_at).saturating_sub(1);
        let restored = (served != ClusterTime::ZERO).then_some(RestoredExchanges { claim: served, version });
        let mut replica = Self { restored, is_later_in_doubt: true, ..Self::default() };
        match stored {
            Some(later) if later.claim() > served => replica.later = Some(Box::new(later)),
            adopted => replica.resume(adopted.unwrap_or_default()),
        }
        replica
    }

    /// Returns true if the node does not know of any exchanges.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the latest known exchanges for a report. `open` holds the local exchanges and their orphans.
    pub fn report(&mut self, served: ClusterTime, now: SteadyTime, open: Exchanges) -> Option<Exchanges> {
        if self.later.is_some() || served == ClusterTime::ZERO {
            return self.later.as_deref().map(|later| Exchanges { orphans: open.orphans, ..later.clone() });
        }
        self.version = match self.restored {
            Some(restored) if restored.claim == served => restored.version,
            _ => (self.version + 1).max(version_at(now)),
        };
        Some(Exchanges {
            claim_cluster_ms: served.as_ms(),
            version: self.version,
            settled: self.settled.clone(),
            ..open
        })
    }

    /// Records that the leader of the known exchanges may be gone. The host calls this before [`learn`](Self::learn) if
    /// a partition has just ended and a node is still missing.
    pub const fn suspect_former_leader(&mut self) {
        self.is_later_in_doubt = true;
    }

    /// Handles the exchanges in another node's report.
    pub fn learn(&mut self, served: ClusterTime, new: Exchanges) -> ExchangeUpdate<'_> {
        if let Some(restored) = &mut self.restored
            && restored.claim == new.claim()
            && restored.version < new.version
        {
            restored.version = new.version;
            return ExchangeUpdate::Own(new);
        }
        let known = self.later.as_deref();
        let is_known = known.is_some_and(|known| (known.claim(), known.version) >= (new.claim(), new.version));
        if is_known || new.claim() <= served {
            return ExchangeUpdate::Nothing;
        }
        // QoS 1 exchanges change with every message, and losing them only causes a duplicate.
        let replaces_stored = known.is_none_or(|known| known.claim() != new.claim() || known.has_exactly_once());
        let must_store = replaces_stored || new.has_exactly_once();
        let was_in_doubt = std::mem::take(&mut self.is_later_in_doubt);
        if let Some(earlier) = known.filter(|known| was_in_doubt && known.claim() != new.claim()) {
            self.left_behind.extend(not_taken_over(earlier, &new));
        }
        let later = self.later.insert(Box::new(new));
        if must_store { ExchangeUpdate::Store(later) } else { ExchangeUpdate::Nothing }
    }

    /// Resumes the QoS 2 publishes from [`ExchangeUpdate::Own`] that are not among the host's `open` exchanges.
    pub fn recover(&mut self, open: &Exchanges, reported: &Exchanges) {
        let open = packet_ids(open);
        let lacking =
            reported.sent.iter().filter(|publish| publish.is_exactly_once && !open.contains(&publish.packet_id));
        self.resumed.extend(lacking.map(|publish| (message_id_of(publish), publish.clone())));
    }

    /// Returns the number of orphans that come from connections to other nodes.
    #[must_use]
    pub fn left_behind(&self) -> usize {
        self.left_behind.len()
    }

    /// Returns true if the client has connected to another node since its last connection here.
    #[must_use]
    pub const fn has_later(&self) -> bool {
        self.later.is_some()
    }

    /// Adopts the exchanges from a later connection because the client has moved here. Returns them so that the host
    /// can replace its own.
    pub fn adopt_later(&mut self) -> Option<Exchanges> {
        let later = *self.later.take()?;
        self.left_behind.clear(); // the host has taken them as orphans
        self.resume(later.clone());
        self.settle(&packet_ids(&later));
        Some(later)
    }

    /// Records that the client has connected here.
    pub fn handle_connect(&mut self) {
        self.later = None;
    }

    /// Returns the publishes that the client may have received from another node.
    pub fn resumed(&self) -> impl ExactSizeIterator<Item = &SentPublish> {
        self.resumed.values()
    }

    /// Removes the resumed publishes whose messages are done. The host has already [taken](Self::take_done) the QoS 2
    /// ones.
    pub fn forget_done(&mut self, messages: &SessionReplica) {
        self.resumed.retain(|message_id, _| !messages.inspect().is_done(*message_id));
    }

    /// Returns the packet identifiers that are owed a PUBREL, because another node has just finished their messages.
    pub fn take_done(&mut self, messages: &SessionReplica) -> Vec<u32> {
        let done = self
            .resumed
            .extract_if(.., |message_id, publish| publish.is_exactly_once && messages.inspect().is_done(*message_id));
        done.map(|(_, publish)| publish.packet_id).collect()
    }

    /// Returns the packet identifier that another node used for a message that the host is now sending.
    pub fn take_resumed(&mut self, message_id: MessageId) -> Option<u32> {
        self.resumed.remove(&message_id).map(|publish| publish.packet_id)
    }

    /// Records that the host is sending a packet in a QoS 2 exchange.
    pub fn handle_exactly_once(&mut self) {
        self.reported.get_or_insert_default();
    }

    /// Returns true if the followers may need to be notified of a change.
    #[must_use]
    pub const fn is_replicating_exchanges(&self) -> bool {
        self.reported.is_some()
    }

    /// Records the `open` QoS 2 exchanges as reported to the followers. Returns true if they changed, in which case the
    /// host must send them.
    pub fn record_reported(&mut self, open: Exchanges) -> bool {
        let has_changed = self.reported.as_deref() != Some(&open);
        if has_changed {
            self.reported = open.has_exactly_once().then(|| Box::new(open));
        }
        has_changed
    }

    /// Returns true if there are exchanges that a new follower must be informed of.
    #[must_use]
    pub fn has_exactly_once(&self) -> bool {
        self.reported.iter().chain(&self.later).any(|known| known.has_exactly_once())
    }

    /// Returns the orphans among a former leader's `open` exchanges, or `None` once a later leader has settled them. At
    /// that point the resumed publishes are cleared, and the host discards its exchanges.
    pub fn check_orphans(&mut self, open: &Exchanges) -> Option<Vec<u32>> {
        let mut orphans = self.left_behind.clone();
        orphans.extend(packet_ids(open));
        let orphans = Vec::from_iter(orphans);
        let is_settled = |later: &Exchanges| later.settled.contains(&checksum(&orphans));
        if orphans.is_empty() || !self.later.as_deref().is_some_and(is_settled) {
            return Some(orphans);
        }
        self.resumed.clear();
        self.left_behind.clear();
        None
    }

    /// Records a former leader's orphans.
    pub fn add_orphans(&mut self, orphans: Vec<u32>) {
        if !orphans.is_empty() && !self.orphans.contains(&orphans) {
            self.orphans.push(orphans);
        }
    }

    /// Settles the recorded orphans. Returns the packet identifiers that are owed a PUBREL, unless the host is using
    /// them. If the client's last connection was not here, the orphans are discarded, and the former leader reports
    /// them again.
    pub fn settle_orphans(&mut self, is_leader: bool) -> BTreeSet<u32> {
        let lists = std::mem::take(&mut self.orphans);
        let mut owed = BTreeSet::new();
        if !is_leader || self.has_later() {
            return owed;
        }
        for list in lists {
            if self.settle(&list) {
                owed.extend(list);
            }
        }
        if let Some(restored) = self.restored.as_mut().filter(|_| !owed.is_empty()) {
            restored.version += 1; // the followers have to take the change
        }
        owed.retain(|id| self.resumed.values().all(|publish| publish.packet_id != *id));
        owed
    }

    fn resume(&mut self, exchanges: Exchanges) {
        self.reported = Some(Box::default());
        self.settled = exchanges.settled;
        self.resumed = exchanges.sent.into_iter().map(|publish| (message_id_of(&publish), publish)).collect();
    }

    /// Marks a list as settled. Returns false if it is empty or was already settled.
    fn settle(&mut self, orphans: &[u32]) -> bool {
        let is_new = !orphans.is_empty() && !self.settled.contains(&checksum(orphans));
        if is_new {
            self.settled.push(checksum(orphans));
            self.settled.drain(..self.settled.len().saturating_sub(SETTLED_ORPHANS_MAX));
        }
        is_new
    }
}

const fn message_id_of(sent: &SentPublish) -> MessageId {
    MessageId { writer: sent.writer, number: sent.number }
}

/// Returns the lowest exchange version for a steady time. The low bits count reports within one millisecond.
const fn version_at(time: SteadyTime) -> u64 {
    time.as_ms() << 10
}

/// Returns the packet identifiers that the client may hold for QoS 2 messages, in ascending order.
fn packet_ids(exchanges: &Exchanges) -> Vec<u32> {
    let sent = exchanges.sent.iter().filter(|publish| publish.is_exactly_once).map(|publish| publish.packet_id);
    let ids: BTreeSet<u32> = sent.chain(exchanges.released.iter().copied()).collect();
    ids.into_iter().collect()
}

/// Returns a connection's packet identifiers that a later connection neither has nor has adopted. The later
/// connection's leader may have lost them to a disk failure. Or they completed unseen, in which case their PUBRELs are
/// sent twice.
fn not_taken_over(earlier: &Exchanges, later: &Exchanges) -> Vec<u32> {
    let mut ids = packet_ids(earlier);
    if later.settled.contains(&checksum(&ids)) {
        return Vec::new();
    }
    let continued = packet_ids(later);
    ids.retain(|id| !continued.contains(id));
    ids
}

/// Computes FNV-1a with one step per identifier. All versions must compute the same value.
fn checksum(ids: &[u32]) -> u32 {
    ids.iter().fold(0x811C_9DC5, |sum, id| (sum ^ id).wrapping_mul(0x0100_0193))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVED: ClusterTime = ClusterTime::from_ms(5);

    fn released(claim_cluster_ms: u64, version: u64, packet_id: u32) -> Exchanges {
        Exchanges { claim_cluster_ms, version, released: vec![packet_id], ..Exchanges::default() }
    }

    #[test]
    fn exchanges_are_ordered_by_claim_then_version() {
        let mut follower = ExchangeReplica::default();
        for (claim, version, wins) in [(5, 9, false), (7, 3, true), (7, 2, false), (6, 9, false), (8, 1, true)] {
            let is_stored = matches!(follower.learn(SERVED, released(claim, version, 1)), ExchangeUpdate::Store(_));
            assert_eq!(is_stored, wins, "claim {claim}, version {version}");
        }
    }

    #[test]
    fn restored_leader_adopts_higher_versions_of_own_claim() {
        let mut leader = ExchangeReplica::restore(SERVED, SteadyTime::from_ms(100), None);
        let [before, former, present] =
            [99, 101, 102].map(SteadyTime::from_ms).map(|time| released(5, version_at(time), 1));
        assert_eq!(leader.learn(SERVED, before), ExchangeUpdate::Nothing);
        assert_eq!(leader.learn(SERVED, former.clone()), ExchangeUpdate::Own(former));
        let report = leader.report(SERVED, SteadyTime::from_ms(200), Exchanges::default()).unwrap();
        assert!(report.version < present.version);
        assert_eq!(leader.learn(SERVED, present.clone()), ExchangeUpdate::Own(present.clone()));
        assert_eq!(leader.learn(SERVED, present), ExchangeUpdate::Nothing);
    }

    #[test]
    fn orphans_get_one_pubrel_and_are_then_cleared() {
        let open = released(0, 0, 7);
        let mut former = ExchangeReplica::default();
        let mut leader = ExchangeReplica::default();
        for expected in [BTreeSet::from([7]), BTreeSet::new()] {
            leader.add_orphans(former.check_orphans(&open).unwrap());
            assert_eq!(leader.settle_orphans(true), expected);
        }
        let report = leader.report(ClusterTime::from_ms(2), SteadyTime::from_ms(100), Exchanges::default()).unwrap();
        former.learn(ClusterTime::from_ms(1), report);
        assert_eq!(former.check_orphans(&open), None);
    }
}
