//! A connection's topic aliases, in both directions (MQTT 5.0, 3.3.2.3.4).

use std::{collections::BTreeMap, sync::Arc};

use crate::{ReasonCode, violation::Violation};

/// Minimum topic length in bytes for an alias to pay off. The alias property itself takes three bytes.
const TOPIC_BYTES_WORTH_AN_ALIAS: usize = 4;

/// Maximum score for a topic. The clock hand must bring the score down to 0 before another topic can take over the
/// alias.
const SCORE_MAX: u8 = 8;

/// Topic aliases set by the client.
#[derive(Debug, Default)]
pub(super) struct AliasesIn {
    maximum: u16,
    #[expect(clippy::box_collection, reason = "most clients set no alias")]
    topics: Option<Box<BTreeMap<u16, Arc<str>>>>,
}

impl AliasesIn {
    pub(super) const fn new(maximum: u16) -> Self {
        Self { maximum, topics: None }
    }

    /// Returns the total length in bytes of all aliased topics.
    pub(super) fn bytes(&self) -> usize {
        self.topics.as_ref().map_or(0, |topics| topics.values().map(|topic| topic.len()).sum())
    }

    /// Resolves or sets `alias`. Returns `None` if the packet carries the topic itself.
    pub(super) fn resolve(&mut self, alias: u16, topic: &str) -> Result<Option<Arc<str>>, Violation> {
        if alias == 0 || alias > self.maximum {
            let detail = "topic alias exceeds the server's Topic Alias Maximum";
            return Err(Violation::with(ReasonCode::TOPIC_ALIAS_INVALID, "MQTT-3.3.2-9", detail));
        }
        let topics = self.topics.get_or_insert_default();
        if !topic.is_empty() {
            if topics.get(&alias).is_none_or(|known| **known != *topic) {
                topics.insert(alias, topic.into());
            }
            return Ok(None);
        }
        let unknown = Violation::protocol("MQTT5 3.3.4", "unknown topic alias");
        topics.get(&alias).cloned().map(Some).ok_or(unknown)
    }
}

/// Whether a publish should carry the topic, an alias or both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AliasUse {
    /// Send the topic without an alias.
    None,
    /// Send the topic with a new alias.
    Set(u16),
    /// Send only the alias.
    Known(u16),
}

#[derive(Debug)]
struct AliasSlot {
    topic: Arc<str>,
    score: u8,
}

/// Topic aliases set by the server, for the most frequent topics on this connection.
///
/// Aliases are replaced using a clock algorithm. A topic gains a point each time it is used. A topic without an alias
/// takes a free one. If there is none, the slot under the clock hand loses a point, or is replaced if its score is 0,
/// so rare topics do not evict frequent ones.
#[derive(Debug, Default)]
pub struct AliasesOut {
    maximum: u16,
    /// Allocated on first use, so clients that don't use aliases cost no memory.
    clock: Option<Box<AliasCache>>,
}

#[derive(Debug, Default)]
struct AliasCache {
    slots: Vec<AliasSlot>,
    by_topic: BTreeMap<Arc<str>, u16>,
    hand: usize,
}

impl AliasCache {
    fn choose(&mut self, topic: &str, maximum: u16) -> AliasUse {
        if let Some(&alias) = self.by_topic.get(topic) {
            if let Some(slot) = self.slots.get_mut(usize::from(alias) - 1) {
                slot.score = (slot.score + 1).min(SCORE_MAX);
            }
            return AliasUse::Known(alias);
        }
        let topic: Arc<str> = topic.into();
        if self.slots.len() < usize::from(maximum) {
            self.slots.push(AliasSlot { topic: Arc::clone(&topic), score: 1 });
            let alias = u16::try_from(self.slots.len()).unwrap_or(u16::MAX);
            self.by_topic.insert(topic, alias);
            return AliasUse::Set(alias);
        }
        let hand = self.hand;
        self.hand = (hand + 1) % self.slots.len();
        match self.slots.get_mut(hand) {
            Some(slot) if slot.score == 0 => {
                let old = std::mem::replace(slot, AliasSlot { topic: Arc::clone(&topic), score: 1 });
                self.by_topic.remove(&old.topic);
                let alias = u16::try_from(hand + 1).unwrap_or(u16::MAX);
                self.by_topic.insert(topic, alias);
                AliasUse::Set(alias)
            }
            Some(slot) => {
                slot.score -= 1;
                AliasUse::None
            }
            None => AliasUse::None,
        }
    }
}

impl AliasesOut {
    /// Creates the alias table for a connection whose receiver allows `maximum` aliases.
    #[must_use]
    pub const fn new(maximum: u16) -> Self {
        Self { maximum, clock: None }
    }

    /// Chooses how to write `topic`. The caller must send the result, because the alias is now in use.
    pub fn choose(&mut self, topic: &str) -> AliasUse {
        if self.maximum == 0 || topic.len() < TOPIC_BYTES_WORTH_AN_ALIAS {
            return AliasUse::None;
        }
        self.clock.get_or_insert_default().choose(topic, self.maximum)
    }

    /// Returns true if the client allows no aliases. Its packets can then be shared with other clients.
    pub(super) const fn is_off(&self) -> bool {
        self.maximum == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alias_resolves_to_most_recent_topic() {
        let mut aliases = AliasesIn::new(2);
        assert_eq!(aliases.resolve(1, "").unwrap_err().reason, ReasonCode::PROTOCOL_ERROR);
        assert_eq!(aliases.resolve(1, "a").unwrap(), None);
        assert_eq!(aliases.resolve(1, "").unwrap().as_deref(), Some("a"));
        assert_eq!(aliases.resolve(1, "b").unwrap(), None);
        assert_eq!(aliases.resolve(1, "").unwrap().as_deref(), Some("b"));
        for bad in [0, 3] {
            assert_eq!(aliases.resolve(bad, "x").unwrap_err().reason, ReasonCode::TOPIC_ALIAS_INVALID);
        }
    }

    #[test]
    fn rare_topics_do_not_evict_frequent_alias() {
        let mut aliases = AliasesOut::new(2);
        assert_eq!(aliases.choose("frequent"), AliasUse::Set(1));
        let mut full = 0;
        for n in 0..1000 {
            full += usize::from(aliases.choose("frequent") != AliasUse::Known(1));
            aliases.choose(&format!("rare/{n}"));
        }
        assert_eq!(full, 0);
    }

    #[test]
    fn alias_table_stays_in_sync_with_peer() {
        let mut aliases = AliasesOut::new(3);
        let mut peer: BTreeMap<u16, String> = BTreeMap::new();
        for n in 0..5000_u32 {
            let topic = format!("topic/{}", (n * n) % 7 + n % 3);
            match aliases.choose(&topic) {
                AliasUse::None => {}
                AliasUse::Set(alias) => {
                    assert!((1..=3).contains(&alias));
                    peer.insert(alias, topic);
                }
                AliasUse::Known(alias) => assert_eq!(peer.get(&alias), Some(&topic)),
            }
        }
    }
}
