//! Protection against loops and duplicates between bridged brokers (docs/reference/bridges.md).
//!
//! A message that leaves for another broker gets a [`Mark`]. A broker drops a message that has its name in the mark,
//! so that a message passes each Primer once at most. A broker also drops a message whose number it has seen, so that
//! meshes deliver once. `rings` finds the loops that lose marks on the way.

pub(crate) mod machine;
mod mark;
mod rings;
mod seen;

use std::{
    hash::{BuildHasher, Hash},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use primer::Node;
use primer_core::{message::Parts, stable_hash::stable_hash};
use primer_mqtt::codec::properties::Properties;

pub use self::mark::{BrokerName, Mark, VIA};
use self::{
    rings::{LoopVerdict, Rings},
    seen::Seen,
};

/// Subscription identifier with which a Primer's bridge asks another Primer for marks.
pub const WANTS_MARKS: u32 = 268_435_001;

/// Shared table with the seed of the cluster's name.
const TABLE: &str = "$via";
/// Time after which the name is looked up again, in milliseconds. The broker may have joined a cluster.
const NAME_MS: u64 = 1_000;
/// Number of marked messages whose content is remembered, to tell answers from loops.
const CONTENTS: usize = 1 << 15;
/// Number of rules and answers in a row beyond which a message is looping across brokers.
const RULES_MAX: u8 = 64;

/// Modulus of the check digits at the end of a mark's number, which bind the mark to its message.
const CHECK: u64 = 10_000;

/// Reason why a message from another broker is acknowledged and not delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repeat {
    /// The message has passed this broker before.
    Looped,
    /// The message has arrived on another path.
    Seen,
    /// The message has come round a ring that loses marks.
    Ring,
}

/// Origin of a message, for the mark on the way out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Passage {
    /// Broker that has sent the message, if a bridge has brought the message.
    pub(crate) came_from: Option<BrokerName>,
    /// True if the message has a mark.
    pub(crate) is_marked: bool,
    /// True if the number in the mark can be trusted.
    pub(crate) is_believed: bool,
    /// True if the message is new, whatever mark it has copied: an output of a rule, or an answer of a program.
    pub(crate) is_anew: bool,
    /// True if the message begins a probe for a ring.
    pub(crate) begins_hold: bool,
}

impl Passage {
    /// Passage of a message that has come from no other broker.
    pub(crate) const NONE: Self =
        Self { came_from: None, is_marked: false, is_believed: false, is_anew: false, begins_hold: false };

    /// Passage of a new message, whatever mark it has copied.
    pub(crate) const ANEW: Self = Self { is_anew: true, ..Self::NONE };
}

/// Sender of a message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Source<'s> {
    pub(crate) client_id: &'s str,
    pub(crate) came_from: Option<BrokerName>,
    pub(crate) trust: Trust,
}

/// Parts of a mark for which a message may be dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trust {
    None,
    Path,
    /// The path and the number.
    Number,
}

/// Circumstances in which messages leave for other brokers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Exit {
    pub(crate) now_ms: u64,
    /// Name of this broker.
    pub(crate) own: BrokerName,
    pub(crate) passage: Passage,
    /// Number of rules that the messages have passed.
    pub(crate) rules: u8,
    /// Number of brokers that get the messages.
    pub(crate) exits: u32,
}

/// Reservation of a message's number until the message is committed. Dropping the reservation lets the message in
/// again.
#[derive(Debug)]
pub(crate) struct Reservation {
    loops: Arc<Loops>,
    key: u64,
    is_confirmed: bool,
}

impl Reservation {
    pub(crate) fn confirm(mut self) {
        self.is_confirmed = true;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.loops.state.lock().seen.settle(self.key, self.is_confirmed);
    }
}

/// State of a broker against loops.
#[derive(Debug, Default)]
pub(crate) struct Loops {
    state: Mutex<LoopState>,
    /// Name, with the time of the next look-up.
    name: Mutex<Option<(BrokerName, u64)>>,
    place: String,
    /// Next number. Begins at random, so that neither a restart nor another node repeats a number.
    number: AtomicU64,
    /// True once messages can arrive with lost marks.
    pub(crate) watches_rings: AtomicBool,
    /// True once a client has behaved like the bridge of another broker, which is a way back into this one.
    pub(crate) has_bridge_clients: AtomicBool,
    /// Time until which bridges send nothing, because of a probe.
    pub(crate) held_until_ms: AtomicU64,
    /// Counters by [`Repeat`].
    pub(crate) repeats: [AtomicU64; 3],
}

#[derive(Debug, Default)]
struct LoopState {
    seen: Seen,
    rings: Rings,
    /// Hashes of mark, topic and payload of recent messages, by the hash of the mark.
    contents: Vec<[u32; 3]>,
}

pub(crate) fn is_marked(properties: Properties<'_>) -> bool {
    !properties.is_empty() && properties.user_properties().any(|(name, _)| name == VIA)
}

fn hash(value: impl Hash) -> u64 {
    foldhash::quality::FixedState::default().hash_one(value)
}

/// Returns the number for a mark: a count, followed by check digits of the local topic and the payload. The origin can
/// tell from them that a mark has returned on another message, also after a restart or at another node.
fn bound(count: u64, message: &Parts<'_>) -> u64 {
    let mut sum = crc32fast::Hasher::new(); // unlike `hash`, the same in every version and on every machine
    sum.update(message.topic.as_bytes());
    sum.update(message.payload);
    (count * CHECK).saturating_add(u64::from(sum.finalize()) % CHECK)
}

impl Loops {
    pub(crate) fn new(random: &[u8], directory: Option<&Path>) -> Self {
        let number = AtomicU64::new(hash(BrokerName::of_primer(&[random])) >> 18);
        Self { number, place: machine::place(directory), ..Self::default() }
    }

    /// Returns a name for the broker behind a client with the bridge bit.
    pub(crate) fn name_behind(&self, node: &Node, now_ms: u64, client_id: &str) -> BrokerName {
        BrokerName::of_foreign(&[self.name(node, now_ms).as_str().as_bytes(), client_id.as_bytes()])
    }

    /// Returns the name of this broker. A lone broker adds the [place](machine::place): SD cards get copied.
    pub(crate) fn name(&self, node: &Node, now_ms: u64) -> BrokerName {
        let mut known = self.name.lock();
        if let Some((name, _)) = known.filter(|(_, until_ms)| now_ms < *until_ms) {
            return name;
        }
        let table = node.shared_table(TABLE);
        // The oldest seed counts, so that a new node does not rename the cluster.
        let seed = table.entries("").into_iter().map(|(seed, _)| seed).min().unwrap_or_else(|| {
            let seed = format!("{:020}.{}", node.backend().clock().unix_ms(), self.next_number());
            // The next commit makes the row durable.
            let _ = table.set(&seed, Some(b"seed"));
            seed
        });
        let machine = if node.cluster().is_none() { &*self.place } else { "" };
        let name = BrokerName::of_primer(&[seed.as_bytes(), machine.as_bytes()]);
        *known = Some((name, now_ms + NAME_MS));
        name
    }

    /// Decides about a message with a mark, or from a bridge. Returns the passage, the count of rules, and the
    /// reservation to confirm once the message is committed.
    pub(crate) fn handle_entry(
        self: &Arc<Self>,
        now_ms: u64,
        own: BrokerName,
        source: Source<'_>,
        message: &Parts<'_>,
        is_acknowledged: bool,
    ) -> Result<(Passage, u8, Option<Reservation>), Repeat> {
        let mut mark = Mark::of(message.properties);
        let mut state = self.state.lock();
        // Bridges change topics, so only a broker that has sent the mark out knows the topic that belongs to it.
        let knows_topic = mark.is_some_and(|mark| source.came_from.is_none() || mark.has_passed(own));
        let is_misplaced = |mark: &Mark<'_>| mark.origin == own && mark.number != bound(mark.number / CHECK, message);
        let rules = mark.map_or(0, |mark| mark.rules);
        let is_anew = mark.take_if(|mark| is_misplaced(mark) || state.is_answer(mark, message, knows_topic)).is_some();
        let rules = rules.saturating_add(is_anew.into());
        let came_from = source.came_from;
        let is_believed = source.trust == Trust::Number;
        let mut passage = Passage { came_from, is_marked: mark.is_some(), is_believed, is_anew, begins_hold: false };
        // A copy at QoS 0 misses offline sessions, and so must not stand in for a copy at QoS 1.
        let key = mark
            .filter(|_| is_believed)
            .map(|mark| stable_hash((mark.origin, mark.number, message.topic, is_acknowledged)));
        let origin = mark.filter(|_| is_believed).map(|mark| mark.origin);
        let unmarked_at = origin.or(came_from).filter(|name| name.is_foreign());
        let repeat = if rules > RULES_MAX {
            Some(Repeat::Looped)
        } else if source.trust == Trust::None {
            None
        } else if mark.is_some_and(|mark| mark.has_passed(own)) {
            Some(Repeat::Looped)
        } else if key.is_some_and(|key| state.seen.has(key)) {
            Some(Repeat::Seen)
        } else if let Some(name) = unmarked_at {
            self.watches_rings.store(true, Ordering::Relaxed);
            let content = hash((message.topic, message.payload));
            let verdict = state.rings.handle_entry(now_ms, content, (came_from.unwrap_or(name), source.client_id));
            if let LoopVerdict::HoldUntil(until_ms) = verdict {
                self.held_until_ms.store(until_ms, Ordering::Relaxed);
                passage.begins_hold = true;
            }
            (verdict == LoopVerdict::Drop).then_some(Repeat::Ring)
        } else {
            None
        };
        if let Some(repeat) = repeat {
            self.repeats[repeat as usize].fetch_add(1, Ordering::Relaxed);
            return Err(repeat);
        }
        mark.iter().for_each(|mark| state.remember(mark, message));
        key.into_iter().for_each(|key| state.seen.reserve(key));
        let reservation = key.map(|key| Reservation { loops: Arc::clone(self), key, is_confirmed: false });
        Ok((passage, rules, reservation))
    }

    /// Appends the properties with which a message leaves for other brokers.
    pub(crate) fn handle_exit(&self, exit: Exit, message: &Parts<'_>, out: &mut Vec<u8>) {
        let Exit { now_ms, own, passage, rules, exits } = exit;
        let came_from = passage.came_from.filter(|_| !passage.is_anew);
        let known = Mark::of(message.properties).filter(|_| !passage.is_anew);
        let mut mark = known.unwrap_or_else(|| Mark::new(came_from.unwrap_or(own), 0));
        if known.is_none() {
            mark.number = bound(self.next_number(), message);
        } else if !passage.is_believed {
            mark.number = self.next_number() * CHECK + mark.number % CHECK; // the check digits are those of the origin
        }
        mark.rules = rules;
        let path = mark.write(came_from.into_iter().chain([own]), message.properties, out);
        let mut state = self.state.lock();
        state.remember(&Mark { path: std::str::from_utf8(path).unwrap_or_default(), ..mark }, message);
        if self.watches_rings.load(Ordering::Relaxed) {
            state.rings.handle_exit(now_ms, hash((message.topic, message.payload)), exits, mark.origin == own);
        }
    }

    /// Returns the client identifiers through which rings come back.
    pub(crate) fn rings(&self, now_ms: u64) -> Vec<Box<str>> {
        self.state.lock().rings.found(now_ms)
    }

    /// Reads the numbers that the last process has seen.
    pub(crate) fn restore(&self, node: &Node) {
        self.state.lock().seen.restore(node);
    }

    /// Stores the numbers that were seen since the last call.
    pub(crate) fn save(&self, node: &Node, is_last: bool) {
        self.state.lock().seen.save(node, is_last);
    }

    fn next_number(&self) -> u64 {
        self.number.fetch_add(1, Ordering::Relaxed)
    }
}

impl LoopState {
    fn content(mark: &Mark<'_>, message: &Parts<'_>) -> (usize, [u32; 3]) {
        let id = hash((mark.origin, mark.number, mark.path));
        (id as usize % CONTENTS, [id >> 32, hash(message.topic), hash(message.payload)].map(|hash| hash as u32))
    }

    fn remember(&mut self, mark: &Mark<'_>, message: &Parts<'_>) {
        let (slot, content) = Self::content(mark, message);
        self.contents.resize(CONTENTS, [0; 3]);
        self.contents[slot] = content;
    }

    /// Returns true if the very same mark has passed with another message. Some programs, such as Node-RED, copy the
    /// user properties of a request into the answer.
    fn is_answer(&self, mark: &Mark<'_>, message: &Parts<'_>, knows_topic: bool) -> bool {
        let (slot, [id, topic, payload]) = Self::content(mark, message);
        let known = self.contents.get(slot).filter(|known| known[0] == id);
        known.is_some_and(|known| known[2] != payload || knows_topic && known[1] != topic)
    }
}
