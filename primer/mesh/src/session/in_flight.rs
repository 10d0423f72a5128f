//! Open exchanges of a session (MQTT 5.0, 4.3), as they follow the client from node to node.
//!
//! Exchanges are replaced as a whole, because a union would bring back those that have ended. The client has the state
//! of its last connection, so the later claim wins. A claim has one writer, whose rising version orders its reports.
//!
//! Done messages do merge by union, and a message is done at its PUBREC. Without its PUBREL, a client never gets the
//! message from its library, or takes a later message with the same packet identifier for a repetition. Two rules
//! prevent both (docs/design/replication.md#qos-2):
//!
//! - An exchange whose message is done at another node continues with the PUBREL.
//! - A former leader reports its open packet identifiers as *orphans* until a later leader has *settled* them. That
//!   leader sends a PUBREL for each identifier that it has not adopted. A follower reports orphans too, if a later
//!   connection has begun without the exchanges that the follower had stored before its restart, or has got from a
//!   leader that may be gone.
//!
//! The host keeps the exchanges of the client's last connection at this node. The parameter `served` is the claim of
//! that connection, or 0 if there was none.

use std::collections::{BTreeMap, BTreeSet};

use primer_core::time::{ClusterTime, SteadyTime};

use super::{
    MessageId, SessionReplica,
    wire::{Exchanges, SentPublish},
};
use crate::limits::SETTLED_ORPHANS_MAX;

/// Knowledge of one node about the exchanges that a client has had with other nodes and earlier processes.
#[derive(Debug, Default, PartialEq)]
pub struct ExchangeReplica {
    /// Exchanges of a later connection at another node.
    later: Option<Box<Exchanges>>,
    /// Publishes that another node has sent, and the local node has not sent again yet.
    resumed: BTreeMap<MessageId, SentPublish>,
    /// Exchanges at QoS 2 that the followers know; `None` while the client uses no QoS 2.
    told: Option<Box<Exchanges>>,
    /// Version of the last report of the local exchanges.
    version: u64,
    restored: Option<Restored>,
    /// True if the leader of `later` may never report its orphans: `later` is from the disk, or that leader may be
    /// gone.
    is_later_in_doubt: bool,
    /// Packet identifiers of a connection at another node, which the next connection has not taken over.
    left_behind: BTreeSet<u32>,
    /// Lists of orphans that other nodes have reported, and that are not settled yet.
    orphans: Vec<Vec<u32>>,
    /// Checksums of the lists of orphans that this leader and its predecessors have settled.
    settled: Vec<u32>,
}

/// Claim and version of the exchanges that were restored from the disk. The disk may be an old image, and a former
/// follower may be outdated too, so each higher version is taken.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Restored {
    claim: ClusterTime,
    /// Highest version that the disk or a report has brought.
    version: u64,
}

/// Meaning of another node's report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Learned<'r> {
    /// The host has nothing to do.
    Nothing,
    /// The host stores these exchanges of a later connection.
    Store(&'r Exchanges),
    /// An earlier process of this node has told these exchanges, which its disk lacks. The host passes them to
    /// [`ExchangeReplica::recover`].
    Own(Exchanges),
}

impl ExchangeReplica {
    /// Creates the replica from a disk whose last commit was at `stored_at`. `stored` is the last value of
    /// [`Learned::Store`].
    #[must_use]
    pub fn restore(served: ClusterTime, stored_at: SteadyTime, stored: Option<Exchanges>) -> Self {
        // The last report of that millisecond may not have reached the disk.
        let version = version_at(stored_at).saturating_sub(1);
        let restored = (served != ClusterTime::ZERO).then_some(Restored { claim: served, version });
        let mut replica = Self { restored, is_later_in_doubt: true, ..Self::default() };
        match stored {
            Some(later) if later.claim() > served => replica.later = Some(Box::new(later)),
            adopted => replica.resume(adopted.unwrap_or_default()),
        }
        replica
    }

    /// Returns true if the node has heard of no exchange.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the latest known exchanges for a report. `open` are the local ones, with their orphans.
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
    /// a cut has just ended and a node is still missing.
    pub const fn doubt_former_leader(&mut self) {
        self.is_later_in_doubt = true;
    }

    /// Handles the exchanges in the report of another node.
    pub fn learn(&mut self, served: ClusterTime, new: Exchanges) -> Learned<'_> {
        if let Some(restored) = &mut self.restored
            && restored.claim == new.claim()
            && restored.version < new.version
        {
            restored.version = new.version;
            return Learned::Own(new);
        }
        let known = self.later.as_deref();
        let is_known = known.is_some_and(|known| (known.claim(), known.version) >= (new.claim(), new.version));
        if is_known || new.claim() <= served {
            return Learned::Nothing;
        }
        // Exchanges at QoS 1 change with each message, and their loss costs only a repetition.
        let replaces_stored = known.is_none_or(|known| known.claim() != new.claim() || known.has_exactly_once());
        let must_store = replaces_stored || new.has_exactly_once();
        let was_in_doubt = std::mem::take(&mut self.is_later_in_doubt);
        if let Some(earlier) = known.filter(|known| was_in_doubt && known.claim() != new.claim()) {
            self.left_behind.extend(not_taken_over(earlier, &new));
        }
        let later = self.later.insert(Box::new(new));
        if must_store { Learned::Store(later) } else { Learned::Nothing }
    }

    /// Takes up the publishes at QoS 2 of [`Learned::Own`] that are not among the `open` exchanges of the host.
    pub fn recover(&mut self, open: &Exchanges, told: &Exchanges) {
        let open = packet_ids(open);
        let lacking = told.sent.iter().filter(|one| one.is_exactly_once && !open.contains(&one.packet_id));
        self.resumed.extend(lacking.map(|one| (message_id_of(one), one.clone())));
    }

    /// Returns the number of the orphans that come from connections at other nodes.
    #[must_use]
    pub fn left_behind(&self) -> usize {
        self.left_behind.len()
    }

    /// Returns true if the client has been at another node since its last connection here.
    #[must_use]
    pub const fn has_later(&self) -> bool {
        self.later.is_some()
    }

    /// Makes the exchanges of a later connection the own ones, because the client has moved here. Returns them for the
    /// host, which replaces its exchanges.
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

    /// Returns the publishes that the client may hold from another node.
    pub fn resumed(&self) -> impl ExactSizeIterator<Item = &SentPublish> {
        self.resumed.values()
    }

    /// Forgets the resumed publishes whose messages are done. The host has [taken](Self::take_done) those at QoS 2.
    pub fn forget_done(&mut self, messages: &SessionReplica) {
        self.resumed.retain(|message_id, _| !messages.is_done(*message_id));
    }

    /// Returns the packet identifiers that are owed a PUBREL, because another node has just finished their messages.
    pub fn take_done(&mut self, messages: &SessionReplica) -> Vec<u32> {
        let done = self.resumed.extract_if(.., |message_id, one| one.is_exactly_once && messages.is_done(*message_id));
        done.map(|(_, one)| one.packet_id).collect()
    }

    /// Returns the packet identifier with which another node has sent a message that the host is sending now.
    pub fn take_resumed(&mut self, message_id: MessageId) -> Option<u32> {
        self.resumed.remove(&message_id).map(|one| one.packet_id)
    }

    /// Records that the host is sending a packet of an exchange at QoS 2.
    pub fn handle_exactly_once(&mut self) {
        self.told.get_or_insert_default();
    }

    /// Returns true if the followers may have to hear of a change.
    #[must_use]
    pub const fn is_telling(&self) -> bool {
        self.told.is_some()
    }

    /// Records the `open` exchanges at QoS 2 as told to the followers. Returns true if that is a change, which the host
    /// must send.
    pub fn note_told(&mut self, open: Exchanges) -> bool {
        let is_news = self.told.as_deref() != Some(&open);
        if is_news {
            self.told = open.has_exactly_once().then(|| Box::new(open));
        }
        is_news
    }

    /// Returns true if a new follower has to hear of exchanges.
    #[must_use]
    pub fn has_exactly_once(&self) -> bool {
        self.told.iter().chain(&self.later).any(|known| known.has_exactly_once())
    }

    /// Returns the orphans among the `open` exchanges of a former leader. Returns `None` once a later leader has
    /// settled them. The resumed publishes are then forgotten, and the host forgets its exchanges.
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

    /// Records the orphans of a former leader.
    pub fn add_orphans(&mut self, orphans: Vec<u32>) {
        if !orphans.is_empty() && !self.orphans.contains(&orphans) {
            self.orphans.push(orphans);
        }
    }

    /// Settles the recorded orphans. Returns the packet identifiers that are owed a PUBREL, unless the host uses them.
    /// Discards the orphans unless the client was here last: the former leader reports them again.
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
        owed.retain(|id| self.resumed.values().all(|one| one.packet_id != *id));
        owed
    }

    fn resume(&mut self, exchanges: Exchanges) {
        self.told = Some(Box::default());
        self.settled = exchanges.settled;
        self.resumed = exchanges.sent.into_iter().map(|one| (message_id_of(&one), one)).collect();
    }

    /// Returns false if the list is empty, or was settled before.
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

/// Returns the lowest version of exchanges at a steady time. The low bits count the reports within a millisecond.
const fn version_at(time: SteadyTime) -> u64 {
    time.as_ms() << 10
}

/// Returns the packet identifiers that the client may hold for messages at QoS 2, ascending.
fn packet_ids(exchanges: &Exchanges) -> Vec<u32> {
    let sent = exchanges.sent.iter().filter(|one| one.is_exactly_once).map(|one| one.packet_id);
    let ids: BTreeSet<u32> = sent.chain(exchanges.released.iter().copied()).collect();
    ids.into_iter().collect()
}

/// Returns the packet identifiers of a connection that a later one neither has nor has adopted. The leader of the later
/// one may have lost them with a failed disk. Or they have ended unseen, and their PUBRELs come twice.
fn not_taken_over(earlier: &Exchanges, later: &Exchanges) -> Vec<u32> {
    let mut ids = packet_ids(earlier);
    if later.settled.contains(&checksum(&ids)) {
        return Vec::new();
    }
    let continued = packet_ids(later);
    ids.retain(|id| !continued.contains(id));
    ids
}

/// Returns FNV-1a with one step for each identifier. All versions have to compute the same value.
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
    fn the_later_claim_wins_and_then_the_higher_version() {
        let mut follower = ExchangeReplica::default();
        for (claim, version, wins) in [(5, 9, false), (7, 3, true), (7, 2, false), (6, 9, false), (8, 1, true)] {
            let is_stored = matches!(follower.learn(SERVED, released(claim, version, 1)), Learned::Store(_));
            assert_eq!(is_stored, wins, "claim {claim}, version {version}");
        }
    }

    #[test]
    fn a_restored_leader_takes_each_higher_version_of_its_own_claim_and_overrides_none() {
        let mut leader = ExchangeReplica::restore(SERVED, SteadyTime::from_ms(100), None);
        let [before, former, present] =
            [99, 101, 102].map(SteadyTime::from_ms).map(|time| released(5, version_at(time), 1));
        assert_eq!(leader.learn(SERVED, before), Learned::Nothing);
        assert_eq!(leader.learn(SERVED, former.clone()), Learned::Own(former));
        let report = leader.report(SERVED, SteadyTime::from_ms(200), Exchanges::default()).unwrap();
        assert!(report.version < present.version);
        assert_eq!(leader.learn(SERVED, present.clone()), Learned::Own(present.clone()));
        assert_eq!(leader.learn(SERVED, present), Learned::Nothing);
    }

    #[test]
    fn orphans_get_one_pubrel_and_are_then_forgotten() {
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
