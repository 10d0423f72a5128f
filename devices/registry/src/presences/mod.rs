//! Device presence: rows replicated to all nodes, plus this node's knowledge of its own connections.
//!
//! The node that had a device's most recent connection owns its row, and only the owner marks the device offline. If
//! the owner is lost, the live broker with the lowest identifier does so instead. Lock order: state, table, session.

mod counters;
mod outbox;

use std::{
    net::IpAddr,
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use arc_swap::ArcSwap;
use hashbrown::HashMap;
use parking_lot::Mutex;
use primer::{
    Transaction,
    frontend::{
        cluster::{Cluster, Peer},
        routing::RetainedPage,
        storage::{KeyedTable, PendingSave},
    },
};
use primer_broker::devices::{ClosedConnection, DeviceHost, RetainedVisitor, TrafficTotals};
use primer_core::{
    message::{Message, MessageParts, NEVER_MS},
    shares::{Shares, TenantId},
    topic,
};
use primer_devices::{
    presence::{self, DeviceConnection, Presence},
    sparkplug,
};

pub(crate) use self::outbox::count_refusal;
use self::{
    counters::{DeviceCounterTable, DeviceCounters},
    outbox::{PresenceEvent, PresenceOutbox},
};
use crate::{
    limits::{DISPLACED_MS, EVENTS_PER_COMMIT_MAX, share},
    options::RegistryOptions,
    registry::RegisteredDevices,
    write_requests::SaveQueue,
};

const RESTART: &str = "broker_restarted";
const NODE_LOST: &str = "node_lost";

struct OfflineDevice {
    id: String,
    tenant: TenantId,
    last_seen_unix_ms: u64,
}

/// A reason to doubt a row that says "online".
#[derive(Debug)]
enum Suspicion {
    /// The connection on `node` ended at `unix_ms`. The device is marked offline unless it reconnects.
    Gone { node: u64, unix_ms: u64, reason: Box<str> },
    /// Another node overwrote this connection's row. The row is restored unless the connection ends.
    Displaced(Box<Presence>),
}

/// A row change made by another node: identifier, previous row, new row.
type RemotePresenceChange = (Box<str>, Option<Presence>, Option<Presence>);

#[derive(Debug)]
struct State {
    counters: DeviceCounterTable,
    /// Pending suspicions, each with the deadline at which it is resolved.
    suspicions: HashMap<Box<str>, (u64, Suspicion)>,
    outbox: PresenceOutbox,
    /// This node's identifier, and those of the reachable nodes in ascending order. Outside a cluster, these are 0 and
    /// empty.
    node: u64,
    reachable: Vec<u64>,
    /// Number of rows left after the last eviction scan.
    rows_kept: usize,
    /// The user that had more than its share of the rows in that scan.
    greedy: Option<TenantId>,
}

impl State {
    fn is_connected(&self, id: &str) -> bool {
        self.counters.get(id).is_connected
    }

    fn set_disconnected(&mut self, id: &str) {
        self.counters.change(id, |counters| counters.is_connected = false);
    }

    /// Returns true if this node owns the row. Rows written before it joined a cluster have node 0.
    const fn owns(&self, presence: &Presence) -> bool {
        presence.link.node == self.node || presence.link.node == 0
    }
}

/// Tracks the presence of all devices.
#[derive(Debug)]
pub(crate) struct PresenceTracker {
    host: DeviceHost,
    saver: Arc<SaveQueue>,
    pub(crate) options: ArcSwap<RegistryOptions>,
    pub(crate) table: KeyedTable,
    state: Mutex<State>,
    foreign: Arc<Mutex<Vec<RemotePresenceChange>>>,
    /// Number of rows that say "online". Only modified while the table is locked.
    online: Arc<AtomicUsize>,
    /// True once any client has read, or could have received, a presence message.
    has_readers: AtomicBool,
}

impl PresenceTracker {
    pub(crate) fn new(host: &DeviceHost, saver: &Arc<SaveQueue>, options: &RegistryOptions) -> Self {
        let table = host.node().backend().keyed_table("devices/presence");
        table.skip_saving_deletions(); // each client with a random identifier leaves one
        let (outbox, events) = PresenceOutbox::open(host.node());
        let foreign = Arc::<Mutex<Vec<RemotePresenceChange>>>::default();
        let is_started = Arc::new(AtomicBool::new(false));
        let observed = Arc::clone(&foreign);
        let observes = Arc::clone(&is_started);
        let wakes = Arc::clone(saver);
        let online = Arc::<AtomicUsize>::default();
        let counted = Arc::clone(&online);
        table.share(move |id, before, after| {
            let before = before.and_then(Presence::decode);
            let after = after.and_then(Presence::decode);
            count_online(&counted, is_online(before.as_ref()), is_online(after.as_ref()));
            if observes.load(Ordering::Relaxed) {
                observed.lock().push((id.into(), before, after));
                wakes.work.notify_one();
            }
        });
        is_started.store(true, Ordering::Relaxed);
        for PresenceEvent { id, presence: event } in events {
            let number = |presence: Option<&Presence>| presence.map(|presence| presence.number);
            table.update(&id, |row| {
                let before = row.and_then(Presence::decode);
                (event.is_none() || number(event.as_ref()) > number(before.as_ref())).then(|| {
                    count_online(&online, is_online(before.as_ref()), is_online(event.as_ref()));
                    event.as_ref().map(Presence::encode)
                })
            });
        }
        let (counters, suspicions, reachable) = Default::default();
        let node = host.node().cluster().map_or(0, |cluster| cluster.node().0);
        let state = Mutex::new(State { counters, suspicions, outbox, node, reachable, rows_kept: 0, greedy: None });
        let host = host.clone();
        let saver = Arc::clone(saver);
        let options = ArcSwap::from_pointee(options.clone());
        let has_readers = false.into();
        let presences = Self { host, saver, options, table, state, foreign, online, has_readers };
        presences.suspect_previous_connections();
        presences
    }

    pub(crate) fn get(&self, id: &str) -> Option<Presence> {
        self.table.get(id, Presence::decode)
    }

    /// Returns the number of devices that are online on any node.
    pub(crate) fn online(&self) -> usize {
        self.online.load(Ordering::Relaxed)
    }

    pub(crate) fn counters(&self, id: &str) -> DeviceCounters {
        self.state.lock().counters.get(id)
    }

    /// Returns a device's address and user if it is connected to a reachable node.
    pub(crate) fn holder(&self, id: &str) -> Option<(IpAddr, Option<String>)> {
        let state = self.state.lock();
        let presence = self.get(id).filter(|presence| presence.is_online)?;
        let is_reachable = match state.owns(&presence) {
            true => state.is_connected(id),
            false => state.reachable.contains(&presence.link.node),
        };
        Some((presence.link.address.filter(|_| is_reachable)?.ip(), presence.link.user))
    }

    pub(crate) fn connect(&self, id: &str, link: DeviceConnection, totals: TrafficTotals) {
        let mut state = self.state.lock();
        state.counters.change(id, |counters| {
            counters.is_connected = true;
            counters.connects += 1;
            counters.add(totals, u64::wrapping_sub);
        });
        let link = DeviceConnection { node: state.node, ..link };
        let unix_ms = self.unix_ms();
        let known = match state.suspicions.remove(id) {
            Some((_, Suspicion::Displaced(own))) => *own,
            _ => Presence::default(),
        };
        self.change(&mut state, id, |row| Some(row.get_or_insert(known).connect(unix_ms, link)));
    }

    pub(crate) fn disconnect(
        &self,
        id: &str,
        ClosedConnection { reason, is_interruption, totals }: ClosedConnection<'_>,
    ) {
        let mut state = self.state.lock();
        let unix_ms = self.unix_ms();
        if !state.is_connected(id) {
            return; // the device was removed
        }
        state.counters.change(id, |counters| {
            counters.is_connected = false;
            counters.add(totals, u64::wrapping_add);
        });
        state.suspicions.remove(id);
        let Some(node) = self.get(id).filter(|row| state.owns(row)).map(|row| row.link.node) else { return };
        if is_interruption {
            self.suspect(&mut state, id, Suspicion::Gone { node, unix_ms, reason: reason.into() });
        } else {
            self.go_offline(&mut state, id, node, unix_ms, reason);
        }
    }

    /// Marks a device that has no connection of its own as offline, regardless of which node owns the row.
    pub(crate) fn end(&self, id: &str, reason: &str) {
        let mut state = self.state.lock();
        if let Some(presence) = self.get(id) {
            state.set_disconnected(id);
            self.go_offline(&mut state, id, presence.link.node, self.unix_ms(), reason);
        }
    }

    /// Counts a rejected connection from a known device.
    pub(crate) fn refuse(&self, id: &str) {
        self.state.lock().counters.change(id, |counters| counters.refusals += 1);
    }

    /// Removes a device and its retained message.
    pub(crate) fn remove(&self, id: &str) {
        let mut state = self.state.lock();
        state.counters.remove(id);
        state.suspicions.remove(id);
        self.change(&mut state, id, |row| row.take().map(|_| true));
    }

    /// Passes the presence messages that match a filter to `take`.
    pub(crate) fn look_up(
        &self,
        filter: &str,
        after: Option<&str>,
        steps: &mut usize,
        take: &mut RetainedVisitor<'_>,
    ) -> RetainedPage {
        self.has_readers.store(true, Ordering::Relaxed);
        let only = presence::parse_device_id(filter);
        let mut last = after.unwrap_or_default().to_owned();
        let start = only.as_deref().map_or(Bound::Excluded(after.unwrap_or_default()), Bound::Included);
        let mut is_paused = false;
        let mut has_reported = false;
        self.table.scan(start, |id, row| {
            if only.as_ref().is_some_and(|only| only != id) {
                return false;
            }
            let topic = presence::topic(id);
            let payload = topic::matches(filter, &topic)
                .then(|| Presence::decode(row))
                .flatten()
                .map(|decoded| decoded.payload());
            has_reported |= payload.is_some();
            is_paused = *steps == 0 || payload.is_some_and(|payload| !take(message(&topic, &payload)));
            if !is_paused {
                *steps -= 1;
                id.clone_into(&mut last);
            }
            !is_paused
        });
        if has_reported && self.table.has_unsaved() {
            self.saver.save_now(); // never reuse a number that a client has seen
        }
        if is_paused { RetainedPage::More(last) } else { RetainedPage::End }
    }

    /// Returns true if any events are pending.
    pub(crate) fn has_events(&self) -> bool {
        !self.state.lock().outbox.is_empty()
    }

    pub(crate) fn has_readers(&self) -> bool {
        self.has_readers.load(Ordering::Relaxed)
    }

    /// Returns true if devices are connected to this node.
    pub(crate) fn has_connected(&self) -> bool {
        self.state.lock().counters.connected > 0
    }

    /// Records a heartbeat if it might be needed as a device's last-seen time.
    pub(crate) fn record_heartbeat(&self) {
        let state = self.state.lock();
        if state.counters.connected > 0 || !state.suspicions.is_empty() {
            state.outbox.record_heartbeat(self.unix_ms());
        }
    }

    /// Adds durable events to a commit, and changed rows to `saving` if provided. Returns the argument for
    /// [`stored`](Self::stored), and false if rows remain to be saved.
    pub(crate) fn fill(&self, step: &mut Transaction, saving: Option<&mut PendingSave>) -> (u64, bool) {
        let node = self.host.node();
        let mut state = self.state.lock();
        let outbox = &mut state.outbox;
        if saving.is_none() {
            outbox.durable = outbox.next; // presence stays true without a disk
        }
        let events = outbox.pop(node);
        let mut result = (outbox.next, true);
        if let Some(saving) = saving {
            let draft = &mut step.joint().draft;
            result = match saving.add(&outbox.table, [], draft) || !events.is_empty() {
                true => (outbox.next, saving.add(&self.table, events.iter().map(|event| &*event.id), draft)),
                false => (outbox.durable, false),
            };
        }
        drop(state);
        events.iter().for_each(|event| outbox::publish(node, step, event));
        result
    }

    /// Records that the commit prepared by [`fill`](Self::fill) has finished. Events are published even if it failed.
    pub(crate) fn stored(&self, events: u64) {
        self.state.lock().outbox.durable = events;
    }

    fn go_offline(&self, state: &mut State, id: &str, node: u64, unix_ms: u64, reason: &str) {
        self.change(state, id, |row| {
            let presence = row.as_mut().filter(|presence| presence.link.node == node)?;
            presence.disconnect(unix_ms, reason).then_some(true)
        });
    }

    /// Updates a row. `change` returns `None` to leave it unchanged, or `Some(true)` if the change should emit an
    /// event.
    fn change(&self, state: &mut State, id: &str, change: impl FnOnce(&mut Option<Presence>) -> Option<bool>) {
        let mut event = None;
        self.table.update(id, |row| {
            let mut presence = row.and_then(Presence::decode);
            let was_online = is_online(presence.as_ref());
            let is_event = change(&mut presence)?;
            let row = presence.as_ref().map(Presence::encode);
            count_online(&self.online, was_online, is_online(presence.as_ref()));
            event = is_event.then(|| row.clone());
            Some(row)
        });
        // A client that subscribes after this check will see the row.
        let has_audience =
            || self.host.node().find_queue(outbox::QUEUE).is_some() || self.host.has_audience(&presence::topic(id));
        if let Some(row) = event.filter(|_| has_audience()) {
            state.outbox.push(self.host.node(), id, row.as_deref());
            self.has_readers.store(true, Ordering::Relaxed);
            self.saver.save_now();
        }
    }

    fn unix_ms(&self) -> u64 {
        self.host.node().backend().clock().unix_ms()
    }
}

/// Background maintenance: devices that fail to reconnect, rows changed by other nodes, and eviction.
impl PresenceTracker {
    /// Starts the grace period for devices that were connected to the previous process.
    fn suspect_previous_connections(&self) {
        let mut state = self.state.lock();
        let unix_ms = state.outbox.alive_unix_ms();
        self.for_each_online(|id, presence| {
            if state.owns(&presence) {
                self.suspect(
                    &mut state,
                    id,
                    Suspicion::Gone { node: presence.link.node, unix_ms, reason: RESTART.into() },
                );
            }
        });
    }

    fn suspect(&self, state: &mut State, id: &str, suspicion: Suspicion) {
        let wait_ms = if matches!(suspicion, Suspicion::Gone { .. }) {
            self.options.load().grace.as_millis() as u64
        } else {
            DISPLACED_MS
        };
        state.suspicions.insert(id.into(), (self.host.node().backend().clock().now_ms() + wait_ms, suspicion));
    }

    /// Starts the grace period for devices on nodes that have stopped responding.
    pub(crate) fn handle_node_changes(&self) {
        let Some(cluster) = self.host.node().cluster() else { return };
        let mut reachable: Vec<u64> =
            cluster.peers().into_iter().filter(Peer::is_steady).map(|peer| peer.id.0).collect();
        reachable.sort_unstable();
        let mut guard = self.state.lock();
        let state = &mut *guard;
        if state.reachable == reachable {
            return;
        }
        let own = cluster.node().0;
        let unix_ms = self.unix_ms();
        let is_back = |node: &u64| *node != own && reachable.contains(node);
        state
            .suspicions
            .retain(|_, (_, suspicion)| !matches!(suspicion, Suspicion::Gone { node, .. } if is_back(node)));
        state.node = own;
        state.reachable = reachable;
        let mut from_before = Vec::new();
        self.for_each_online(|id, Presence { link: DeviceConnection { node, .. }, .. }| {
            if node == 0 {
                from_before.extend(state.is_connected(id).then(|| id.to_owned()));
            } else if !state.reachable.contains(&node) && !state.suspicions.contains_key(id) {
                self.suspect(state, id, Suspicion::Gone { node, unix_ms, reason: NODE_LOST.into() });
            }
        });
        for id in from_before {
            self.change(state, &id, |row| row.as_mut().map(|presence| presence.link.node = own).map(|()| false));
        }
    }

    /// Handles row changes made by other nodes.
    pub(crate) fn handle_remote_changes(&self) {
        let changes = std::mem::take(&mut *self.foreign.lock());
        for (id, before, after) in changes {
            let mut state = self.state.lock();
            match before.filter(|before| state.owns(before)) {
                Some(own) => self.handle_overwritten_row(&mut state, &id, own),
                None if after.as_ref().is_some_and(|after| !after.is_online) => self.take_back(&mut state, &id),
                None => {}
            }
            if state.is_connected(&id) || state.suspicions.contains_key(&id) {
                continue;
            }
            // This node's own row can come back after it loses its disk, and any node can relay a lost node's row.
            let reason = match after.as_ref().map(|after| (after.is_online, after.link.node)) {
                Some((true, node)) if node == state.node => Some((node, RESTART)),
                Some((true, node @ 1..)) if !state.reachable.contains(&node) => Some((node, NODE_LOST)),
                _ => None,
            };
            if let Some((node, reason)) = reason {
                self.suspect(&mut state, &id, Suspicion::Gone { node, unix_ms: self.unix_ms(), reason: reason.into() });
            } else if after.is_none() {
                state.counters.remove(&id);
            }
        }
    }

    /// Handles another node overwriting a row that this node owned.
    ///
    /// The last writer wins the row, but only this node knows whether its own connection is still open. A row that says
    /// "offline" is reclaimed immediately. A row that says "online" elsewhere is probably a takeover, which will close
    /// the local connection, so it is only reclaimed if the connection outlasts `DISPLACED_MS`.
    fn handle_overwritten_row(&self, state: &mut State, id: &str, own: Presence) {
        // The other node missed the latest changes. Subscribers have seen them, so the number must not decrease.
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
        self.suspect(state, id, Suspicion::Displaced(Box::new(own)));
        if row.is_some_and(|row| !row.is_online) {
            self.take_back(state, id);
        }
    }

    /// Marks the device as online on this node again if its displaced connection is still open.
    fn take_back(&self, state: &mut State, id: &str) {
        let Some((_, Suspicion::Displaced(own))) = state.suspicions.get(id) else { return };
        let own = own.clone();
        let unix_ms = self.unix_ms();
        state.suspicions.remove(id);
        if state.is_connected(id) {
            let link = DeviceConnection { node: state.node, ..own.link.clone() };
            self.change(state, id, |row| Some(row.is_none() | row.get_or_insert(*own).connect(unix_ms, link)));
        }
    }

    /// Resolves the suspicions that are due, up to a few commits' worth. Returns false if more are due.
    pub(crate) fn resolve_suspicions(&self) -> bool {
        const SUSPICIONS_MAX: usize = 4 * EVENTS_PER_COMMIT_MAX;
        let membership = self.host.node().cluster().map(Cluster::membership).unwrap_or_default();
        let mut state = self.state.lock();
        let now_ms = self.host.node().backend().clock().now_ms();
        let due = state.suspicions.iter().filter(|(_, (at_ms, _))| *at_ms <= now_ms).map(|(id, _)| id.clone());
        let mut due: Vec<Box<str>> = due.take(SUSPICIONS_MAX).collect();
        due.sort_unstable(); // the order of the table is random, and a seed would not replay
        for id in &due {
            self.take_back(&mut state, id);
            let Some((_, Suspicion::Gone { node, unix_ms, reason })) = state.suspicions.remove(id) else { continue };
            // The owner decides or, if it is lost, the live broker with the lowest ID, so nodes with the same view emit
            // only one event. During a partition that broker can be wrong, and the owner then reclaims the row when it
            // learns of the change.
            let fallback_node =
                membership.live_brokers(now_ms).map(|broker| broker.0).filter(|broker_id| *broker_id != node).min();
            if node == 0 || node == state.node || fallback_node == Some(state.node) {
                self.go_offline(&mut state, id, node, unix_ms, &reason);
            } else if self.get(id).is_some_and(|row| row.is_online && row.link.node == node) {
                self.suspect(&mut state, id, Suspicion::Gone { node, unix_ms, reason }); // in case the first node dies too
            }
        }
        if state.suspicions.is_empty() {
            state.suspicions.shrink_to_fit();
        }
        due.len() < SUSPICIONS_MAX
    }

    /// Returns true if the rows exceed their share of the memory or disk limit.
    fn is_full(&self) -> bool {
        self.table.bytes() > share(&self.host.options(), 8)
    }

    /// Returns true if a client may add a row that is not backed by a connection. While one user has most of the rows,
    /// a full table still accepts rows from other users.
    pub(crate) fn has_capacity_for(&self, link: &DeviceConnection) -> bool {
        !self.is_full() || self.state.lock().greedy.is_some_and(|greedy| greedy != tenant_of(link))
    }

    /// Evicts the unregistered devices that have been offline longest, if there are too many.
    pub(crate) fn forget(&self, registry: &RegisteredDevices) {
        let rows = self.table.len();
        let remembered = self.options.load().remembered_max;
        let mut state = self.state.lock();
        state.rows_kept = state.rows_kept.min(rows);
        // A scan visits every row, so wait until the table has grown by 5% before the next one.
        if rows <= remembered && !self.is_full() || rows <= state.rows_kept + state.rows_kept / 20 {
            return;
        }
        drop(state);
        let offline = self.eviction_order(registry);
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

    /// Returns the offline unregistered devices, longest offline first. If one user has more than four fifths of them,
    /// that user's devices come first. Also records which user has that share of the whole table.
    fn eviction_order(&self, registry: &RegisteredDevices) -> Vec<String> {
        let mut offline = Vec::new();
        let mut table_shares = Shares::new();
        self.table.for_each(|id, row| {
            let Presence { link, is_online, last_seen_unix_ms, .. } = Presence::decode(row).unwrap_or_default();
            let tenant = tenant_of(&link);
            table_shares.add(tenant, 1);
            offline.extend((!is_online).then(|| OfflineDevice { id: id.to_owned(), tenant, last_seen_unix_ms }));
        });
        let greedy_in_table = table_shares.greedy(self.table.len() as u64).map(|(tenant, _)| tenant);
        self.state.lock().greedy = greedy_in_table;
        offline.retain(|device| registry.get(&device.id).is_none());
        let mut offline_shares = Shares::new();
        offline.iter().for_each(|device| offline_shares.add(device.tenant, 1));
        let greedy = offline_shares.greedy(offline.len() as u64).map(|(tenant, _)| tenant);
        offline
            .sort_by_cached_key(|device| (Some(device.tenant) != greedy, device.last_seen_unix_ms, device.id.clone()));
        offline.into_iter().map(|device| device.id).collect()
    }

    fn for_each_online(&self, mut visit: impl FnMut(&str, Presence)) {
        self.table.for_each(|id, row| {
            Presence::decode(row)
                .filter(|presence| presence.is_online)
                .into_iter()
                .for_each(|decoded| visit(id, decoded));
        });
    }
}

fn is_online(presence: Option<&Presence>) -> bool {
    presence.is_some_and(|presence| presence.is_online)
}

fn count_online(count: &AtomicUsize, was_online: bool, is_online: bool) {
    count.store(count.load(Ordering::Relaxed) + usize::from(is_online) - usize::from(was_online), Ordering::Relaxed);
}

/// Returns a retained message of the registry.
pub(crate) fn message(topic: &str, payload: &[u8]) -> Message {
    Message::new(&MessageParts { topic, properties: &[], payload, expires_at_ms: NEVER_MS })
}

fn tenant_of(link: &DeviceConnection) -> TenantId {
    TenantId::for_user(link.user.as_deref())
}
