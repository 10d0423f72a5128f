//! Keyless messages that are waiting for a retry.
//!
//! A worker whose database is down can fail an entire backlog, so retries must not need per-message memory. Retries
//! with the same attempt count and roughly the same due time form a *batch*, which is stored as a set of positions.

use std::collections::BTreeMap;

use primer_sets::{Bitmap, RangeSet};

use super::attempts::Attempts;
use crate::limits::{EXACT_RETRIES_MAX, LOAD_WINDOW, RETRY_SLACK_PART};

/// One group's retries.
#[derive(Debug, Default)]
pub(super) struct Retries {
    /// Batches by due time. They may include messages that are no longer in `waiting`.
    batches: BTreeMap<(u64, Attempts), RangeSet>,
    /// Messages that are not due yet, and their count.
    waiting: RangeSet,
    waiting_len: usize,
    /// Messages that are due, and their count. The group may have finished some of them since.
    due: BTreeMap<Attempts, RangeSet>,
    due_len: usize,
    /// How many more retries than first deliveries have been taken.
    lead: usize,
}

impl Retries {
    /// Returns the number of messages that are not due yet.
    pub(super) const fn waiting_len(&self) -> usize {
        self.waiting_len
    }

    /// Returns an upper bound on the number of messages.
    pub(super) const fn len(&self) -> usize {
        self.waiting_len + self.due_len
    }

    pub(super) fn insert(&mut self, now_ms: u64, delay_ms: u64, position: u64, attempts: Attempts) {
        let earliest_ms = now_ms.saturating_add(delay_ms);
        let slack_ms = if self.waiting_len < EXACT_RETRIES_MAX { 0 } else { delay_ms / RETRY_SLACK_PART };
        let latest = (earliest_ms.saturating_add(slack_ms), attempts);
        let mut in_time = self.batches.range((earliest_ms, attempts)..=latest).map(|(key, _)| *key);
        let key = in_time.rfind(|(_, other)| *other == attempts).unwrap_or(latest);
        self.batches.entry(key).or_default().insert(position, position);
        self.waiting.insert(position, position);
        self.waiting_len += 1;
    }

    /// Removes messages that the group has finished.
    #[inline]
    pub(super) fn remove(&mut self, positions: &Bitmap) {
        if self.waiting_len > 0 {
            positions.runs().for_each(|(first, last)| _ = self.stop_waiting(first, last));
        }
    }

    /// Marks the messages whose delay has elapsed as due.
    pub(super) fn on_time(&mut self, now_ms: u64) {
        while let Some(batch) = self.batches.first_entry().filter(|batch| batch.key().0 <= now_ms) {
            let ((_, attempts), positions) = batch.remove_entry();
            for (first, last) in positions.iter() {
                for (first, last) in self.stop_waiting(first, last) {
                    self.due.entry(attempts).or_default().insert(first, last);
                    self.due_len += (last - first + 1) as usize;
                }
            }
        }
    }

    /// Takes a due message, unless it is the turn of first deliveries. Without taking turns, enough failing messages
    /// would keep a consumer busy forever.
    #[inline]
    pub(super) fn pop_due(&mut self) -> Option<(u64, Attempts)> {
        if self.due_len == 0 || self.lead >= LOAD_WINDOW {
            return None;
        }
        let mut batch = self.due.first_entry()?;
        let (attempts, (position, _)) = (*batch.key(), batch.get().run_from(0)?);
        batch.get_mut().remove(position, position);
        if batch.get().is_empty() {
            batch.remove();
        }
        self.due_len -= 1;
        self.lead += 1;
        Some((position, attempts))
    }

    /// Records the first delivery of a message.
    pub(super) const fn record_first_delivery(&mut self) {
        self.lead = self.lead.saturating_sub(1);
    }

    /// Lets retries proceed because no first delivery is possible right now. Returns true if any were waiting for their
    /// turn.
    pub(super) const fn resume(&mut self) -> bool {
        let was_paused = self.due_len > 0 && self.lead >= LOAD_WINDOW;
        self.lead = 0;
        was_paused
    }

    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        self.batches.first_key_value().map(|((until_ms, _), _)| *until_ms)
    }

    /// Removes a range from the waiting messages, and returns the runs that were actually waiting.
    fn stop_waiting(&mut self, first: u64, last: u64) -> Vec<(u64, u64)> {
        let runs: Vec<(u64, u64)> = self.waiting.within(first, last).collect();
        for (first, last) in &runs {
            self.waiting.remove(*first, *last);
            self.waiting_len -= (last - first + 1) as usize;
        }
        if self.waiting_len == 0 {
            self.batches.clear();
        }
        runs
    }
}

#[cfg(test)]
impl Retries {
    pub(super) fn waiting(&self) -> impl Iterator<Item = u64> {
        self.waiting.numbers()
    }

    pub(super) fn due(&self) -> impl Iterator<Item = u64> {
        self.due.values().flat_map(RangeSet::numbers)
    }

    pub(super) fn batch_count(&self) -> usize {
        self.batches.len()
    }
}
