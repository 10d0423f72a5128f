//! Dealer of a consumer group: assigns a window of records to consumers, and keeps the group's progress.
//!
//! The dealer runs at the head. Its host reads the records, and commits the [`Progress`] as an entry of the log.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    limits::{CONSUMER_SILENT_MS, DEAL_BYTES, HORIZON, WINDOW_BYTES_MAX, WINDOW_RECORDS_MAX},
    wire::Progress,
};

/// Dealer of records of the type `T`. Consumers are numbers.
#[derive(Debug)]
pub struct Dealer<T> {
    /// Options and horizon, and the offset from which no record is acknowledged.
    progress: Progress,
    pending: BTreeSet<u64>,
    /// Offset below which an earlier dealer may have delivered records.
    doubtful_below: u64,
    /// Offset behind the last record that may have been delivered.
    dealt_below: u64,
    /// Offset below which all unacknowledged records are in the window.
    cursor: u64,
    window: BTreeMap<u64, Slot<T>>,
    bytes: usize,
    /// Time of the last request of each consumer.
    heard: BTreeMap<u64, u64>,
}

#[derive(Debug)]
struct Slot<T> {
    record: T,
    bytes: usize,
    key: Option<u64>,
    attempts: u32,
    holder: Option<u64>,
    due_ms: u64,
}

impl Progress {
    /// Returns the offset below which all records are acknowledged.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.pending.first().copied().unwrap_or(self.next)
    }
}

impl<T: Clone> Dealer<T> {
    /// Continues from the committed progress of a group. `end` is the offset of the log's next record.
    #[must_use]
    pub fn new(mut progress: Progress, end: u64) -> Self {
        let doubtful_below = if progress.is_at_most_once { 0 } else { progress.horizon.min(end) };
        let pending = std::mem::take(&mut progress.pending).into_iter().collect();
        Self {
            progress,
            pending,
            doubtful_below,
            dealt_below: doubtful_below,
            cursor: 0,
            window: BTreeMap::new(),
            bytes: 0,
            heard: BTreeMap::new(),
        }
    }

    /// Adds the next record of the log to the window, unless the window is full or the record is acknowledged.
    pub fn offer(&mut self, offset: u64, key: Option<u64>, bytes: usize, record: T) {
        if self.wanted() == Some(offset) {
            let (key, attempts) = (key.filter(|_| self.progress.is_by_key), u32::from(offset < self.doubtful_below));
            self.window.insert(offset, Slot { record, bytes, key, attempts, holder: None, due_ms: 0 });
            (self.cursor, self.bytes) = (offset + 1, self.bytes + bytes);
        }
    }

    /// Passes over the records up to an offset, which the log does not have any more.
    pub fn skip_to(&mut self, offset: u64) {
        self.advance_to(self.cursor);
        self.pending.retain(|pending| !(self.cursor..offset).contains(pending));
        self.progress.next = self.progress.next.max(offset);
    }

    /// Notes that a consumer is alive.
    pub fn hear(&mut self, now_ms: u64, consumer: u64) {
        self.heard.insert(consumer, now_ms);
    }

    /// Ends the leases of a consumer.
    pub fn leave(&mut self, consumer: u64) {
        self.heard.remove(&consumer);
        let held: Vec<u64> =
            self.window.iter().filter(|(_, slot)| slot.holder == Some(consumer)).map(|(offset, _)| *offset).collect();
        held.into_iter().for_each(|offset| self.give_back(consumer, offset, 0));
    }

    /// Ends the leases of silent consumers.
    pub fn expire(&mut self, now_ms: u64) {
        let silent: Vec<u64> = self
            .heard
            .iter()
            .filter(|(_, at_ms)| now_ms >= **at_ms + CONSUMER_SILENT_MS)
            .map(|(consumer, _)| *consumer)
            .collect();
        silent.into_iter().for_each(|consumer| self.leave(consumer));
    }

    /// Acknowledges a record. A late acknowledgement counts too, because the record was handled.
    pub fn acknowledge(&mut self, offset: u64) {
        let is_near = offset < self.progress.next.saturating_add(WINDOW_RECORDS_MAX as u64);
        if offset < self.dealt_below && is_near {
            self.bytes -= self.window.remove(&offset).map_or(0, |slot| slot.bytes);
            self.finish(offset);
        }
    }

    /// Ends a lease. The record is delivered again from `due_ms` on, unless the group gets each record at most once.
    pub fn give_back(&mut self, consumer: u64, offset: u64, due_ms: u64) {
        if let Some(slot) = self.window.get_mut(&offset).filter(|slot| slot.holder == Some(consumer)) {
            (slot.holder, slot.due_ms) = (None, due_ms);
            if self.progress.is_at_most_once {
                self.acknowledge(offset);
            }
        }
    }

    /// Deals records in turn to consumers, each given with its prefetch. Returns the records of each consumer with the
    /// number of their delivery, and true if the progress has to be committed before they are delivered.
    pub fn deal(&mut self, now_ms: u64, consumers: &[(u64, usize)]) -> (Vec<Vec<(T, u32)>>, bool) {
        let mut held = BTreeMap::<u64, usize>::new();
        self.window.values().filter_map(|slot| slot.holder).for_each(|holder| *held.entry(holder).or_default() += 1);
        let mut hands = vec![Vec::new(); consumers.len()];
        let credit =
            |(consumer, prefetch): &(u64, usize)| prefetch.saturating_sub(held.get(consumer).copied().unwrap_or(0));
        let turns = consumers.iter().zip(&mut hands).map(|(one, hand)| (one.0, credit(one), 0, hand));
        let mut turns: std::collections::VecDeque<_> = turns.filter(|(_, credit, ..)| *credit > 0).collect();
        let (mut keys, mut dealt) = (BTreeSet::new(), Vec::new());
        for (offset, slot) in &mut self.window {
            if slot.key.is_some_and(|key| !keys.insert(key)) || slot.holder.is_some() || now_ms < slot.due_ms {
                continue;
            }
            let Some((consumer, credit, bytes, hand)) = turns.pop_front() else { break };
            (slot.holder, slot.attempts) = (Some(consumer), slot.attempts.saturating_add(1));
            hand.push((slot.record.clone(), slot.attempts));
            dealt.push(*offset);
            if credit > 1 && bytes + slot.bytes < DEAL_BYTES {
                turns.push_back((consumer, credit - 1, bytes + slot.bytes, hand));
            }
        }
        let Some(last) = dealt.last() else { return (hands, false) };
        self.dealt_below = self.dealt_below.max(last + 1);
        let is_beyond = self.dealt_below > self.progress.horizon;
        if is_beyond {
            self.progress.horizon = self.dealt_below + HORIZON;
        }
        if self.progress.is_at_most_once {
            dealt.into_iter().for_each(|offset| self.finish(offset));
        }
        (hands, is_beyond || self.progress.is_at_most_once)
    }

    /// Returns the progress to commit.
    pub fn progress(&mut self) -> Progress {
        if self.heard.is_empty() {
            self.progress.horizon = self.dealt_below; // the next dealer marks no more records than it has to
        }
        Progress { pending: self.pending.iter().copied().collect(), ..self.progress.clone() }
    }

    /// Returns the offset of the next record for the window; `None` while the window is full.
    #[must_use]
    pub fn wanted(&self) -> Option<u64> {
        let next = || self.pending.range(self.cursor..).next().copied().unwrap_or(self.progress.next.max(self.cursor));
        (self.window.len() < WINDOW_RECORDS_MAX && self.bytes < WINDOW_BYTES_MAX).then(next)
    }

    /// Returns true if the window has room for many records, so that reading a block is worth it.
    #[must_use]
    pub fn is_half_empty(&self) -> bool {
        self.window.len() < WINDOW_RECORDS_MAX / 2
    }

    /// Returns the number of consumers.
    #[must_use]
    pub fn consumers(&self) -> usize {
        self.heard.len()
    }

    /// Returns the number of bytes in the window.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    fn finish(&mut self, offset: u64) {
        self.advance_to(offset + 1);
        self.pending.remove(&offset);
    }

    fn advance_to(&mut self, offset: u64) {
        self.pending.extend(self.progress.next..offset);
        self.progress.next = self.progress.next.max(offset);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const END: u64 = 40;

    proptest! {
        /// Consumers acknowledge, give back and leave at random, while dealers die and start from the last commit.
        #[test]
        fn promises_hold(is_at_most_once: bool, steps in prop::collection::vec((0..8_u8, 0..3_u64), 0..200)) {
            let mut stored = Progress { is_at_most_once, is_by_key: true, ..Progress::default() };
            let mut dealer = Dealer::new(stored.clone(), END);
            let (mut held, mut seen, mut acked) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
            let calm = (0..6 * END).map(|turn| (0, turn % 3));
            for (step, consumer) in steps.into_iter().chain(calm) {
                (0..END).for_each(|offset| dealer.offer(offset, Some(offset % 5), 1, offset));
                dealer.hear(0, consumer);
                let (hands, must_commit) = dealer.deal(0, &[(consumer, 2)]);
                if must_commit || step == 7 {
                    stored = dealer.progress();
                }
                for (offset, attempt) in hands.concat() {
                    assert!(seen.insert(offset) || attempt > 1 && !is_at_most_once, "{offset} comes again unmarked");
                    assert!(is_at_most_once || offset < 5 || acked.contains(&(offset - 5)), "{offset} is early");
                    held.push((consumer, offset));
                }
                assert!(held.iter().filter(|(holder, _)| *holder == consumer).count() <= 2);
                for (_, offset) in held.extract_if(.., |(holder, _)| *holder == consumer && step < 4) {
                    match step {
                        2 => dealer.give_back(consumer, offset, 0),
                        3 => dealer.leave(consumer),
                        _ => {
                            dealer.acknowledge(offset);
                            acked.insert(offset);
                        }
                    }
                }
                if step == 4 {
                    (dealer, held) = (Dealer::new(stored.clone(), END), Vec::new());
                }
            }
            assert_eq!((dealer.progress().committed(), dealer.bytes()), (END, 0));
            assert_eq!(if is_at_most_once { seen.len() } else { acked.len() } as u64, END);
        }
    }
}
