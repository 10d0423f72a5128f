//! Work on presence that no connection causes: devices that do not return, rows of other nodes, rows to forget.

use primer::cluster::{Cluster, Peer};
use primer_core::shares::{PartyId, Shares};
use primer_devices::{
    presence::{Link, Presence},
    sparkplug,
};

use super::{Doubt, Presences, State};
use crate::{
    limits::{DISPLACED_MS, EVENTS_PER_COMMIT_MAX, share},
    registry::Registry,
};

const RESTART: &str = "broker_restarted";
const NODE_LOST: &str = "node_lost";

struct Offline {
    id: String,
    party: PartyId,
    last_seen_ms: u64,
}

impl Presences {
    /// Awaits the return of the devices that were connected to the last process.
    pub(super) fn doubt_own(&self) {
        let mut state = self.state.lock();
        let unix_ms = state.outbox.alive_unix_ms();
        self.for_each_online(|id, presence| {
            if state.owns(&presence) {
                self.doubt(&mut state, id, Doubt::Gone { node: presence.link.node, unix_ms, reason: RESTART.into() });
            }
        });
    }

    pub(super) fn doubt(&self, state: &mut State, id: &str, doubt: Doubt) {
        let wait_ms = if matches!(doubt, Doubt::Gone { .. }) {
            self.options.load().grace.as_millis() as u64
        } else {
            DISPLACED_MS
        };
        state.doubts.insert(id.into(), (self.host.node().backend().clock().now_ms() + wait_ms, doubt));
    }

    /// Awaits the return of the devices of nodes that have fallen silent.
    pub(crate) fn follow_nodes(&self) {
        let Some(cluster) = self.host.node().cluster() else { return };
        let mut reachable: Vec<u64> = cluster.peers().into_iter().filter(Peer::is_steady).map(|one| one.id.0).collect();
        reachable.sort_unstable();
        let mut guard = self.state.lock();
        let state = &mut *guard;
        if state.reachable == reachable {
            return;
        }
        let own = cluster.node().0;
        let unix_ms = self.unix_ms();
        let is_back = |node: &u64| *node != own && reachable.contains(node);
        state.doubts.retain(|_, (_, doubt)| !matches!(doubt, Doubt::Gone { node, .. } if is_back(node)));
        state.node = own;
        state.reachable = reachable;
        let mut from_before = Vec::new();
        self.for_each_online(|id, Presence { link: Link { node, .. }, .. }| {
            if node == 0 {
                from_before.extend(state.is_connected(id).then(|| id.to_owned()));
            } else if !state.reachable.contains(&node) && !state.doubts.contains_key(id) {
                self.doubt(state, id, Doubt::Gone { node, unix_ms, reason: NODE_LOST.into() });
            }
        });
        for id in from_before {
            self.change(state, &id, |row| row.as_mut().map(|presence| presence.link.node = own).map(|()| false));
        }
    }

    /// Answers the changes that other nodes have made to rows.
    pub(crate) fn follow_rows(&self) {
        let changes = std::mem::take(&mut *self.foreign.lock());
        for (id, before, after) in changes {
            let mut state = self.state.lock();
            match before.filter(|before| state.owns(before)) {
                Some(own) => self.defend(&mut state, &id, own),
                None if after.as_ref().is_some_and(|after| !after.is_online) => self.take_back(&mut state, &id),
                None => {}
            }
            if state.is_connected(&id) || state.doubts.contains_key(&id) {
                continue;
            }
            // A row of this node comes back after the loss of a disk. Any node can pass on the row of a lost node.
            let reason = match after.as_ref().map(|after| (after.is_online, after.link.node)) {
                Some((true, node)) if node == state.node => Some((node, RESTART)),
                Some((true, node @ 1..)) if !state.reachable.contains(&node) => Some((node, NODE_LOST)),
                _ => None,
            };
            if let Some((node, reason)) = reason {
                self.doubt(&mut state, &id, Doubt::Gone { node, unix_ms: self.unix_ms(), reason: reason.into() });
            } else if after.is_none() {
                state.counters.remove(&id);
            }
        }
    }

    /// Answers the replacement of a row that this node has owned.
    ///
    /// The last writer has won the row, but only this node knows if its connection is still there. A row that says
    /// "offline" is taken back at once. A row that says "online" elsewhere is probably a takeover, which will end the
    /// connection here, so the row is taken back only if the connection outlasts `DISPLACED_MS`.
    fn defend(&self, state: &mut State, id: &str, own: Presence) {
        // The other node did not know the last changes. Subscribers know them, so the number must not go back.
        self.change(state, id, |row| {
            row.as_mut().filter(|row| row.number < own.number).map(|row| *row = own.clone()).map(|()| false)
        });
        if !state.is_connected(id) {
            return;
        }
        let row = self.get(id);
        let is_death = row.as_ref().is_none_or(|row| row.is_online || row.reason != NODE_LOST);
        if id.starts_with(sparkplug::TOPIC_PREFIX) && is_death {
            state.set_disconnected(id); // any node can get the death certificate, or the next birth
            return;
        }
        self.doubt(state, id, Doubt::Displaced(Box::new(own)));
        if row.is_some_and(|row| !row.is_online) {
            self.take_back(state, id);
        }
    }

    /// Makes a row say that the device is online at this node, if its displaced connection is still there.
    fn take_back(&self, state: &mut State, id: &str) {
        let Some((_, Doubt::Displaced(own))) = state.doubts.get(id) else { return };
        let own = own.clone();
        let unix_ms = self.unix_ms();
        state.doubts.remove(id);
        if state.is_connected(id) {
            let link = Link { node: state.node, ..own.link.clone() };
            self.change(state, id, |row| Some(row.is_none() | row.get_or_insert(*own).connect(unix_ms, link)));
        }
    }

    /// Decides doubts whose time has come, as many as a few commits take. Returns false if more are due.
    pub(crate) fn decide_doubts(&self) -> bool {
        const DOUBTS_MAX: usize = 4 * EVENTS_PER_COMMIT_MAX;
        let membership = self.host.node().cluster().map(Cluster::membership).unwrap_or_default();
        let mut state = self.state.lock();
        let now_ms = self.host.node().backend().clock().now_ms();
        let due = state.doubts.iter().filter(|(_, (at_ms, _))| *at_ms <= now_ms).map(|(id, _)| id.clone());
        let mut due: Vec<Box<str>> = due.take(DOUBTS_MAX).collect();
        due.sort_unstable(); // the order of the table is random, and a seed would not replay
        for id in &due {
            self.take_back(&mut state, id);
            let Some((_, Doubt::Gone { node, unix_ms, reason })) = state.doubts.remove(id) else { continue };
            // The owner decides, and for a lost owner the lowest living broker, so that nodes with equal views write
            // one event. In a partition that node can be wrong. The owner then takes the row back when it hears of the
            // change.
            let deputy = membership.living_brokers(now_ms).map(|broker| broker.0).filter(|one| *one != node).min();
            if node == 0 || node == state.node || deputy == Some(state.node) {
                self.go_offline(&mut state, id, node, unix_ms, &reason);
            } else if self.get(id).is_some_and(|row| row.is_online && row.link.node == node) {
                self.doubt(&mut state, id, Doubt::Gone { node, unix_ms, reason }); // in case the first node dies too
            }
        }
        if state.doubts.is_empty() {
            state.doubts.shrink_to_fit();
        }
        due.len() < DOUBTS_MAX
    }

    /// Returns true if the rows have their share of the memory or the disk.
    fn is_full(&self) -> bool {
        self.table.bytes() > share(&self.host.options(), 8)
    }

    /// Returns true if a client may add a row that no connection stands for. While one user has most of the rows, a
    /// full table still takes those of the others.
    pub(crate) fn has_room_for(&self, link: &Link) -> bool {
        !self.is_full() || self.state.lock().greedy.is_some_and(|greedy| greedy != party_of(link))
    }

    /// Forgets the unregistered devices that have been offline for the longest time, if there are too many.
    pub(crate) fn forget(&self, registry: &Registry) {
        let rows = self.table.len();
        let remembered = self.options.load().remembered_max;
        let mut state = self.state.lock();
        state.rows_kept = state.rows_kept.min(rows);
        // A search visits all rows, so the next one waits until there are a twentieth more.
        if rows <= remembered && !self.is_full() || rows <= state.rows_kept + state.rows_kept / 20 {
            return;
        }
        drop(state);
        let offline = self.in_order_of_forgetting(registry);
        let excess = offline.len().saturating_sub(remembered);
        let row_bytes = self.table.bytes() / (rows + self.table.deletions());
        let over_share = rows.saturating_sub(share(&self.host.options(), 8) / row_bytes.max(1) / 10 * 9);
        for id in offline.iter().take(excess.max(over_share)) {
            let mut state = self.state.lock();
            if !state.is_connected(id) {
                state.counters.remove(id);
                self.change(&mut state, id, |row| row.take_if(|presence| !presence.is_online).map(|_| false));
            }
        }
        self.state.lock().rows_kept = self.table.len();
    }

    /// Returns the unregistered devices that are offline, those first that have been so for the longest time. A user
    /// with more than four fifths of them comes before the others. Notes who has that much of the whole table.
    fn in_order_of_forgetting(&self, registry: &Registry) -> Vec<String> {
        let mut offline = Vec::new();
        let mut of_table = Shares::new();
        self.table.for_each(|id, row| {
            let Presence { link, is_online, last_seen_ms, .. } = Presence::decode(row).unwrap_or_default();
            let party = party_of(&link);
            of_table.add(party, 1);
            offline.extend((!is_online).then(|| Offline { id: id.to_owned(), party, last_seen_ms }));
        });
        let greedy_in_table = of_table.greedy(self.table.len() as u64).map(|(party, _)| party);
        self.state.lock().greedy = greedy_in_table;
        offline.retain(|one| registry.get(&one.id).is_none());
        let mut of_offline = Shares::new();
        offline.iter().for_each(|one| of_offline.add(one.party, 1));
        let greedy = of_offline.greedy(offline.len() as u64).map(|(party, _)| party);
        offline.sort_by_cached_key(|one| (Some(one.party) != greedy, one.last_seen_ms, one.id.clone()));
        offline.into_iter().map(|one| one.id).collect()
    }

    fn for_each_online(&self, mut visit: impl FnMut(&str, Presence)) {
        self.table.for_each(|id, row| {
            Presence::decode(row).filter(|presence| presence.is_online).into_iter().for_each(|one| visit(id, one));
        });
    }
}

fn party_of(link: &Link) -> PartyId {
    PartyId::of_user(link.user.as_deref())
}
