//! Loop and duplicate protection for bridged brokers (docs/reference/bridges.md).
//!
//! A message sent to another broker gets a [`LoopMark`]. A broker drops any message whose mark contains its own name,
//! so a message passes through each Primer at most once. It also drops messages whose number it has already seen, so
//! meshes deliver only once. `rings` detects loops that strip marks along the way.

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
use primer_core::{message::MessageParts, stable_hash::stable_hash};
use primer_mqtt::codec::properties::Properties;

pub use self::mark::{BrokerName, LoopMark, VIA};
use self::{
    rings::{LoopVerdict, RingDetector},
    seen::SeenMessages,
};

/// The subscription identifier that a Primer bridge uses to ask another Primer for marks.
pub const WANTS_MARKS: u32 = 268_435_001;

/// Shared table that holds the seed for the cluster's name.
const TABLE: &str = "$via";
/// How long the name is cached, in milliseconds. It can change if the broker joins a cluster.
const NAME_MS: u64 = 1_000;
/// Number of marked messages whose content hashes are kept, to distinguish replies from loops.
const CONTENTS: usize = 1 << 15;
/// Number of consecutive rules and replies beyond which a message is considered to be looping across brokers.
const RULES_MAX: u8 = 64;

/// Modulus of the check digits at the end of a mark's number, which bind the mark to its message.
const CHECK: u64 = 10_000;

/// Why a message from another broker is acknowledged but not delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DuplicateReason {
    /// The message has already passed through this broker.
    Looped,
    /// The message already arrived by another path.
    Seen,
    /// The message came back around a ring that strips marks.
    Ring,
}

/// Where a message came from, used to build its outgoing mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BridgeOrigin {
    /// The broker that sent the message, if it arrived over a bridge.
    pub(crate) came_from: Option<BrokerName>,
    /// True if the message has a mark.
    pub(crate) is_marked: bool,
    /// True if the number in the mark can be trusted.
    pub(crate) is_number_trusted: bool,
    /// True if the message is new regardless of any mark it copied, such as a rule's output or an application's reply.
    pub(crate) is_new_message: bool,
    /// True if the message starts a ring probe.
    pub(crate) begins_hold: bool,
}

impl BridgeOrigin {
    /// For a message that did not come from another broker.
    pub(crate) const NONE: Self =
        Self { came_from: None, is_marked: false, is_number_trusted: false, is_new_message: false, begins_hold: false };

    /// For a new message, regardless of any mark it copied.
    pub(crate) const NEW_MESSAGE: Self = Self { is_new_message: true, ..Self::NONE };
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct MessageSender<'s> {
    pub(crate) client_id: &'s str,
    pub(crate) came_from: Option<BrokerName>,
    pub(crate) trust: MarkTrust,
}

/// Which parts of a mark are trusted enough to drop a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MarkTrust {
    None,
    Path,
    /// The path and the number.
    Number,
}

/// Context for messages being sent to other brokers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EgressContext {
    pub(crate) now_ms: u64,
    /// Name of this broker.
    pub(crate) own: BrokerName,
    pub(crate) passage: BridgeOrigin,
    /// Number of rules the messages have passed through.
    pub(crate) rules: u8,
    /// Number of brokers that receive the messages.
    pub(crate) exits: u32,
}

/// Reserves a message's number until the message is committed. Dropping it unconfirmed allows the message to be
/// accepted again.
#[derive(Debug)]
pub(crate) struct DedupReservation {
    loops: Arc<LoopDetector>,
    key: u64,
    is_confirmed: bool,
}

impl DedupReservation {
    pub(crate) fn confirm(mut self) {
        self.is_confirmed = true;
    }
}

impl Drop for DedupReservation {
    fn drop(&mut self) {
        self.loops.state.lock().seen.settle(self.key, self.is_confirmed);
    }
}

/// A broker's loop detection state.
#[derive(Debug, Default)]
pub(crate) struct LoopDetector {
    state: Mutex<LoopState>,
    /// The cached name and when to refresh it.
    name: Mutex<Option<(BrokerName, u64)>>,
    place: String,
    /// The next message number. Starts at a random value so that restarts and other nodes don't reuse numbers.
    number: AtomicU64,
    /// True once messages can arrive with their marks stripped.
    pub(crate) watches_rings: AtomicBool,
    /// True once a client has behaved like another broker's bridge, which provides a path back into this broker.
    pub(crate) has_bridge_clients: AtomicBool,
    /// Bridges are paused for a probe until this time.
    pub(crate) held_until_ms: AtomicU64,
    /// Counters, indexed by [`DuplicateReason`].
    pub(crate) repeats: [AtomicU64; 3],
}

#[derive(Debug, Default)]
struct LoopState {
    seen: SeenMessages,
    rings: RingDetector,
    /// Hashes of the mark, topic and payload of recent messages, indexed by the mark's hash.
    contents: Vec<[u32; 3]>,
}

pub(crate) fn is_marked(properties: Properties<'_>) -> bool {
    !properties.is_empty() && properties.user_properties().any(|(name, _)| name == VIA)
}

fn hash(value: impl Hash) -> u64 {
    foldhash::quality::FixedState::default().hash_one(value)
}

/// Returns the number for a mark: a counter followed by check digits over the local topic and the payload. These let
/// the origin detect that a mark has come back on a different message, even after a restart or on another node.
fn bound(count: u64, message: &MessageParts<'_>) -> u64 {
    let mut sum = crc32fast::Hasher::new(); // unlike `hash`, the same in every version and on every machine
    sum.update(message.topic.as_bytes());
    sum.update(message.payload);
    (count * CHECK).saturating_add(u64::from(sum.finalize()) % CHECK)
}

impl LoopDetector {
    pub(crate) fn new(random: &[u8], directory: Option<&Path>) -> Self {
        let number = AtomicU64::new(hash(BrokerName::derive_primer(&[random])) >> 18);
        Self { number, place: machine::place(directory), ..Self::default() }
    }

    /// Returns a name for the broker behind a client that set the bridge bit.
    pub(crate) fn bridge_client_name(&self, node: &Node, now_ms: u64, client_id: &str) -> BrokerName {
        BrokerName::derive_foreign(&[self.name(node, now_ms).as_str().as_bytes(), client_id.as_bytes()])
    }

    /// Returns this broker's name. A standalone broker mixes in its [place](machine::place), because SD cards get
    /// cloned.
    pub(crate) fn name(&self, node: &Node, now_ms: u64) -> BrokerName {
        let mut known = self.name.lock();
        if let Some((name, _)) = known.filter(|(_, until_ms)| now_ms < *until_ms) {
            return name;
        }
        let table = node.shared_table(TABLE);
        // The oldest seed wins, so a new node doesn't rename the cluster.
        let seed = table.entries("").into_iter().map(|(seed, _)| seed).min().unwrap_or_else(|| {
            let seed = format!("{:020}.{}", node.backend().clock().unix_ms(), self.next_number());
            // The next commit makes the row durable.
            let _ = table.set(&seed, Some(b"seed"));
            seed
        });
        let machine = if node.cluster().is_none() { &*self.place } else { "" };
        let name = BrokerName::derive_primer(&[seed.as_bytes(), machine.as_bytes()]);
        *known = Some((name, now_ms + NAME_MS));
        name
    }

    /// Screens a message that has a mark or came from a bridge. Returns the passage, the rule count, and the
    /// reservation to confirm once the message is committed.
    pub(crate) fn handle_entry(
        self: &Arc<Self>,
        now_ms: u64,
        own: BrokerName,
        source: MessageSender<'_>,
        message: &MessageParts<'_>,
        is_acknowledged: bool,
    ) -> Result<(BridgeOrigin, u8, Option<DedupReservation>), DuplicateReason> {
        let mut mark = LoopMark::of(message.properties);
        let mut state = self.state.lock();
        // Bridges rewrite topics, so only a broker that sent the mark out knows which topic belongs to it.
        let knows_topic = mark.is_some_and(|mark| source.came_from.is_none() || mark.has_passed(own));
        let is_misplaced =
            |mark: &LoopMark<'_>| mark.origin == own && mark.number != bound(mark.number / CHECK, message);
        let rules = mark.map_or(0, |mark| mark.rules);
        let is_new_message =
            mark.take_if(|mark| is_misplaced(mark) || state.is_answer(mark, message, knows_topic)).is_some();
        let rules = rules.saturating_add(is_new_message.into());
        let came_from = source.came_from;
        let is_number_trusted = source.trust == MarkTrust::Number;
        let mut passage = BridgeOrigin {
            came_from,
            is_marked: mark.is_some(),
            is_number_trusted,
            is_new_message,
            begins_hold: false,
        };
        // A copy at QoS 0 misses offline sessions, and so must not stand in for a copy at QoS 1.
        let key = mark
            .filter(|_| is_number_trusted)
            .map(|mark| stable_hash((mark.origin, mark.number, message.topic, is_acknowledged)));
        let origin = mark.filter(|_| is_number_trusted).map(|mark| mark.origin);
        let unmarked_at = origin.or(came_from).filter(|name| name.is_foreign());
        let repeat = if rules > RULES_MAX {
            Some(DuplicateReason::Looped)
        } else if source.trust == MarkTrust::None {
            None
        } else if mark.is_some_and(|mark| mark.has_passed(own)) {
            Some(DuplicateReason::Looped)
        } else if key.is_some_and(|key| state.seen.has(key)) {
            Some(DuplicateReason::Seen)
        } else if let Some(name) = unmarked_at {
            self.watches_rings.store(true, Ordering::Relaxed);
            let content = hash((message.topic, message.payload));
            let verdict = state.rings.handle_entry(now_ms, content, (came_from.unwrap_or(name), source.client_id));
            if let LoopVerdict::HoldUntil(until_ms) = verdict {
                self.held_until_ms.store(until_ms, Ordering::Relaxed);
                passage.begins_hold = true;
            }
            (verdict == LoopVerdict::Drop).then_some(DuplicateReason::Ring)
        } else {
            None
        };
        if let Some(repeat) = repeat {
            self.repeats[repeat as usize].fetch_add(1, Ordering::Relaxed);
            return Err(repeat);
        }
        mark.iter().for_each(|mark| state.remember(mark, message));
        key.into_iter().for_each(|key| state.seen.reserve(key));
        let reservation = key.map(|key| DedupReservation { loops: Arc::clone(self), key, is_confirmed: false });
        Ok((passage, rules, reservation))
    }

    /// Appends the properties for a message being sent to other brokers.
    pub(crate) fn handle_exit(&self, exit: EgressContext, message: &MessageParts<'_>, out: &mut Vec<u8>) {
        let EgressContext { now_ms, own, passage, rules, exits } = exit;
        let came_from = passage.came_from.filter(|_| !passage.is_new_message);
        let known = LoopMark::of(message.properties).filter(|_| !passage.is_new_message);
        let mut mark = known.unwrap_or_else(|| LoopMark::new(came_from.unwrap_or(own), 0));
        if known.is_none() {
            mark.number = bound(self.next_number(), message);
        } else if !passage.is_number_trusted {
            mark.number = self.next_number() * CHECK + mark.number % CHECK; // the check digits are those of the origin
        }
        mark.rules = rules;
        let path = mark.write(came_from.into_iter().chain([own]), message.properties, out);
        let mut state = self.state.lock();
        state.remember(&LoopMark { path: std::str::from_utf8(path).unwrap_or_default(), ..mark }, message);
        if self.watches_rings.load(Ordering::Relaxed) {
            state.rings.handle_exit(now_ms, hash((message.topic, message.payload)), exits, mark.origin == own);
        }
    }

    /// Returns the client IDs through which rings feed back.
    pub(crate) fn rings(&self, now_ms: u64) -> Vec<Box<str>> {
        self.state.lock().rings.found(now_ms)
    }

    /// Loads the numbers seen by the previous process.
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
    fn content(mark: &LoopMark<'_>, message: &MessageParts<'_>) -> (usize, [u32; 3]) {
        let id = hash((mark.origin, mark.number, mark.path));
        (id as usize % CONTENTS, [id >> 32, hash(message.topic), hash(message.payload)].map(|hash| hash as u32))
    }

    fn remember(&mut self, mark: &LoopMark<'_>, message: &MessageParts<'_>) {
        let (slot, content) = Self::content(mark, message);
        self.contents.resize(CONTENTS, [0; 3]);
        self.contents[slot] = content;
    }

    /// Returns true if the same mark was already seen on a different message. Some applications, such as Node-RED, copy
    /// a request's user properties into the reply.
    fn is_answer(&self, mark: &LoopMark<'_>, message: &MessageParts<'_>, knows_topic: bool) -> bool {
        let (slot, [id, topic, payload]) = Self::content(mark, message);
        let known = self.contents.get(slot).filter(|known| known[0] == id);
        known.is_some_and(|known| known[2] != payload || knows_topic && known[1] != topic)
    }
}
