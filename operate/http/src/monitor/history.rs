//! Active and past alarms, and recent rates.

use std::collections::{BTreeMap, VecDeque};

use primer_broker::{SysSnapshot, diagnostics::model::Finding};
use serde::{Deserialize, Serialize};

/// Maximum number of cleared alarms to keep.
const ENDED_MAX: usize = 100;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RaisedAlarm {
    pub(crate) finding: Finding,
    pub(crate) since_unix_ms: u64,
    pub(crate) until_unix_ms: Option<u64>,
    /// True if the alarm was raised or cleared since the last save.
    #[serde(skip)]
    is_unsaved: bool,
}

/// A rule's calls per second.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct CallRate {
    calls: u64,
    pub(crate) last: f64,
    pub(crate) max: f64,
    /// Moving average over five minutes.
    pub(crate) average: f64,
}

#[derive(Debug, Default)]
pub(crate) struct MonitorHistory {
    /// Uptime and counts of received, sent and dropped messages, sampled 10 to 20 seconds ago and again 10 seconds
    /// later.
    older: [u64; 4],
    newer: [u64; 4],
    pub(crate) rules: BTreeMap<String, CallRate>,
    pub(crate) alarms: Vec<RaisedAlarm>,
    pub(crate) ended: VecDeque<RaisedAlarm>,
}

fn totals(now: &SysSnapshot) -> [u64; 4] {
    [now.uptime.as_millis() as u64, now.publishes_received, now.publishes_sent, now.dropped()]
}

impl RaisedAlarm {
    /// Returns true if both alarms have the same subject and overlap in time.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        let is_same = self.finding.subject() == other.finding.subject() && self.finding.client == other.finding.client;
        let end = |alarm: &Self| alarm.until_unix_ms.unwrap_or(u64::MAX);
        is_same && self.since_unix_ms.max(other.since_unix_ms) <= end(self).min(end(other))
    }
}

impl MonitorHistory {
    pub(super) fn add(&mut self, now: &SysSnapshot, calls: impl Iterator<Item = (String, u64)>) {
        self.older = std::mem::replace(&mut self.newer, totals(now));
        let seconds = self.newer[0].saturating_sub(self.older[0]).max(1_000) as f64 / 1_000.0;
        let rate = |(id, calls): (String, u64)| {
            let known = self.rules.get(&id).copied().unwrap_or_default();
            let last = calls.saturating_sub(known.calls) as f64 / seconds;
            (
                id,
                CallRate {
                    calls,
                    last,
                    max: known.max.max(last),
                    average: last + (known.average - last) * (-seconds / 300.0).exp(),
                },
            )
        };
        self.rules = calls.map(rate).collect();
    }

    pub(super) fn set_alarms(&mut self, unix_ms: u64, findings: Vec<Finding>) {
        let mut over = std::mem::take(&mut self.alarms);
        for finding in findings {
            let known = over.iter().position(|alarm| alarm.finding.subject() == finding.subject());
            let (since_unix_ms, is_unsaved) = known
                .map(|at| over.remove(at))
                .map_or((unix_ms, true), |known| (known.since_unix_ms, known.is_unsaved));
            self.alarms.push(RaisedAlarm { finding, since_unix_ms, until_unix_ms: None, is_unsaved });
        }
        for alarm in over {
            self.ended.push_front(RaisedAlarm { until_unix_ms: Some(unix_ms), is_unsaved: true, ..alarm });
        }
        self.ended.truncate(ENDED_MAX);
    }

    /// Restores saved alarms, oldest first. A later copy of an alarm replaces an earlier one.
    pub(super) fn restore(&mut self, alarms: Vec<RaisedAlarm>) {
        for alarm in alarms {
            let is_same = |known: &RaisedAlarm| {
                known.since_unix_ms == alarm.since_unix_ms && known.finding.subject() == alarm.finding.subject()
            };
            self.ended.retain(|known| !is_same(known));
            self.ended.push_front(alarm);
            self.ended.truncate(ENDED_MAX);
        }
    }

    /// Returns the active alarms, and those cleared since the last save.
    pub(super) fn take_unsaved(&mut self, unix_ms: u64) -> Vec<RaisedAlarm> {
        self.take(unix_ms, |alarm| alarm.is_unsaved || alarm.until_unix_ms.is_none())
    }

    pub(super) fn take_all(&mut self, unix_ms: u64) -> Vec<RaisedAlarm> {
        self.take(unix_ms, |_| true)
    }

    pub(super) fn has_changes(&self) -> bool {
        self.alarms.iter().chain(&self.ended).any(|alarm| alarm.is_unsaved)
    }

    /// Returns the messages received, sent and dropped per second, over the last 10 to 20 seconds.
    pub(crate) fn rates(&self, now: &SysSnapshot) -> [u64; 3] {
        let all = totals(now);
        let [interval_ms, received, sent, dropped] = std::array::from_fn(|at| all[at].saturating_sub(self.older[at]));
        [received, sent, dropped].map(|count| (count as f64 * 1e3 / interval_ms.max(1_000) as f64).round() as u64)
    }

    /// Returns alarms to save, oldest first. After a restart, active alarms are treated as cleared at the last save.
    fn take(&mut self, unix_ms: u64, is_wanted: impl Fn(&RaisedAlarm) -> bool) -> Vec<RaisedAlarm> {
        let mut taken = Vec::new();
        for raised in self.ended.iter_mut().rev().chain(&mut self.alarms).filter(|alarm| is_wanted(alarm)) {
            raised.is_unsaved = false;
            taken.push(RaisedAlarm { until_unix_ms: raised.until_unix_ms.or(Some(unix_ms)), ..raised.clone() });
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_are_tracked_per_bridge() {
        let down = |name: &str, seconds: u64| Finding {
            severity: primer_broker::diagnostics::model::Severity::Warning,
            name: "bridge_down".to_owned(),
            text: format!("the bridge {name} has had no connection for {seconds} s"),
            bridge: Some(name.to_owned()),
            ..Finding::default()
        };
        let mut history = MonitorHistory::default();
        history.set_alarms(1, vec![down("a", 10)]);
        history.set_alarms(2, vec![down("a", 20), down("b", 10)]);
        history.set_alarms(3, vec![down("b", 20)]);
        assert_eq!((history.alarms[0].since_unix_ms, &history.ended[0].finding.text), (2, &down("a", 20).text));
    }
}
