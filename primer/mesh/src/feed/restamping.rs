//! New stamps for the rows that a node has written before it knew the time (docs/decisions/0057).
//!
//! A box without a battery clock goes on from the time of its power cut. Its new rows would lose against all that the
//! other nodes have written while it was off. When another node first tells its time, the box therefore writes these
//! rows again, each with that time minus the age of the row. No other node has them yet, and their order stays.
//!
//! The local wall clock moves no row. When it jumps, nobody knows whether it was wrong before or is wrong now.

use std::{ops::RangeInclusive, sync::Arc};

use super::{Feed, Row, RowValue};
use crate::{
    feed::claim,
    id::{Mark, Stamp},
    limits::{RESTAMPED_LAG_MS_MIN, TIME_MS_MAX, TIME_STEPS_MAX},
};

#[derive(Debug, Clone)]
pub(super) struct Restamping {
    /// Highest time of a row from an earlier process; the maximum while the host restores.
    pub(super) stored_ms: u64,
    /// Steps of the cluster time since the start, the oldest first.
    steps: Vec<Step>,
    done: Option<Restamped>,
}

#[derive(Debug, Clone)]
struct Restamped {
    /// New numbers of the rows.
    numbers: RangeInclusive<u64>,
    /// Lag of the node when it has learnt the time.
    lag_ms: u64,
}

#[derive(Debug, Clone, Copy)]
struct Step {
    /// Number of the last row before the step.
    written: u64,
    /// Lead of the cluster time before the step.
    lead_ms: u64,
}

impl Default for Restamping {
    fn default() -> Self {
        Self { stored_ms: u64::MAX, steps: Vec::new(), done: None }
    }
}

impl<V: RowValue> Feed<V> {
    /// Moves the cluster time forward like [`advance`](Self::advance), before another node has told its time.
    pub fn advance_alone(&mut self, now_ms: u64, time_ms: u64) {
        let step = Step { written: self.written(), lead_ms: self.lead_ms };
        self.advance(now_ms, time_ms);
        let steps = &mut self.restamping.steps;
        if self.lead_ms >= step.lead_ms + RESTAMPED_LAG_MS_MIN && steps.len() < TIME_STEPS_MAX {
            steps.push(step);
        }
    }

    /// Takes the first time that another node tells, and dates the rows of this process by it. Returns the
    /// values with new stamps, which the host stores. Other nodes get them with their next difference.
    pub fn learn_time(&mut self, now_ms: u64, time_ms: u64) -> Vec<Arc<Row<V>>> {
        let their_lead_ms = if time_ms <= TIME_MS_MAX { time_ms.saturating_sub(now_ms) } else { 0 };
        let own_lead_ms = self.lead_ms;
        self.advance(now_ms, time_ms);
        let steps = std::mem::take(&mut self.restamping.steps);
        let lag_of = |row: &Row<V>| {
            let next_step = steps.iter().find(|step| row.mark.number <= step.written);
            their_lead_ms.saturating_sub(next_step.map_or(own_lead_ms, |step| step.lead_ms))
        };
        let must_move = |row: &&Arc<Row<V>>| self.is_dated_here(row) && lag_of(row) >= RESTAMPED_LAG_MS_MIN;
        let from_own = self.rows.iter_from_mark(Mark { origin: self.origin, number: 0 });
        let rows: Vec<Arc<Row<V>>> = from_own.filter(must_move).cloned().collect();
        let first = self.written() + 1;
        let mut changed = Vec::new();
        for row in rows {
            let batch = self.add(now_ms, later(row.stamp, lag_of(&row)), &row.key, row.value.clone());
            changed.extend(batch.rows.into_iter().filter(|row| row.value.is_some()));
        }
        self.restamping.done = Some(Restamped { numbers: first..=self.written(), lag_ms: self.lead_ms - own_lead_ms });
        changed
    }

    /// Returns true if this process has given a row the time of its writing, and may correct that time.
    fn is_dated_here(&self, row: &Row<V>) -> bool {
        let node = self.origin.node;
        let is_own = if V::may_be_restamped(&row.key) {
            row.stamp.is_by(node)
        } else {
            // A revision has the time of its claim, and not that of its writing.
            V::has_movable_claim(&row.key) && claim::is_by(row.stamp, node) && claim::of(row.stamp) == row.stamp
        };
        is_own && row.mark.origin == self.origin && row.stamp.unix_ms > self.restamping.stored_ms
    }

    /// Returns the stamp for a change that was due at `time_ms`, before the start of this process. The stamp replaces
    /// the present row, and loses against what other nodes have written since.
    #[must_use]
    pub fn past_stamp(&self, now_ms: u64, key: &[u8], time_ms: u64) -> Stamp {
        let unix_ms = time_ms.min(self.restamping.stored_ms).min(self.time_ms(now_ms));
        let stamp = Stamp { unix_ms, node: self.origin.node };
        self.rows.get(key).map_or(stamp, |present| stamp.after(present.stamp))
    }

    /// Returns the stamp with which a write meets the present row of its key.
    ///
    /// A host takes a stamp first, and writes a moment later. If the present row was restamped in between, the write
    /// has to move with it.
    pub(super) fn stamp_against(&self, present: &Row<V>, stamp: Stamp) -> Stamp {
        let Some(Restamped { numbers, lag_ms }) = &self.restamping.done else { return stamp };
        let is_restamped = present.mark.origin == self.origin && numbers.contains(&present.mark.number);
        let is_from_before = claim::is_by(stamp, self.origin.node) && stamp < present.stamp;
        if is_restamped && is_from_before { later(stamp, *lag_ms) } else { stamp }
    }
}

const fn later(stamp: Stamp, lag_ms: u64) -> Stamp {
    Stamp { unix_ms: stamp.unix_ms.saturating_add(lag_ms), ..stamp }
}
