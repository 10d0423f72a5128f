//! Charts of the last day: a frame for each 10 seconds of an hour, and before that for each two minutes.
//!
//! Frames give way by their number, never by their time, so that a wrong wall clock deletes nothing. The caller reads
//! the clocks.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
};

use serde::{Deserialize, Serialize};

use super::{
    readings::{ChartKey, Reading, Values},
    record::Frame,
};
use crate::limits::CHARTS_MAX;

const FINE_MS: u64 = 10_000;
const COARSE_MS: u64 = 120_000;
/// Fine frames in an hour.
const RECENT_MAX: usize = 360;
/// Coarse frames in a day.
const OLD_MAX: usize = 720;

/// Frames of one node, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Charts {
    old: VecDeque<Frame>,
    recent: VecDeque<Frame>,
    /// Uptime, and the epoch and counters of each thing, at the last frame.
    uptime_ms: u64,
    totals: BTreeMap<ChartKey, (u64, [u64; 3])>,
    /// Number of frames since the last save.
    unsaved: usize,
    /// True if one of these frames has counted an event.
    has_news: bool,
}

/// Last seconds before the present time of the node that was asked.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Window {
    pub(crate) now_unix_ms: u64,
    pub(crate) seconds: u64,
}

/// Part of a window. All nodes divide a window alike, whatever their own clocks say.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Slot {
    /// Time for which there are figures.
    pub(crate) interval_ms: u64,
    pub(crate) values: Values,
}

/// Slots by their ends, in milliseconds since 1970.
pub(crate) type Slots = BTreeMap<u64, Slot>;

impl Charts {
    /// Adds a frame with the changes since the last one.
    pub(super) fn add(&mut self, unix_ms: u64, uptime_ms: u64, readings: impl Iterator<Item = Reading>) {
        let before = std::mem::take(&mut self.totals);
        let mut rows = BTreeMap::new();
        for Reading { key, totals, epoch, levels, is_reported } in readings {
            let (known_epoch, known) = before.get(&key).copied().unwrap_or_default();
            let known = if known_epoch == epoch { known } else { totals };
            let counts = std::array::from_fn(|at| totals[at].saturating_sub(known[at]));
            self.totals.insert(key, (epoch, totals));
            if is_reported {
                self.has_news |= counts != [0; 3];
                rows.insert(key, Values { counts, levels });
            }
        }
        let interval_ms = uptime_ms.saturating_sub(self.uptime_ms);
        self.uptime_ms = uptime_ms;
        self.unsaved += 1;
        self.push(frame_of(unix_ms, interval_ms, rows));
    }

    /// Adds a finished frame, such as one from the disk.
    pub(super) fn push(&mut self, frame: Frame) {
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

    /// Returns the frames since the last save, joined into coarse ones.
    pub(super) fn take_unsaved(&mut self) -> Vec<Frame> {
        let first = self.recent.len().saturating_sub(self.unsaved);
        let mut frames = VecDeque::new();
        self.recent.range(first..).for_each(|frame| push_coarse(&mut frames, frame.clone()));
        self.mark_saved();
        frames.into()
    }

    /// Returns all frames, which then count as saved.
    pub(super) fn take_all(&mut self) -> Vec<Frame> {
        self.mark_saved();
        self.old.iter().chain(&self.recent).cloned().collect()
    }

    pub(super) const fn has_news(&self) -> bool {
        self.has_news
    }

    /// Returns one chart. Times without figures have no slots. `own_unix_ms` is the present time at this node.
    pub(crate) fn slots(&self, key: ChartKey, window: Window, own_unix_ms: u64) -> Slots {
        let step = if window.seconds <= 3_600 { FINE_MS } else { COARSE_MS };
        // Up to this time, each node has made its frames.
        let until = window.now_unix_ms.saturating_sub(FINE_MS) / FINE_MS * FINE_MS;
        let from = until.saturating_sub(window.seconds.clamp(10, 86_400) * 1_000).div_ceil(step) * step;
        let mut slots = Slots::new();
        let mut next_start = window.now_unix_ms;
        for frame in self.old.iter().chain(&self.recent).rev() {
            // A frame from the future, which a wrong clock explains, goes directly before its successor.
            let age_ms = own_unix_ms.saturating_sub(frame.end_unix_ms);
            let end = window.now_unix_ms.saturating_sub(age_ms).min(next_start);
            if end <= from {
                continue; // the frames before one from 1970 can be right
            }
            next_start = end.saturating_sub(frame.interval_ms);
            let Some(Values { counts, levels }) = frame.values(key) else { continue };
            // The shares of a count are rounded so that their sum is exact.
            let after = |count: u64, time: u64| {
                (u128::from(count) * u128::from(end - time) / u128::from(frame.interval_ms)) as u64
            };
            let mut begin = next_start.max(from);
            while begin < end.min(until) {
                let slot_end = until.min((begin / step + 1) * step);
                let part_end = slot_end.min(end);
                let empty = Slot { interval_ms: 0, values: Values { counts: [0; 3], levels } };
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
        self.has_news = false;
    }
}

/// Appends a frame, or adds it to the last one if both end within the same two minutes.
fn push_coarse(frames: &mut VecDeque<Frame>, later: Frame) {
    let period = |frame: &Frame| frame.end_unix_ms / COARSE_MS;
    let Some(earlier) = frames.back_mut().filter(|last| period(last) == period(&later)) else {
        return frames.push_back(later);
    };
    let mut rows: BTreeMap<ChartKey, Values> = later.rows().collect();
    for (key, before) in earlier.rows() {
        for (sum, count) in rows.entry(key).or_default().counts.iter_mut().zip(before.counts) {
            *sum = sum.saturating_add(count);
        }
    }
    let mut joined = frame_of(later.end_unix_ms, earlier.interval_ms.saturating_add(later.interval_ms), rows);
    joined.cut_subjects |= earlier.cut_subjects | later.cut_subjects;
    *earlier = joined;
}

/// Makes a frame with the busiest rows of each subject. Rows of zeros take no room.
fn frame_of(end_unix_ms: u64, interval_ms: u64, rows: BTreeMap<ChartKey, Values>) -> Frame {
    let mut rows: Vec<_> = rows.into_iter().filter(|(_, values)| *values != Values::default()).collect();
    let weight = |values: &Values| values.counts.into_iter().fold(values.levels[0], u64::saturating_add);
    rows.sort_by_cached_key(|(key, values)| (key.subject_bit(), Reverse(weight(values))));
    let mut kept = Vec::new();
    let mut cut_subjects = 0;
    for same in rows.chunk_by(|(a, _), (b, _)| a.subject_bit() == b.subject_bit()) {
        kept.extend(same.iter().take(CHARTS_MAX).copied());
        cut_subjects |= same.get(CHARTS_MAX).map_or(0, |(key, _)| key.subject_bit());
    }
    Frame::new(end_unix_ms, interval_ms, cut_subjects, &kept)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::readings::Subject;

    const NOON_MS: u64 = 1_800_000_000_000;

    /// Adds frames in each of which a rule is called ten times. Returns the time at the end.
    fn run(charts: &mut Charts, from_unix_ms: u64, frames: u64) -> u64 {
        for at in 1..=frames {
            let uptime_ms = charts.uptime_ms + FINE_MS;
            let reading = Reading::of_rule("a", [uptime_ms / 1_000, 0, 0]);
            charts.add(from_unix_ms + at * FINE_MS, uptime_ms, [reading].into_iter());
        }
        from_unix_ms + frames * FINE_MS
    }

    fn calls(charts: &Charts, end_unix_ms: u64, seconds: u64) -> u64 {
        let now_unix_ms = end_unix_ms + FINE_MS;
        let slots = charts.slots(Subject::Rule.key("a"), Window { now_unix_ms, seconds }, now_unix_ms);
        slots.values().map(|slot| slot.values.counts[0]).sum()
    }

    #[test]
    fn after_two_days_the_frames_have_an_hour_and_a_day() {
        let mut charts = Charts::default();
        let end = run(&mut charts, NOON_MS, 2 * 8_640);
        assert_eq!([60, 3_600, u64::MAX].map(|seconds| calls(&charts, end, seconds)), [60, 3_600, 86_400]);
        assert_eq!((charts.recent.len(), charts.old.len()), (RECENT_MAX, OLD_MAX));
    }

    #[test]
    fn a_time_in_1970_or_in_the_future_leaves_the_other_frames_alone() {
        for (wrong_unix_ms, expected) in [(0, 1_200), (2 * NOON_MS, 1_260)] {
            let mut charts = Charts::default();
            let before = run(&mut charts, NOON_MS, 60);
            run(&mut charts, wrong_unix_ms, 6);
            let end = run(&mut charts, before + 60_000, 60);
            assert_eq!(calls(&charts, end, 3_600), expected);
        }
    }
}
