//! Queue and rule metrics with bounded label cardinality.

use std::collections::BTreeMap;

use primer::{
    frontend::system::unix_ms_of,
    info::{Counts, QueueInfo},
    log::LogInfo,
};
use primer_mapping::RuleStats;

use crate::limits::LABELS_MAX;

/// Label for the aggregate of all remaining queues or rules.
const OTHERS: &str = "...";

/// A value, tagged with how it is aggregated.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Measurement {
    Sum(u64),
    Max(u64),
}

/// Rows by label. A name keeps its label for as long as it exists, so that counters never move between series.
#[derive(Debug, Default)]
pub(crate) struct Series<const N: usize>(pub(crate) BTreeMap<String, [u64; N]>);

impl<const N: usize> Series<N> {
    pub(crate) fn next<'n>(&self, rows: impl Iterator<Item = (&'n str, [Measurement; N])>) -> Self {
        let mut next = BTreeMap::new();
        let mut free = if self.0.contains_key(OTHERS) { 0 } else { LABELS_MAX - self.0.len() };
        for (name, row) in rows {
            let name = if name == OTHERS { "...#" } else { name }; // no queue has a `#`

            let label = match free {
                _ if self.0.contains_key(name) => name,
                0 => OTHERS,
                _ => {
                    free -= 1;
                    name
                }
            };
            for (all, value) in next.entry(label).or_insert([0; N]).iter_mut().zip(row) {
                *all = match value {
                    Measurement::Sum(more) => *all + more,
                    Measurement::Max(other) => other.max(*all),
                };
            }
        }
        Self(next.into_iter().map(|(label, row)| (label.to_owned(), row)).collect())
    }
}

/// Returns a queue's metrics in the order of `metrics::primer::QUEUES`.
pub(super) fn queue_row(unix_ms: u64, queue: &QueueInfo) -> [Measurement; 15] {
    let Counts { pushed, delivered, redelivered, acked, dead, refused, expired, trimmed, evicted, lost, .. } =
        queue.counts;
    let (consumers, leased) = queue
        .groups
        .iter()
        .fold((0, 0), |sums, group| (sums.0 + group.stats.consumers as u64, sums.1 + group.stats.leased as u64));
    let mut row = [
        0,
        queue.messages as u64,
        queue.bytes,
        consumers,
        leased,
        pushed,
        delivered,
        redelivered,
        acked,
        dead,
        refused,
        expired,
        trimmed,
        evicted,
        lost,
    ]
    .map(Measurement::Sum);
    row[0] = Measurement::Max(queue.oldest.map_or(0, |at| unix_ms.saturating_sub(unix_ms_of(at)) * 1_000));
    row
}

/// Returns a rule's metrics in the order of `metrics::primer::RULES`.
pub(super) fn rule_row(stats: &RuleStats) -> [Measurement; 9] {
    let RuleStats { ok, dropped, retried, dead, refused, passed, outputs, micros, operations, .. } = *stats;
    [ok, dropped, retried, dead, refused, passed, outputs, micros, operations].map(Measurement::Sum)
}

/// Returns a log's metrics in the order of `metrics::primer::LOGS`.
pub(super) fn log_row(log: &LogInfo) -> [Measurement; 8] {
    let if_current = |value| if log.is_current { value } else { 0 };
    [
        Measurement::Sum(if_current(log.messages)),
        Measurement::Sum(log.bytes),
        Measurement::Max(if_current(log.next_offset)),
        Measurement::Max(if_current(log.groups.iter().map(|group| group.lag).max().unwrap_or(0))),
        Measurement::Max(log.replicas.iter().filter(|replica| replica.is_up).count() as u64),
        Measurement::Sum(log.replicas.iter().filter_map(|replica| replica.missing).sum()),
        Measurement::Sum(log.outbox_bytes),
        Measurement::Max(log.is_blocked.into()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_named_like_overflow_label_uses_one_label() {
        let row = |name| (name, [Measurement::Sum(1)]);
        assert!(
            Series::default()
                .next([row("...")].into_iter())
                .next([row("..."), row("a")].into_iter())
                .0
                .contains_key("a")
        );
    }

    #[test]
    fn labels_are_stable_as_names_change() {
        let names: Vec<String> = (0..300).map(|number| format!("{number:03}")).collect();
        let rows = |from: usize| names[from..].iter().map(|name| (&**name, [Measurement::Sum(1), Measurement::Max(7)]));
        let series = Series::default().next(rows(150)).next(rows(0));
        assert_eq!((series.0.len(), series.0["150"], series.0[OTHERS]), (101, [1, 7], [200, 7]));
        assert_eq!(series.next(rows(200)).next(rows(200)).0[OTHERS], [50, 7]);
    }
}
