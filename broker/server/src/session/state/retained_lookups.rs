//! A session's pending retained message lookups. `subscription::retained_replay` runs them.

use std::collections::BTreeMap;

use primer_mqtt::codec::packet::QoS;

/// A retained message lookup in progress.
#[derive(Debug)]
pub(crate) struct RetainedLookup {
    pub(crate) filter: Box<str>,
    pub(crate) qos: QoS,
    pub(crate) id: Option<u32>,
    pub(crate) after: Option<String>,
    /// True once the retained store has been searched and the lookup has moved on to the device service.
    pub(crate) is_at_device_service: bool,
}

impl RetainedLookup {
    pub(crate) fn new(filter: &str, qos: QoS, id: Option<u32>) -> Self {
        Self { filter: filter.into(), qos, id, after: None, is_at_device_service: false }
    }
}

/// A session's lookups, in subscription order. Allocates nothing while empty.
#[derive(Debug, Default)]
pub(crate) struct RetainedLookups(Option<Box<RetainedLookupQueue>>);

#[derive(Debug, Default)]
struct RetainedLookupQueue {
    replays: BTreeMap<u64, RetainedLookup>,
    by_filter: BTreeMap<Box<str>, u64>,
    next: u64,
}

impl RetainedLookups {
    /// Adds a lookup, replacing any pending one with the same filter.
    pub(crate) fn add(&mut self, replay: RetainedLookup) {
        self.cancel(&replay.filter);
        let waiting = self.0.get_or_insert_default();
        waiting.by_filter.insert(replay.filter.clone(), waiting.next);
        waiting.replays.insert(waiting.next, replay);
        waiting.next += 1;
    }

    /// Cancels the lookup for a filter, given without its share prefix.
    pub(crate) fn cancel(&mut self, filter: &str) {
        let Some(waiting) = &mut self.0 else { return };
        if let Some(turn) = waiting.by_filter.remove(filter) {
            waiting.replays.remove(&turn);
        }
        self.free_if_empty();
    }

    pub(crate) fn clear(&mut self) {
        self.0 = None;
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn take_first(&mut self) -> Option<(u64, RetainedLookup)> {
        let waiting = self.0.as_mut()?;
        let (turn, replay) = waiting.replays.pop_first()?;
        waiting.by_filter.remove(&replay.filter);
        self.free_if_empty();
        Some((turn, replay))
    }

    /// Returns a lookup to its previous place in the order.
    pub(crate) fn put_back(&mut self, turn: u64, replay: RetainedLookup) {
        let waiting = self.0.get_or_insert_default();
        waiting.next = waiting.next.max(turn + 1);
        waiting.by_filter.insert(replay.filter.clone(), turn);
        waiting.replays.insert(turn, replay);
    }

    fn free_if_empty(&mut self) {
        if self.0.as_ref().is_some_and(|waiting| waiting.replays.is_empty()) {
            self.0 = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookups_are_unique_per_filter_and_ordered() {
        let mut replays = RetainedLookups::default();
        for (filter, id) in [("a", 1), ("b", 2), ("a", 3), ("c", 4)] {
            replays.add(RetainedLookup::new(filter, QoS::AtMostOnce, Some(id)));
        }
        replays.cancel("c");
        let (turn, first) = replays.take_first().unwrap();
        assert_eq!(first.id, Some(2));
        replays.put_back(turn, first);
        let order: Vec<Option<u32>> = std::iter::from_fn(|| replays.take_first()).map(|(_, r)| r.id).collect();
        assert_eq!(order, [Some(2), Some(3)]);
        assert!(replays.is_empty());
    }
}
