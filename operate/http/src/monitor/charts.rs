//! Charts for the last 24 hours: one frame per 10 seconds for the last hour, and one per two minutes before that.
//!
//! Frames are evicted by count, never by age, so that a wrong wall clock cannot delete any. The caller supplies the
//! time.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
};

use serde::{Deserialize, Serialize};

use super::{
    readings::{ChartKey, ChartReading, ChartValues},
    record::ChartFrame,
};
use crate::limits::CHARTS_MAX;

const FINE_MS: u64 = 10_000;
const COARSE_MS: u64 = 120_000;
/// Number of fine frames in an hour.
const RECENT_MAX: usize = 360;
/// Number of coarse frames in a day.
const OLD_MAX: usize = 720;

/// One node's frames, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Charts {
    old: VecDeque<ChartFrame>,
    recent: VecDeque<ChartFrame>,
    /// The uptime, and each chart's epoch and counters, as of the last frame.
    uptime_ms: u64,
    totals: BTreeMap<ChartKey, (u64, [u64; 3])>,
    /// Number of frames since the last save.
    unsaved: usize,
    /// True if any unsaved frame recorded an event.
    has_changes: bool,
}

/// The last `seconds` before the current time on the node that received the request.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ChartWindow {
    pub(crate) now_unix_ms: u64,
    pub(crate) seconds: u64,
}

/// One interval of a window. All nodes divide a window identically, regardless of their own clocks.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ChartSlot {
    /// How much of the slot is covered by data.
    pub(crate) interval_ms: u64,
    pub(crate) values: ChartValues,
}

/// Slots keyed by end time, in milliseconds since the Unix epoch.
pub(crate) type Slots = BTreeMap<u64, ChartSlot>;

impl Charts {
    /// Adds a frame with the changes since the last one.
    pub(super) fn add(&mut self, unix_ms: u64, uptime_ms: u64, readings: impl Iterator<Item = ChartReading>) {
        let before = std::mem::take(&mut self.totals);
        let mut rows = BTreeMap::new();
        for ChartReading { key, totals, epoch, levels, is_reported } in readings {
            let (known_epoch, known) = before.get(&key).copied().unwrap_or_default();
            let known = if known_epoch == epoch { known } else { totals };
            let counts = std::array::from_fn(|at| totals[at].saturating_sub(known[at]));
            self.totals.insert(key, (epoch, totals));
            if is_reported {
                self.has_changes |= counts != [0; 3];
                rows.insert(key, ChartValues { counts, levels });
            }
        }
        let interval_ms = uptime_ms.saturating_sub(self.uptime_ms);
        self.uptime_ms = uptime_ms;
        self.unsaved += 1;
        self.push(build_frame(unix_ms, interval_ms, rows));
    }

    /// Adds a finished frame, such as one loaded from disk.
    pub(super) fn push(&mut self, frame: ChartFrame) {
        self.recent.push_back(frame);
        if self.recent.len() > RECENT_MAX
            && let Some(oldest) = self.recent.pop_front()
        {
            push_coarse(&mut self.old, oldest);
        }
        if self.old.len() > OLD_MAX {
            self.old.pop_front();
        }
    }

    /// Returns the frames added since the last save, merged into coarse frames.
    pub(super) fn take_unsaved(&mut self) -> Vec<ChartFrame> {
        let first = self.recent.len().saturating_sub(self.unsaved);
        let mut frames = VecDeque::new();
        self.recent.range(first..).for_each(|frame| push_coarse(&mut frames, frame.clone()));
        self.mark_saved();
        frames.into()
    }

    /// Returns all frames and marks them as saved.
    pub(super) fn take_all(&mut self) -> Vec<ChartFrame> {
        self.mark_saved();
        self.old.iter().chain(&self.recent).cloned().collect()
    }

    pub(super) const fn has_changes(&self) -> bool {
        self.has_changes
    }

    /// Returns one chart, omitting slots that have no data. `own_unix_ms` is the current time on this node.
    pub(crate) fn slots(&self, key: ChartKey, window: ChartWindow, own_unix_ms: u64) -> Slots {
        let step = if window.seconds <= 3_600 { FINE_MS } else { COARSE_MS };
        // Every node has recorded its frames up to this time.
        let until = window.now_unix_ms.saturating_sub(FINE_MS) / FINE_MS * FINE_MS;
        let from = until.saturating_sub(window.seconds.clamp(10, 86_400) * 1_000).div_ceil(step) * step;
        let mut slots = Slots::new();
        let mut next_start = window.now_unix_ms;
        for frame in self.old.iter().chain(&self.recent).rev() {
            // A frame from the future (caused by a wrong clock) is placed directly before its successor.
            let age_ms = own_unix_ms.saturating_sub(frame.end_unix_ms);
            let end = window.now_unix_ms.saturating_sub(age_ms).min(next_start);
            if end <= from {
                continue; // the frames before one from 1970 can be right
            }
            next_start = end.saturating_sub(frame.interval_ms);
            let Some(ChartValues { counts, levels }) = frame.values(key) else { continue };
            // When a count is split across slots, round the parts so that they add up exactly.
            let after = |count: u64, time: u64| {
                (u128::from(count) * u128::from(end - time) / u128::from(frame.interval_ms)) as u64
            };
            let mut begin = next_start.max(from);
            while begin < end.min(until) {
                let slot_end = until.min((begin / step + 1) * step);
                let part_end = slot_end.min(end);
                let empty = ChartSlot { interval_ms: 0, values: ChartValues { counts: [0; 3], levels } };
                let slot = slots.entry(slot_end).or_insert(empty);
                slot.interval_ms += part_end - begin;
                for (sum, count) in slot.values.counts.iter_mut().zip(counts) {
                    *sum = sum.saturating_add(after(count, begin) - after(count, part_end));
                }
                begin = part_end;
            }
        }
        slots
    }

    const fn mark_saved(&mut self) {
        self.unsaved = 0;
        self.has_changes = false;
    }
}

/// Appends a frame, or merges it into the last one if both end in the same two-minute period.
fn push_coarse(frames: &mut VecDeque<ChartFrame>, later: ChartFrame) {
    let period = |frame: &ChartFrame| frame.end_unix_ms / COARSE_MS;
    let Some(earlier) = frames.back_mut().filter(|last| period(last) == period(&later)) else {
        return frames.push_back(later);
    };
    let mut rows: BTreeMap<ChartKey, ChartValues> = later.rows().collect();
    for (key, before) in earlier.rows() {
        for (sum, count) in rows.entry(key).or_default().counts.iter_mut().zip(before.counts) {
            *sum = sum.saturating_add(count);
        }
    }
    let mut joined = build_frame(later.end_unix_ms, earlier.interval_ms.saturating_add(later.interval_ms), rows);
    joined.cut_subjects |= earlier.cut_subjects | later.cut_subjects;
    *earlier = joined;
}

/// Builds a frame from the busiest rows of each subject. All-zero rows are not stored.
fn build_frame(end_unix_ms: u64, interval_ms: u64, rows: BTreeMap<ChartKey, ChartValues>) -> ChartFrame {
    let mut rows: Vec<_> = rows.into_iter().filter(|(_, values)| *values != ChartValues::default()).collect();
    let weight = |values: &ChartValues| values.counts.into_iter().fold(values.levels[0], u64::saturating_add);
    rows.sort_by_cached_key(|(key, values)| (key.subject_bit(), Reverse(weight(values))));
    let mut kept = Vec::new();
    let mut cut_subjects = 0;
    for same in rows.chunk_by(|(a, _), (b, _)| a.subject_bit() == b.subject_bit()) {
        kept.extend(same.iter().take(CHARTS_MAX).copied());
        cut_subjects |= same.get(CHARTS_MAX).map_or(0, |(key, _)| key.subject_bit());
    }
    ChartFrame::new(end_unix_ms, interval_ms, cut_subjects, &kept)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::readings::Subject;

    const NOON_MS: u64 = 1_800_000_000_000;

    /// Adds frames in each of which a rule is called ten times. Returns the end time.
    fn run(charts: &mut Charts, from_unix_ms: u64, frames: u64) -> u64 {
        for at in 1..=frames {
            let uptime_ms = charts.uptime_ms + FINE_MS;
            let reading = ChartReading::for_rule("a", [uptime_ms / 1_000, 0, 0]);
            charts.add(from_unix_ms + at * FINE_MS, uptime_ms, [reading].into_iter());
        }
        from_unix_ms + frames * FINE_MS
    }

    fn calls(charts: &Charts, end_unix_ms: u64, seconds: u64) -> u64 {
        let now_unix_ms = end_unix_ms + FINE_MS;
        let slots = charts.slots(Subject::Rule.key("a"), ChartWindow { now_unix_ms, seconds }, now_unix_ms);
        slots.values().map(|slot| slot.values.counts[0]).sum()
    }

    #[test]
    fn retains_one_hour_fine_and_one_day_coarse() {
        let mut charts = Charts::default();
        let end = run(&mut charts, NOON_MS, 2 * 8_640);
        assert_eq!([60, 3_600, u64::MAX].map(|seconds| calls(&charts, end, seconds)), [60, 3_600, 86_400]);
        assert_eq!((charts.recent.len(), charts.old.len()), (RECENT_MAX, OLD_MAX));
    }

    #[test]
    fn wrong_clock_does_not_affect_other_frames() {
        for (wrong_unix_ms, expected) in [(0, 1_200), (2 * NOON_MS, 1_260)] {
            let mut charts = Charts::default();
            let before = run(&mut charts, NOON_MS, 60);
            run(&mut charts, wrong_unix_ms, 6);
            let end = run(&mut charts, before + 60_000, 60);
            assert_eq!(calls(&charts, end, 3_600), expected);
        }
    }
}
