//! Unfinished look-ups of retained messages in one session. `subscription::retained_replay` carries them out.

use std::collections::BTreeMap;

use primer_mqtt::codec::packet::QoS;

/// Look-up of retained messages that is not finished.
#[derive(Debug)]
pub(crate) struct Replay {
    pub(crate) filter: Box<str>,
    pub(crate) qos: QoS,
    pub(crate) id: Option<u32>,
    pub(crate) after: Option<String>,
    /// True once the retained store is done, and the device service has its turn.
    pub(crate) is_at_service: bool,
}

impl Replay {
    pub(crate) fn new(filter: &str, qos: QoS, id: Option<u32>) -> Self {
        Self { filter: filter.into(), qos, id, after: None, is_at_service: false }
    }
}

/// Look-ups of a session, in the order of the subscriptions. No memory is allocated while there are none.
#[derive(Debug, Default)]
pub(crate) struct Replays(Option<Box<Waiting>>);

#[derive(Debug, Default)]
struct Waiting {
    replays: BTreeMap<u64, Replay>,
    by_filter: BTreeMap<Box<str>, u64>,
    next: u64,
}

impl Replays {
    /// Adds a look-up. Replaces an unfinished look-up with the same filter.
    pub(crate) fn add(&mut self, replay: Replay) {
        self.cancel(&replay.filter);
        let waiting = self.0.get_or_insert_default();
        waiting.by_filter.insert(replay.filter.clone(), waiting.next);
        waiting.replays.insert(waiting.next, replay);
        waiting.next += 1;
    }

    /// Cancels the look-up of a filter, which is given without its share prefix.
    pub(crate) fn cancel(&mut self, filter: &str) {
        let Some(waiting) = &mut self.0 else { return };
        if let Some(turn) = waiting.by_filter.remove(filter) {
            waiting.replays.remove(&turn);
        }
        self.let_go_if_empty();
    }

    pub(crate) fn clear(&mut self) {
        self.0 = None;
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn take_first(&mut self) -> Option<(u64, Replay)> {
        let waiting = self.0.as_mut()?;
        let (turn, replay) = waiting.replays.pop_first()?;
        waiting.by_filter.remove(&replay.filter);
        self.let_go_if_empty();
        Some((turn, replay))
    }

    /// Returns a look-up to its earlier place in the order.
    pub(crate) fn put_back(&mut self, turn: u64, replay: Replay) {
        let waiting = self.0.get_or_insert_default();
        waiting.next = waiting.next.max(turn + 1);
        waiting.by_filter.insert(replay.filter.clone(), turn);
        waiting.replays.insert(turn, replay);
    }

    fn let_go_if_empty(&mut self) {
        if self.0.as_ref().is_some_and(|waiting| waiting.replays.is_empty()) {
            self.0 = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_has_one_look_up_and_the_order_is_that_of_subscribing() {
        let mut replays = Replays::default();
        for (filter, id) in [("a", 1), ("b", 2), ("a", 3), ("c", 4)] {
            replays.add(Replay::new(filter, QoS::AtMostOnce, Some(id)));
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
