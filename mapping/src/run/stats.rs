//! Rule counters since the process started.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    failure::FailureReason,
    output::RuleVerdict,
    shard::{SHARDS, shard},
};

macro_rules! counters {
    ($($field:ident, $text:literal;)*) => {
        /// Counters of one rule for a part of the threads.
        #[derive(Debug, Default)]
        #[repr(align(128))]
        pub(crate) struct Stats {
            $(#[doc = $text] pub(crate) $field: AtomicU64,)*
            failures: [AtomicU64; FailureReason::ALL.len()],
        }

        /// Rule counters since the nodes started.
        #[derive(Debug, Default, Serialize, Deserialize)]
        #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
        pub struct RuleStats {
            $(#[doc = $text] pub $field: u64,)*
            /// Failed calls by reason.
            pub failures: BTreeMap<String, u64>,
        }

        impl Stats {
            fn read(&self) -> RuleStats {
                let counts = self.failures.iter().map(|counter| counter.load(Ordering::Relaxed));
                let reasons = FailureReason::ALL.map(|reason| reason.as_str().to_owned());
                let failures = reasons.into_iter().zip(counts).collect();
                RuleStats { $($field: self.$field.load(Ordering::Relaxed),)* failures }
            }
        }

        impl RuleStats {
            /// Adds the counters of other threads, or of another node.
            pub(crate) fn absorb(&mut self, other: Self) {
                let micros_max = self.micros_max.max(other.micros_max);
                $(self.$field = self.$field.saturating_add(other.$field);)*
                self.micros_max = micros_max;
                for (reason, count) in other.failures {
                    let sum = self.failures.entry(reason).or_default();
                    *sum = sum.saturating_add(count);
                }
            }
        }
    };
}

counters! {
    calls, "Total calls, including failed calls.";
    ok, "Calls that returned `ok`.";
    dropped, "Calls that returned `drop`.";
    retried, "Messages scheduled for retry, by the script or after a failure.";
    dead, "Messages moved to the dead-letter queue.";
    refused, "Publishes rejected.";
    passed, "Messages passed through or acknowledged despite a failed call.";
    outputs, "Output messages produced and accepted.";
    outputs_refused, "Messages whose outputs were rejected by a queue.";
    commits_failed, "Commits that failed. Their messages are processed again.";
    rested, "Messages received while the rule was suspended.";
    operations, "Total script operations.";
    micros, "Total call duration in microseconds.";
    micros_max, "Longest call duration in microseconds.";
}

impl Stats {
    pub(crate) fn add(counter: &AtomicU64, more: u64) {
        counter.fetch_add(more, Ordering::Relaxed);
    }

    /// Records the end of a call.
    pub(crate) fn called(&self, operations: u64, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        Self::add(&self.calls, 1);
        Self::add(&self.operations, operations);
        Self::add(&self.micros, micros);
        self.micros_max.fetch_max(micros, Ordering::Relaxed);
    }

    /// Counts a verdict.
    pub(crate) fn record_verdict(&self, verdict: &RuleVerdict) {
        let counter = match verdict {
            RuleVerdict::Ok => &self.ok,
            RuleVerdict::Drop => &self.dropped,
            RuleVerdict::Retry(_) => &self.retried,
            RuleVerdict::DeadLetter(_) => &self.dead,
            RuleVerdict::Refuse(..) => &self.refused,
        };
        Self::add(counter, 1);
    }

    pub(crate) fn failed(&self, reason: FailureReason) {
        let place = FailureReason::ALL.iter().position(|known| *known == reason);
        if let Some(counter) = place.and_then(|place| self.failures.get(place)) {
            Self::add(counter, 1);
        }
    }
}

/// Counters of one rule, with a shard per thread so that concurrent calls do not contend.
#[derive(Debug, Default)]
pub(crate) struct ShardedStats([Stats; SHARDS]);

impl std::ops::Deref for ShardedStats {
    type Target = Stats;

    /// Returns the counters for this thread.
    fn deref(&self) -> &Stats {
        &self.0[shard()]
    }
}

impl ShardedStats {
    /// Returns the number of all failures.
    pub(crate) fn failures(&self) -> u64 {
        self.0.iter().flat_map(|stats| &stats.failures).map(|counter| counter.load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn view(&self) -> RuleStats {
        let mut all = RuleStats::default();
        self.0.iter().for_each(|shard| all.absorb(shard.read()));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_sum_across_threads() {
        let stats = std::sync::Arc::new(ShardedStats::default());
        let threads = (1..=6).map(|number| {
            let stats = std::sync::Arc::clone(&stats);
            std::thread::spawn(move || {
                stats.called(10, Duration::from_micros(number));
                stats.failed(FailureReason::Size);
            })
        });
        threads.collect::<Vec<_>>().into_iter().for_each(|thread| thread.join().expect("no panic"));
        let view = stats.view();
        assert_eq!((view.calls, view.operations, view.micros), (6, 60, 21));
        assert_eq!((view.micros_max, view.failures["size"]), (6, 6));
        assert_eq!(stats.failures(), 6);
    }
}
