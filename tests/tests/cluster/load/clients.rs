//! The load's publishers and persistent subscribers, and tallies of what they sent and received.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use primer_harness::{
    Raw, Received,
    wire::{self, Ack, Packet, Publish, Version},
};

use crate::cluster::fixture::eventually;

/// A publisher's number and the sequence number of its message.
pub(super) type Number = (usize, u64);

/// Publisher number used for wills.
pub(super) const WILLS: usize = 99;

/// Client ID of the subscriber at the far end of the bridge.
pub(super) const BRIDGE: &str = "bridge";

#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) got: BTreeSet<Number>,
    pub(super) duplicates: Vec<Number>,
    /// Messages that arrived after a later message from the same publisher.
    pub(super) late: BTreeSet<Number>,
}

/// A rejected publish or a closed connection.
#[derive(Debug)]
pub(super) struct ClientDisruption {
    node: SocketAddr,
    /// Time of the publish, or of the close.
    started_at: Instant,
    what: String,
}

#[derive(Debug, Default)]
pub(super) struct Run {
    /// Nodes that are running.
    pub(super) alive: Mutex<Vec<SocketAddr>>,
    /// Broker at the far end of the bridge.
    pub(super) remote: Option<SocketAddr>,
    /// Each message and the node on which it was published.
    pub(super) sent: Mutex<BTreeMap<Number, SocketAddr>>,
    pub(super) acknowledged: Mutex<BTreeSet<Number>>,
    pub(super) tallies: Mutex<BTreeMap<&'static str, Tally>>,
    pub(super) disruptions: Mutex<Vec<ClientDisruption>>,
    /// Longest waits for a PUBACK or PUBREC, for a CONNACK, and from a fault until all subscribers receive new
    /// messages.
    pub(super) longest: Mutex<[Duration; 3]>,
    /// Number of packets after which subscribers drop their connection and move to the next node, or 0 for never.
    pub(super) hop_after: AtomicUsize,
    /// Number of connections that subscribers have made.
    pub(super) connections: AtomicUsize,
    /// True once a fault has made QoS 2 duplicates permissible.
    pub(super) may_repeat: AtomicBool,
    /// True once a full disk has allowed the log to drop records.
    pub(super) may_trim_log: AtomicBool,
    /// True while the publishers are throttled.
    pub(super) is_throttled: AtomicBool,
    /// True while redirected publishers should return to their original node.
    pub(super) is_returning: AtomicBool,
    pub(super) stop_publishing: AtomicBool,
    pub(super) is_over: AtomicBool,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Parses the number in a message's payload.
pub(super) fn parse_message_number(text: &str) -> Option<Number> {
    let (publisher, number) = text.split_once(' ')?;
    Some((publisher.parse().ok()?, number.parse().ok()?))
}

impl Run {
    /// Returns the next packet, or `None` once the node is down or the test is over.
    fn next(&self, (raw, node): &mut (Raw, SocketAddr)) -> Option<Packet> {
        while (lock(&self.alive).contains(node) || self.remote == Some(*node)) && !self.is_over.load(Relaxed) {
            match raw.recv_within(Duration::from_millis(50)) {
                Received::Packet(bytes) => return Some(wire::parse(&bytes, true)),
                Received::Closed => {
                    lock(&self.disruptions).push(ClientDisruption {
                        node: *node,
                        started_at: Instant::now(),
                        what: "closed".to_owned(),
                    });
                    break;
                }
                Received::Silence => {}
            }
        }
        None
    }

    fn connect(
        &self,
        (turn, remote): (usize, Option<SocketAddr>),
        connect: &wire::Connect,
    ) -> Option<((Raw, SocketAddr), bool)> {
        eventually("a node is running", || !lock(&self.alive).is_empty() || self.is_over.load(Relaxed));
        let alive = lock(&self.alive);
        let started_at = Instant::now();
        let node = remote.or_else(|| alive.get(turn.checked_rem(alive.len())?).copied())?;
        let mut link = (Raw::connect(node), node);
        drop(alive);
        link.0.try_send(&connect.build()).ok()?;
        let Packet::Connack { session_present, code: 0, .. } = self.next(&mut link)? else { return None };
        self.record_wait(1, started_at);
        Some((link, session_present))
    }

    pub(super) fn record_wait(&self, kind: usize, started_at: Instant) {
        let longest = &mut lock(&self.longest)[kind];
        *longest = started_at.elapsed().max(*longest);
    }

    fn is_first_node_of(&self, publisher: usize, node: SocketAddr) -> bool {
        let alive = lock(&self.alive);
        alive[publisher % alive.len()] == node
    }

    /// Publishes on one connection. Unacknowledged messages are not retried.
    pub(super) fn publish(&self, publisher: usize, turn: usize, number: &mut u64) -> Option<()> {
        let (mut link, _) = self.connect((turn, None), &wire::connect(Version::V5, ""))?;
        while !self.stop_publishing.load(Relaxed) {
            if self.is_returning.load(Relaxed) && !self.is_first_node_of(publisher, link.1) {
                return None;
            }
            *number += 1;
            lock(&self.sent).insert((publisher, *number), link.1);
            let topic = format!("n/{publisher}");
            let retain = *number % 10 == 1;
            let started_at = Instant::now();
            let text = format!("{publisher} {number}");
            link.0
                .try_send(
                    &Publish { qos: 2, retain, pid: Some(1), ..wire::publish(Version::V5, &topic, text.as_bytes()) }
                        .build(),
                )
                .ok()?;
            match self.next(&mut link)? {
                Packet::Ack { kind: Ack::Pubrec, reason: ..0x80, .. } => {
                    lock(&self.acknowledged).insert((publisher, *number));
                    self.record_wait(0, started_at);
                }
                refusal => {
                    lock(&self.disruptions).push(ClientDisruption {
                        node: link.1,
                        started_at,
                        what: format!("{refusal:?}"),
                    });
                }
            }
            link.0.try_send(&wire::pubrel(1)).ok()?;
            self.next(&mut link)?;
            thread::sleep(Duration::from_millis(if self.is_throttled.load(Relaxed) { 250 } else { 5 }));
        }
        Some(())
    }

    /// Receives on one connection. QoS 2 messages are counted on PUBREL, as in most client libraries.
    pub(super) fn receive(&self, id: &'static str, turn: usize, unreleased: &mut BTreeMap<u16, String>) -> Option<()> {
        let target = (turn, self.remote.filter(|_| id == BRIDGE));
        let (mut link, is_present) =
            self.connect(target, &wire::connect(Version::V5, id).clean(false).session_expiry(3600))?;
        assert!(is_present, "{id} lost its session");
        self.connections.fetch_add(1, Relaxed);
        let mut packets = 0;
        while !(1..=packets).contains(&self.hop_after.load(Relaxed)) {
            packets += 1;
            let (text, answer) = match self.next(&mut link)? {
                Packet::Publish(message) if message.qos == 1 => (Some(message.text()), wire::puback(message.pid?)),
                Packet::Publish(message) => {
                    unreleased.entry(message.pid?).or_insert(message.text());
                    (None, wire::pubrec(message.pid?))
                }
                Packet::Ack { kind: Ack::Pubrel, pid, .. } => (unreleased.remove(&pid), wire::pubcomp(pid)),
                _ => return None,
            };
            if let Some(number) = text.as_deref().and_then(parse_message_number) {
                let mut tallies = lock(&self.tallies);
                let tally = tallies.entry(id.split(' ').next()?).or_default();
                let is_late = tally.got.range(number..(number.0, u64::MAX)).next().is_some();
                if tally.got.insert(number) {
                    tally.late.extend(is_late.then_some(number));
                } else {
                    tally.duplicates.push(number);
                }
            }
            link.0.try_send(&answer).ok()?;
        }
        None
    }

    /// Runs a check with the publishers throttled. At full speed they saturate a small machine, which makes every step
    /// slow.
    pub(super) fn with_throttled_load(&self, check: impl FnOnce()) {
        self.is_throttled.store(true, Relaxed);
        check();
        self.is_throttled.store(false, Relaxed);
    }

    pub(super) fn await_messages(&self) {
        let enough = lock(&self.acknowledged).len() + 60;
        eventually("publishes are acknowledged", || lock(&self.acknowledged).len() >= enough);
    }

    /// Checks that none of `nodes` has rejected a publish or closed a connection since `since`.
    #[track_caller]
    pub(super) fn check_no_disruptions(&self, nodes: &[SocketAddr], since: Instant) {
        for ClientDisruption { node, started_at, what } in lock(&self.disruptions).iter() {
            assert!(*started_at < since || !nodes.contains(node), "a client of {node} was disrupted: {what}");
        }
    }

    pub(super) fn lost(&self) -> usize {
        let acknowledged = lock(&self.acknowledged);
        let tallies = lock(&self.tallies);
        tallies.values().map(|tally| acknowledged.difference(&tally.got).count()).sum()
    }
}

/// Stops the clients and prints the statistics on drop, even if a check fails.
pub(super) struct End<'r>(pub(super) &'r Run);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Relaxed);
        let acknowledged = lock(&self.0.acknowledged).clone();
        let count = acknowledged.len();
        let longest = *lock(&self.0.longest);
        println!("{count} acknowledged; longest PUBREC, CONNACK and take-over {longest:.2?}");
        for (id, Tally { got, duplicates, late }) in lock(&self.0.tallies).iter() {
            let out_of_order = late.intersection(&acknowledged).count();
            let lost: Vec<_> = acknowledged.difference(got).collect();
            println!("{id}: {} lost, {} doubled, {out_of_order} out of order", lost.len(), duplicates.len());
            lost.iter().take(5).for_each(|number| println!("  {id} lacks {number:?}"));
        }
    }
}
