//! Presence of the devices: rows that all nodes have, and what this node knows about its own connections.
//!
//! The node of a device's last connection owns the row, and only that node says that the device has left. If the owner
//! is lost, the living broker with the lowest identifier says so. Lock order: the state, a table, a session.

mod counters;
mod outbox;
mod upkeep;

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
    frontend::{KeyedTable, RetainedPage, Saving},
};
use primer_broker::devices::{Departure, DeviceHost, Take, Totals};
use primer_core::{
    message::{Message, NEVER_MS, Parts},
    shares::PartyId,
    topic,
};
use primer_devices::presence::{self, Link, Presence};

pub(crate) use self::outbox::count_refusal;
use self::{
    counters::{AllCounters, Counters},
    outbox::Outbox,
};
use crate::{options::RegistryOptions, saver::Saver};

/// Doubt about a row that says "online".
#[derive(Debug)]
enum Doubt {
    /// The connection at `node` ended at `unix_ms`. The device is offline unless it returns.
    Gone { node: u64, unix_ms: u64, reason: Box<str> },
    /// Another node has taken the row of this connection. The row returns unless the connection ends.
    Displaced(Box<Presence>),
}

/// Change of a row by another node: identifier, previous row, new row.
type Foreign = (Box<str>, Option<Presence>, Option<Presence>);

#[derive(Debug)]
struct State {
    counters: AllCounters,
    /// Doubts with the times at which they are decided.
    doubts: HashMap<Box<str>, (u64, Doubt)>,
    outbox: Outbox,
    /// Identifier of this node, and those of the reachable nodes in ascending order. 0 and none without a cluster.
    node: u64,
    reachable: Vec<u64>,
    /// Number of rows after the last search for rows to forget.
    rows_kept: usize,
    /// User that had more than its share of the rows in that search.
    greedy: Option<PartyId>,
}

impl State {
    fn is_connected(&self, id: &str) -> bool {
        self.counters.get(id).is_connected
    }

    fn set_disconnected(&mut self, id: &str) {
        self.counters.change(id, |counters| counters.is_connected = false);
    }

    /// Returns true if this node is the owner. Rows from before the cluster have the node 0.
    const fn owns(&self, presence: &Presence) -> bool {
        presence.link.node == self.node || presence.link.node == 0
    }
}

/// Presence of all devices.
#[derive(Debug)]
pub(crate) struct Presences {
    host: DeviceHost,
    saver: Arc<Saver>,
    pub(crate) options: ArcSwap<RegistryOptions>,
    pub(crate) table: KeyedTable,
    state: Mutex<State>,
    foreign: Arc<Mutex<Vec<Foreign>>>,
    /// Number of the rows that say "online". Changes only while the table is locked.
    online: Arc<AtomicUsize>,
    /// True once anybody has read or could have received a presence message.
    has_readers: AtomicBool,
}

impl Presences {
    pub(crate) fn new(host: &DeviceHost, saver: &Arc<Saver>, options: &RegistryOptions) -> Self {
        let table = host.node().backend().keyed_table("devices/presence");
        table.skip_saving_deletions(); // each client with a random identifier leaves one
        let (outbox, events) = Outbox::open(host.node());
        let foreign = Arc::<Mutex<Vec<Foreign>>>::default();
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
        for (id, event) in events {
            let number = |presence: Option<&Presence>| presence.map(|presence| presence.number);
            table.update(&id, |row| {
                let before = row.and_then(Presence::decode);
                (event.is_none() || number(event.as_ref()) > number(before.as_ref())).then(|| {
                    count_online(&online, is_online(before.as_ref()), is_online(event.as_ref()));
                    event.as_ref().map(Presence::encode)
                })
            });
        }
        let (counters, doubts, reachable) = Default::default();
        let node = host.node().cluster().map_or(0, |cluster| cluster.node().0);
        let state = Mutex::new(State { counters, doubts, outbox, node, reachable, rows_kept: 0, greedy: None });
        let host = host.clone();
        let saver = Arc::clone(saver);
        let options = ArcSwap::from_pointee(options.clone());
        let has_readers = false.into();
        let presences = Self { host, saver, options, table, state, foreign, online, has_readers };
        presences.doubt_own();
        presences
    }

    pub(crate) fn get(&self, id: &str) -> Option<Presence> {
        self.table.get(id, Presence::decode)
    }

    /// Returns the number of devices that are online, at any node.
    pub(crate) fn online(&self) -> usize {
        self.online.load(Ordering::Relaxed)
    }

    pub(crate) fn counters(&self, id: &str) -> Counters {
        self.state.lock().counters.get(id)
    }

    /// Returns the address and the user of a device that is connected at a reachable node.
    pub(crate) fn holder(&self, id: &str) -> Option<(IpAddr, Option<String>)> {
        let state = self.state.lock();
        let presence = self.get(id).filter(|presence| presence.is_online)?;
        let is_there = match state.owns(&presence) {
            true => state.is_connected(id),
            false => state.reachable.contains(&presence.link.node),
        };
        Some((presence.link.address.filter(|_| is_there)?.ip(), presence.link.user))
    }

    pub(crate) fn connect(&self, id: &str, link: Link, totals: Totals) {
        let mut state = self.state.lock();
        state.counters.change(id, |counters| {
            counters.is_connected = true;
            counters.connects += 1;
            counters.add(totals, u64::wrapping_sub);
        });
        let link = Link { node: state.node, ..link };
        let unix_ms = self.unix_ms();
        let known = match state.doubts.remove(id) {
            Some((_, Doubt::Displaced(own))) => *own,
            _ => Presence::default(),
        };
        self.change(&mut state, id, |row| Some(row.get_or_insert(known).connect(unix_ms, link)));
    }

    pub(crate) fn disconnect(&self, id: &str, Departure { reason, is_interruption, totals }: Departure<'_>) {
        let mut state = self.state.lock();
        let unix_ms = self.unix_ms();
        if !state.is_connected(id) {
            return; // the device was removed
        }
        state.counters.change(id, |counters| {
            counters.is_connected = false;
            counters.add(totals, u64::wrapping_add);
        });
        state.doubts.remove(id);
        let Some(node) = self.get(id).filter(|row| state.owns(row)).map(|row| row.link.node) else { return };
        if is_interruption {
            self.doubt(&mut state, id, Doubt::Gone { node, unix_ms, reason: reason.into() });
        } else {
            self.go_offline(&mut state, id, node, unix_ms, reason);
        }
    }

    /// Records the end of a device without a connection of its own, whichever node owns the row.
    pub(crate) fn end(&self, id: &str, reason: &str) {
        let mut state = self.state.lock();
        if let Some(presence) = self.get(id) {
            state.set_disconnected(id);
            self.go_offline(&mut state, id, presence.link.node, self.unix_ms(), reason);
        }
    }

    /// Counts a refusal of a known device.
    pub(crate) fn refuse(&self, id: &str) {
        self.state.lock().counters.change(id, |counters| counters.refusals += 1);
    }

    /// Removes a device, and its retained message.
    pub(crate) fn remove(&self, id: &str) {
        let mut state = self.state.lock();
        state.counters.remove(id);
        state.doubts.remove(id);
        self.change(&mut state, id, |row| row.take().map(|_| true));
    }

    /// Passes the presence messages that match a filter to `take`.
    pub(crate) fn look_up(
        &self,
        filter: &str,
        after: Option<&str>,
        steps: &mut usize,
        take: &mut Take<'_>,
    ) -> RetainedPage {
        self.has_readers.store(true, Ordering::Relaxed);
        let only = presence::id_in(filter);
        let mut last = after.unwrap_or_default().to_owned();
        let start = only.as_deref().map_or(Bound::Excluded(after.unwrap_or_default()), Bound::Included);
        let mut is_paused = false;
        let mut has_told = false;
        self.table.scan(start, |id, row| {
            if only.as_ref().is_some_and(|only| only != id) {
                return false;
            }
            let topic = presence::topic(id);
            let payload =
                topic::matches(filter, &topic).then(|| Presence::decode(row)).flatten().map(|one| one.payload());
            has_told |= payload.is_some();
            is_paused = *steps == 0 || payload.is_some_and(|payload| !take(message(&topic, &payload)));
            if !is_paused {
                *steps -= 1;
                id.clone_into(&mut last);
            }
            !is_paused
        });
        if has_told && self.table.has_unsaved() {
            self.saver.hurry(); // a number that a client knows is not to be used again
        }
        if is_paused { RetainedPage::More(last) } else { RetainedPage::End }
    }

    /// Returns true if events wait.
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

    /// Records that the node runs, if that can become the time at which a device was last seen.
    pub(crate) fn note_alive(&self) {
        let state = self.state.lock();
        if state.counters.connected > 0 || !state.doubts.is_empty() {
            state.outbox.note_alive(self.unix_ms());
        }
    }

    /// Adds durable events to a commit, and changed rows to its `saving`, if it has one. Returns the argument for
    /// [`stored`](Self::stored), and false if rows are left.
    pub(crate) fn fill(&self, step: &mut Transaction, saving: Option<&mut Saving>) -> (u64, bool) {
        let node = self.host.node();
        let mut state = self.state.lock();
        let outbox = &mut state.outbox;
        if saving.is_none() {
            outbox.durable = outbox.next; // presence stays true without a disk
        }
        let events = outbox.pop(node);
        let mut result = (outbox.next, true);
        if let Some(saving) = saving {
            let draft = &mut step.along().draft;
            result = match saving.add(&outbox.table, [], draft) || !events.is_empty() {
                true => (outbox.next, saving.add(&self.table, events.iter().map(|(id, _)| &**id), draft)),
                false => (outbox.durable, false),
            };
        }
        drop(state);
        events.iter().for_each(|event| outbox::publish(node, step, event));
        result
    }

    /// Records that the commit of [`fill`](Self::fill) has ended. Events are published also after a failure.
    pub(crate) fn stored(&self, events: u64) {
        self.state.lock().outbox.durable = events;
    }

    fn go_offline(&self, state: &mut State, id: &str, node: u64, unix_ms: u64, reason: &str) {
        self.change(state, id, |row| {
            let presence = row.as_mut().filter(|presence| presence.link.node == node)?;
            presence.disconnect(unix_ms, reason).then_some(true)
        });
    }

    /// Changes a row. `change` returns `None` to leave the row as it is, and true if the change is an event.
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
        // A subscriber that comes after this check finds the row.
        let has_audience =
            || self.host.node().find_queue(outbox::QUEUE).is_some() || self.host.has_audience(&presence::topic(id));
        if let Some(row) = event.filter(|_| has_audience()) {
            state.outbox.push(self.host.node(), id, row.as_deref());
            self.has_readers.store(true, Ordering::Relaxed);
            self.saver.hurry();
        }
    }

    fn unix_ms(&self) -> u64 {
        self.host.node().backend().clock().unix_ms()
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
    Message::new(&Parts { topic, properties: &[], payload, expires_at_ms: NEVER_MS })
}
