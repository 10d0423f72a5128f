//! When the records of logs have come to this node, by its steady time (docs/design/logs.md#retention).
//!
//! A late clock dates records too early, and they look old once it is set right. A record therefore stays until it has
//! also been at this node for the maximum age of its log. Some *marks* for each log tell that roughly.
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

/// Moment by which all records before an offset had come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Mark {
    offset: u64,
    at: SteadyTime,
}

/// Marks of all logs, the oldest first.
#[derive(Debug, Default)]
pub struct ArrivalTimes {
    marks: BTreeMap<LogId, Vec<Mark>>,
    /// Steady time at which the marks have to be stored; `None` if the store has them.
    store_at: Option<SteadyTime>,
}

/// Offsets of one log at this node.
#[derive(Debug, Clone, Copy)]
pub struct Ends {
    /// Offset behind the records that the start of this process has found.
    pub restored: u64,
    /// Offset behind all records.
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
            arrivals.marks.entry(log).or_default().push(Mark { offset, at: SteadyTime::from_ms(steady_ms) });
        }
        arrivals
    }

    /// Notes the end of a log. Returns the offset below which records may be removed for their dates. Records from
    /// before the first mark are among them, because nothing else is known of them.
    pub fn old_end(&mut self, now: SteadyTime, log: LogId, ends: Ends, age_ms: u64) -> u64 {
        let marks = self.marks.entry(log).or_insert_with(|| {
            self.store_at = Some(now);
            vec![Mark { offset: ends.restored, at: now }]
        });
        let is_outdated = |last: &Mark| last.offset != ends.present && now >= last.at.plus_ms(age_ms / RETENTION_STEPS);
        if let Some(last) = marks.last().copied().filter(is_outdated) {
            marks.push(Mark { offset: ends.present, at: now });
            // If a crash takes this mark, its records only stay longer. The wait counts from the mark before, so that
            // a box that never runs for long stores marks too.
            self.store_at.get_or_insert(last.at.plus_ms(MOVE_MS));
        }
        let newest_old = marks.iter().rposition(|mark| now >= mark.at.plus_ms(age_ms));
        marks.drain(..newest_old.unwrap_or(0));
        marks.first().map_or(0, |mark| mark.offset)
    }

    /// Returns the marks of the logs that still exist, if it is time to store them. Without them, the next process
    /// trusts the dates.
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
    fn records_are_old_once_they_have_been_here_for_the_maximum_age() {
        let mut arrivals = ArrivalTimes::default();
        // The start has found ten records, and one more comes in each millisecond.
        for now_ms in 0..3 * AGE_MS {
            let ends = Ends { restored: 10, present: 10 + now_ms };
            let old_end = arrivals.old_end(SteadyTime::from_ms(now_ms), 1, ends, AGE_MS);
            let exact_end = 10 + now_ms.saturating_sub(AGE_MS);
            assert!(old_end <= exact_end && exact_end < old_end + AGE_MS / RETENTION_STEPS, "at {now_ms} ms");
        }
        assert_eq!(arrivals.marks[&1].len() as u64, RETENTION_STEPS + 1);
        assert_eq!(ArrivalTimes::from_bytes(&arrivals.to_bytes()).marks, arrivals.marks);
    }
}
