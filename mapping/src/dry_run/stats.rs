//! Per-rule statistics for a dry run.

use std::{collections::BTreeMap, time::Duration};

use hdrhistogram::Histogram;
use primer_core::address::queue_topic;
use serde_json::{Map, Value, json};

use crate::{
    executor::CallResult,
    message::Msg,
    output::{EmittedMessage, OutputTarget, RuleVerdict},
};

/// Maximum number of destinations that are counted individually.
const DESTINATIONS_MAX: usize = 1_000;

/// The histogram's upper bound on call duration.
const NANOS_MAX: u64 = 100_000_000_000;

/// Statistics on a rule's calls: their results, outputs and cost.
#[derive(Debug, Clone, Default)]
pub struct DryRunStats {
    /// Number of messages in the run, including those that the rule does not match.
    pub messages: u64,
    /// Number of times the rule was called.
    pub calls: u64,
    /// Number of calls that modified the message.
    pub changed: u64,
    /// Call counts by verdict: `ok`, `drop`, `retry`, `dead_letter`, `refuse`.
    pub verdicts: BTreeMap<&'static str, u64>,
    /// Failed calls by reason: the count, the first failure, and the topic of the message that caused it.
    pub failures: BTreeMap<&'static str, (u64, String, String)>,
    /// Number of messages that the rule produced.
    pub outputs: u64,
    /// Output counts by topic or `$queue/NAME`.
    pub destinations: BTreeMap<String, u64>,
    /// Number of outputs to destinations that were not counted individually.
    pub to_other_destinations: u64,
    operations: u64,
    /// The highest number of operations in a single call.
    pub operations_max: u64,
    nanos: u64,
    nanos_max: u64,
    times: Option<Histogram<u64>>,
}

impl DryRunStats {
    /// Records a call.
    pub(super) fn add(&mut self, given: &Msg, called: &CallResult) {
        let nanos = nanos(called.took);
        self.calls += 1;
        self.operations += called.operations;
        self.operations_max = self.operations_max.max(called.operations);
        self.nanos = self.nanos.saturating_add(nanos);
        self.nanos_max = self.nanos_max.max(nanos);
        if self.times.is_none() {
            self.times = Histogram::new_with_bounds(1, NANOS_MAX, 2).ok();
        }
        if let Some(times) = &mut self.times {
            times.saturating_record(nanos.max(1));
        }
        self.changed += u64::from(is_changed(given, &called.message));
        match &called.result {
            Ok(verdict) => *self.verdicts.entry(name(verdict)).or_default() += 1,
            Err(failure) => {
                let first = || (0, failure.to_string(), given.content().topic.to_string());
                self.failures.entry(failure.reason.as_str()).or_insert_with(first).0 += 1;
            }
        }
        for output in &called.outputs {
            self.outputs += 1;
            let to = destination(output);
            if self.destinations.len() >= DESTINATIONS_MAX && !self.destinations.contains_key(&to) {
                self.to_other_destinations += 1;
            } else {
                *self.destinations.entry(to).or_default() += 1;
            }
        }
    }

    /// Returns the number of failed calls.
    #[must_use]
    pub fn failed(&self) -> u64 {
        self.failures.values().map(|(count, ..)| count).sum()
    }

    /// Returns the mean number of operations per call.
    #[must_use]
    pub fn operations_mean(&self) -> f64 {
        self.mean(self.operations)
    }

    /// Returns the mean, 99th percentile and maximum call duration, in microseconds.
    #[must_use]
    pub fn micros(&self) -> [f64; 3] {
        let p99 = self.times.as_ref().map_or(0, |times| times.value_at_quantile(0.99)).min(self.nanos_max);
        [self.mean(self.nanos) / 1e3, p99 as f64 / 1e3, self.nanos_max as f64 / 1e3]
    }

    fn mean(&self, sum: u64) -> f64 {
        sum as f64 / (self.calls.max(1)) as f64
    }

    /// Returns a rule's statistics as JSON.
    #[must_use]
    pub fn to_json(&self, rule: &crate::Rule) -> Value {
        let failures = self.failures.iter().map(|(reason, (count, first, topic))| {
            let first = format!("{first} (topic {topic})");
            ((*reason).to_owned(), json!({"count": count, "first": first}))
        });
        let [mean, p99, max] = self.micros();
        json!({
            "messages": self.messages,
            "calls": self.calls,
            "changed": self.changed,
            "verdicts": self.verdicts,
            "failures": failures.collect::<Map<String, Value>>(),
            "missing_fields": rule.missing_fields(),
            "outputs": self.outputs,
            "destinations": self.destinations,
            "to_other_destinations": self.to_other_destinations,
            "operations": {"mean": self.operations_mean(), "max": self.operations_max},
            "micros": {"mean": mean, "p99": p99, "max": max},
        })
    }
}

fn nanos(took: Duration) -> u64 {
    u64::try_from(took.as_nanos()).unwrap_or(u64::MAX)
}

/// Returns the topic or queue that an output is sent to.
fn destination(output: &EmittedMessage) -> String {
    match &output.target {
        OutputTarget::Topic => output.message.content().topic.to_string(),
        OutputTarget::Queue(queue) => queue_topic(queue),
    }
}

const fn name(verdict: &RuleVerdict) -> &'static str {
    match verdict {
        RuleVerdict::Ok => "ok",
        RuleVerdict::Drop => "drop",
        RuleVerdict::Retry(_) => "retry",
        RuleVerdict::DeadLetter(_) => "dead_letter",
        RuleVerdict::Refuse(..) => "refuse",
    }
}

/// Returns true if a rule has changed the contents of a message.
fn is_changed(given: &Msg, left: &Msg) -> bool {
    let before = given.content();
    let after = left.content();
    !given.is_same(left)
        && (before.topic != after.topic
            || before.payload != after.payload
            || (before.qos, before.retain, before.ttl, before.priority)
                != (after.qos, after.retain, after.ttl, after.priority)
            || before.properties != after.properties
            || (&before.key, &before.id) != (&after.key, &after.id))
}
