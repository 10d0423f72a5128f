//! Uses the brokers' statistics to determine whether an edited rule works. A rule that loads can still fail on every
//! message.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::site::{DemoSite, FIRST, SECOND};

/// Number of failure-free calls after which a rule is considered working. A call is counted just before its failure is,
/// so a single call proves nothing.
const CALLS_MIN: u64 = 3;

/// Rule counters, keyed by process ID and rule name. They survive a rule edit but not a node restart.
#[derive(Debug, Default)]
pub(crate) struct RuleSnapshot(BTreeMap<(u32, String), RuleCallCounts>);

#[derive(Debug, Default)]
struct RuleCallCounts {
    calls: u64,
    failures: u64,
    last_failure: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RuleHealth {
    /// Too few messages have reached the rules.
    Unknown,
    Working,
    Failing {
        rule: String,
        error: String,
    },
}

impl RuleSnapshot {
    /// Reads the counters from the running nodes. Each node is queried only about itself, so an outage causes no delay.
    pub(crate) async fn take(site: &DemoSite) -> Self {
        let mut snapshot = Self::default();
        for index in [FIRST, SECOND] {
            let broker = &site.brokers[index];
            // A node that does not respond is still starting, and its counters are zero.
            if let Some(pid) = broker.pid()
                && let Ok(json) = site.run(index, &format!("rule stats --json --node {}", broker.name)).await
            {
                snapshot.add(pid, &serde_json::from_str(&json).unwrap_or_default());
            }
        }
        snapshot
    }

    fn add(&mut self, pid: u32, stats: &Value) {
        for (rule, stats) in stats["rules"].as_object().into_iter().flatten() {
            let by_reason = stats["failures"].as_object().into_iter().flatten();
            let counters = RuleCallCounts {
                calls: stats["calls"].as_u64().unwrap_or(0),
                failures: by_reason.filter_map(|(_, count)| count.as_u64()).sum(),
                last_failure: stats["last_failure"].as_str().unwrap_or_default().to_owned(),
            };
            self.0.insert((pid, rule.clone()), counters);
        }
    }

    /// Evaluates the calls made since `baseline` was taken.
    pub(crate) fn health_since(&self, baseline: &Self) -> RuleHealth {
        let zero = RuleCallCounts::default();
        let mut calls = 0;
        for (key, now) in &self.0 {
            let before = baseline.0.get(key).unwrap_or(&zero);
            if now.failures > before.failures && !now.last_failure.is_empty() {
                return RuleHealth::Failing { rule: key.1.clone(), error: now.last_failure.clone() };
            }
            calls += now.calls.saturating_sub(before.calls);
        }
        if calls >= CALLS_MIN { RuleHealth::Working } else { RuleHealth::Unknown }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn snapshot(pid: u32, calls: u64, failures: u64) -> RuleSnapshot {
        let stats = json!({"calls": calls, "failures": {"error": failures}, "last_failure": "heat.rhai:2: oops"});
        let mut snapshot = RuleSnapshot::default();
        snapshot.add(pid, &json!({"rules": {"overheat": stats}}));
        snapshot
    }

    #[test]
    fn health_ignores_calls_before_edit() {
        let baseline = snapshot(1, 100, 10);
        let failing = RuleHealth::Failing { rule: "overheat".to_owned(), error: "heat.rhai:2: oops".to_owned() };
        assert_eq!(snapshot(1, 100, 10).health_since(&baseline), RuleHealth::Unknown);
        assert_eq!(snapshot(1, 105, 10).health_since(&baseline), RuleHealth::Working);
        assert_eq!(snapshot(1, 105, 15).health_since(&baseline), failing);
        assert_eq!(snapshot(2, 1, 1).health_since(&baseline), failing, "a restarted node counts from zero");
    }
}
