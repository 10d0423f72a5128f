//! Figures of the last day, and past alarms, in rings of about 100 KB.

use std::collections::{BTreeMap, VecDeque};

use primer_broker::{Snapshot, inspect::model::Finding};
use serde::Serialize;
use utoipa::ToSchema;

/// Points of 10 seconds in an hour.
const FINE_MAX: usize = 360;
/// Points of 10 seconds in a coarse point.
const STEP: usize = 12;
/// Points of two minutes in a day.
const COARSE_MAX: usize = 720;
/// Maximum number of ended alarms.
const ENDED_MAX: usize = 100;

/// Messages during an interval, and the state at the end.
#[derive(Debug, Clone, Copy, Default, Serialize, ToSchema)]
pub(crate) struct Point {
    /// End in milliseconds since 1970.
    pub(crate) time_stamp: u64,
    pub(crate) interval_ms: u64,
    pub(crate) received: u64,
    pub(crate) sent: u64,
    pub(crate) dropped: u64,
    /// Sessions.
    pub(crate) connections: u64,
    /// Connected clients.
    pub(crate) live_connections: u64,
    pub(crate) subscriptions: u64,
}

#[derive(Debug, Clone)]
pub(crate) struct Raised {
    pub(crate) finding: Finding,
    pub(crate) since_unix_ms: u64,
    pub(crate) until_unix_ms: Option<u64>,
}

/// Calls of a rule per second.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct CallRate {
    calls: u64,
    pub(crate) last: f64,
    pub(crate) max: f64,
    /// Moving average over five minutes.
    pub(crate) average: f64,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    /// Uptime and messages received, sent and dropped, at the last point.
    totals: [u64; 4],
    points: usize,
    fine: VecDeque<Point>,
    coarse: VecDeque<Point>,
    pub(crate) rules: BTreeMap<String, CallRate>,
    pub(crate) alarms: Vec<Raised>,
    pub(crate) ended: VecDeque<Raised>,
}

fn totals(now: &Snapshot) -> [u64; 4] {
    [now.uptime.as_millis() as u64, now.publishes_received, now.publishes_sent, now.dropped()]
}

impl Point {
    fn since(self, earlier: &Self) -> Self {
        Self {
            interval_ms: self.interval_ms + earlier.interval_ms,
            received: self.received + earlier.received,
            sent: self.sent + earlier.sent,
            dropped: self.dropped + earlier.dropped,
            ..self
        }
    }
}

impl History {
    pub(super) fn add(&mut self, now: &Snapshot, calls: impl Iterator<Item = (String, u64)>) {
        let point = self.open(now);
        self.totals = totals(now);
        self.points += 1;
        self.fine.truncate(FINE_MAX - 1);
        self.fine.push_front(point);
        match self.coarse.front_mut().filter(|_| self.points % STEP != 1) {
            Some(open) => *open = point.since(open),
            None => {
                self.coarse.truncate(COARSE_MAX - 1);
                self.coarse.push_front(point);
            }
        }
        let seconds = point.interval_ms.max(1_000) as f64 / 1_000.0;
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
            let known = over.iter().position(|one| one.finding.subject() == finding.subject());
            self.alarms.push(Raised {
                finding,
                since_unix_ms: known.map_or(unix_ms, |at| over.remove(at).since_unix_ms),
                until_unix_ms: None,
            });
        }
        over.into_iter().for_each(|one| self.ended.push_front(Raised { until_unix_ms: Some(unix_ms), ..one }));
        self.ended.truncate(ENDED_MAX);
    }

    /// Returns the points of the last seconds, oldest first.
    pub(crate) fn latest(&self, seconds: u64) -> Vec<Point> {
        let (ring, each) = if seconds <= 3_600 { (&self.fine, 10) } else { (&self.coarse, 120) };
        ring.iter().take(seconds.div_ceil(each).min(COARSE_MAX as u64) as usize).rev().copied().collect()
    }

    /// Returns one point for the last 10 to 20 seconds.
    pub(crate) fn current(&self, now: &Snapshot) -> Point {
        self.fine.iter().take(1).fold(self.open(now), Point::since)
    }

    fn open(&self, now: &Snapshot) -> Point {
        let all = totals(now);
        let [interval_ms, received, sent, dropped] = std::array::from_fn(|at| all[at].saturating_sub(self.totals[at]));
        Point {
            time_stamp: now.unix_ms,
            interval_ms,
            received,
            sent,
            dropped,
            connections: now.sessions,
            live_connections: now.connected,
            subscriptions: now.subscriptions,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bridge_has_an_alarm_of_its_own() {
        let down = |name: &str, seconds: u64| Finding {
            severity: primer_broker::inspect::model::Severity::Warning,
            name: "bridge_down".to_owned(),
            text: format!("the bridge {name} has had no connection for {seconds} s"),
            bridge: Some(name.to_owned()),
            ..Finding::default()
        };
        let mut history = History::default();
        history.set_alarms(1, vec![down("a", 10)]);
        history.set_alarms(2, vec![down("a", 20), down("b", 10)]);
        history.set_alarms(3, vec![down("b", 20)]);
        assert_eq!((history.alarms[0].since_unix_ms, &history.ended[0].finding.text), (2, &down("a", 20).text));
    }

    #[test]
    fn after_two_days_the_rings_have_an_hour_and_a_day() {
        let mut history = History::default();
        let mut now = Snapshot::default();
        for _ in 0..2 * 8_640 {
            now.uptime += std::time::Duration::from_secs(10);
            now.publishes_received += 10;
            history.add(&now, std::iter::empty());
        }
        let received = |seconds| history.latest(seconds).iter().map(|point| point.received).sum::<u64>();
        assert_eq!([60, 3_600, u64::MAX].map(received), [60, 3_600, 86_400]);
        assert!((history.fine.capacity() + history.coarse.capacity()) * size_of::<Point>() < 100_000);
    }
}
