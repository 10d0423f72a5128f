//! Tracks when log records arrived at this node, in the node's steady time (docs/design/logs.md#retention).
//!
//! A clock that is behind gives records timestamps that are too early, so they look old once the clock is corrected. A
//! record is therefore kept until it has also been on this node for its log's maximum age. A few *marks* per log
//! approximate the arrival times.
//!
//! ```text
//! for each mark: u64 log, u64 offset, u64 steady time
//! ```

use std::collections::BTreeMap;

use primer_core::time::SteadyTime;

use super::{
    limits::{MOVE_MS, RETENTION_STEPS},
    wire::LogId,
};

/// A time by which all records before `offset` had arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ArrivalMark {
    offset: u64,
    at: SteadyTime,
}

/// The marks of every log, oldest first.
#[derive(Debug, Default)]
pub struct ArrivalTimes {
    marks: BTreeMap<LogId, Vec<ArrivalMark>>,
    /// The steady time at which the marks must be persisted, or `None` if the store is up to date.
    store_at: Option<SteadyTime>,
}

/// A log's end offsets on this node.
#[derive(Debug, Clone, Copy)]
pub struct LogEndOffsets {
    /// The end offset of the records found at startup.
    pub restored: u64,
    /// The current end offset.
    pub present: u64,
}

impl ArrivalTimes {
    /// Reads the stored marks.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let mut arrivals = Self::default();
        let (numbers, _) = bytes.as_chunks();
        for entry in numbers.as_chunks::<3>().0 {
            let [log, offset, steady_ms] = entry.map(u64::from_le_bytes);
            arrivals.marks.entry(log).or_default().push(ArrivalMark { offset, at: SteadyTime::from_ms(steady_ms) });
        }
        arrivals
    }

    /// Records a log's end offset. Returns the offset below which records may be removed based on their timestamps.
    /// This includes records from before the first mark, since nothing else is known about them.
    pub fn old_end(&mut self, now: SteadyTime, log: LogId, ends: LogEndOffsets, age_ms: u64) -> u64 {
        let marks = self.marks.entry(log).or_insert_with(|| {
            self.store_at = Some(now);
            vec![ArrivalMark { offset: ends.restored, at: now }]
        });
        let is_outdated =
            |last: &ArrivalMark| last.offset != ends.present && now >= last.at.plus_ms(age_ms / RETENTION_STEPS);
        if let Some(last) = marks.last().copied().filter(is_outdated) {
            marks.push(ArrivalMark { offset: ends.present, at: now });
            // If this mark is lost in a crash, its records are merely kept longer. The delay is measured from the
            // previous mark, so that a node that never runs for long still persists marks.
            self.store_at.get_or_insert(last.at.plus_ms(MOVE_MS));
        }
        let newest_old = marks.iter().rposition(|mark| now >= mark.at.plus_ms(age_ms));
        marks.drain(..newest_old.unwrap_or(0));
        marks.first().map_or(0, |mark| mark.offset)
    }

    /// Returns the encoded marks of the logs that still exist, if they are due to be persisted. Without marks, the next
    /// process trusts the records' timestamps.
    pub fn take_unstored(&mut self, now: SteadyTime, exists: impl Fn(LogId) -> bool) -> Option<Vec<u8>> {
        self.store_at.take_if(|at| *at <= now)?;
        self.marks.retain(|log, _| exists(*log));
        Some(self.to_bytes())
    }

    fn to_bytes(&self) -> Vec<u8> {
        let all = self.marks.iter().flat_map(|(log, marks)| marks.iter().map(move |mark| (*log, mark)));
        all.flat_map(|(log, mark)| [log, mark.offset, mark.at.as_ms()]).flat_map(u64::to_le_bytes).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AGE_MS: u64 = 1_600;

    #[test]
    fn records_become_expirable_max_age_after_arrival() {
        let mut arrivals = ArrivalTimes::default();
        // Ten records exist at startup, and another arrives every millisecond.
        for now_ms in 0..3 * AGE_MS {
            let ends = LogEndOffsets { restored: 10, present: 10 + now_ms };
            let old_end = arrivals.old_end(SteadyTime::from_ms(now_ms), 1, ends, AGE_MS);
            let exact_end = 10 + now_ms.saturating_sub(AGE_MS);
            assert!(old_end <= exact_end && exact_end < old_end + AGE_MS / RETENTION_STEPS, "at {now_ms} ms");
        }
        assert_eq!(arrivals.marks[&1].len() as u64, RETENTION_STEPS + 1);
        assert_eq!(ArrivalTimes::from_bytes(&arrivals.to_bytes()).marks, arrivals.marks);
    }
}
