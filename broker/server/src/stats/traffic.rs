//! Per-session counters, updated under the session's lock.

use std::{
    cell::Cell,
    fmt::Debug,
    sync::{Arc, OnceLock},
    time::Duration,
};

use primer::drops::Reason;
use primer_mqtt::{
    codec::packet::QoS,
    session::{ConnectionTerms, SessionStep},
};
use tokio::time::Instant;

use super::counters::BrokerCounters;

/// Maximum number of age marks per backlog.
const MARKS_MAX: usize = 8;

/// A session's traffic counters. Only differences are meaningful, so they may wrap.
#[derive(Debug, Clone, Default)]
pub(crate) struct Traffic {
    pub(crate) bytes: u64,
    pub(crate) received: u64,
    pub(crate) sent: u32,
    pub(crate) dropped: Cell<u32>,
}

impl Traffic {
    pub(crate) const fn totals(&self) -> TrafficTotals {
        TrafficTotals { messages: self.received, bytes: self.bytes }
    }

    pub(crate) const fn add_read(&mut self, bytes: usize, publishes: u64) {
        self.bytes += bytes as u64;
        self.received += publishes;
    }
}

/// Marks for estimating a backlog's age, oldest first. Each records that all messages below a position were present at
/// a given time.
#[derive(Debug, Default)]
pub(crate) struct AgeMarks(Vec<(u64, u64)>);

impl AgeMarks {
    /// Records the positions of a backlog's oldest message and its next message.
    pub(crate) fn mark(&mut self, now_ms: u64, floor: u64, next: u64) {
        self.0.retain(|(below, _)| *below > floor);
        if self.0.last().is_none_or(|(below, _)| *below < next) {
            self.0.push((next, now_ms));
        }
        if self.0.len() > MARKS_MAX {
            let closest = (1..MARKS_MAX).min_by_key(|at| self.0[at + 1].1 - self.0[at - 1].1);
            self.0.remove(closest.unwrap_or(1));
        }
    }

    /// Returns a lower bound for the age of the message at a position, in milliseconds.
    pub(crate) fn age_ms(&self, now_ms: u64, position: u64) -> Option<u64> {
        self.0.iter().find(|(below, _)| position < *below).map(|(_, at_ms)| now_ms.saturating_sub(*at_ms))
    }
}

/// A session's last connection to this node. Times are in Unix milliseconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LastConnection {
    pub(crate) connected_unix_ms: u64,
    pub(crate) left_unix_ms: u64,
    pub(crate) keep_alive_s: u16,
    pub(crate) level: u8,
    pub(crate) clean_start: bool,
}

impl LastConnection {
    pub(crate) const fn begin(unix_ms: u64, terms: &ConnectionTerms) -> Self {
        Self {
            connected_unix_ms: unix_ms,
            left_unix_ms: unix_ms,
            keep_alive_s: terms.keep_alive_s,
            level: terms.version.level(),
            clean_start: terms.clean_start,
        }
    }
}

/// A sampled publish's acknowledgement latency, and the reason if it was rejected.
pub(crate) type AckSample = Arc<OnceLock<(Duration, Option<Reason>)>>;

/// Measures the time from reading a publish to acknowledging it.
#[derive(Debug)]
pub(crate) struct AckTimer {
    begun: Instant,
    qos: QoS,
    /// Number of acknowledgements ahead of this one.
    ahead: usize,
    refusal: Option<Reason>,
    /// Where to store the result, if the publish was sampled.
    answer: Option<AckSample>,
}

impl AckTimer {
    /// Starts a measurement on every 64th call per thread.
    pub(crate) fn sample(steps: &[SessionStep<'_>], ahead: usize) -> Option<Box<Self>> {
        thread_local! { static CALLS: Cell<u8> = const { Cell::new(0) }; }
        if CALLS.replace((CALLS.get() + 1) % 64) != 0 {
            return None;
        }
        Self::of(steps, steps.iter().position(|step| acknowledged(step).is_some())?, ahead, None)
    }

    /// Starts a measurement for the step at index `at`. `ahead` is the number of acknowledgements already pending
    /// before these steps.
    pub(crate) fn of(
        steps: &[SessionStep<'_>],
        at: usize,
        ahead: usize,
        answer: Option<AckSample>,
    ) -> Option<Box<Self>> {
        let qos = acknowledged(steps.get(at)?)?;
        let ahead = ahead + steps[..at].iter().filter_map(acknowledged).count();
        Some(Box::new(Self { begun: Instant::now(), qos, ahead, refusal: None, answer }))
    }

    pub(crate) const fn has_sample(&self) -> bool {
        self.answer.is_some()
    }

    /// Records that the last acknowledgement written was a rejection.
    pub(crate) const fn refuse(&mut self, written: usize, reason: Reason) {
        if written == self.ahead + 1 {
            self.refusal = Some(reason);
        }
    }

    /// Counts written acknowledgements. Returns true when the measurement is complete.
    pub(crate) fn advance(&mut self, counters: &BrokerCounters, written: usize) -> bool {
        if written <= self.ahead {
            self.ahead -= written;
            return false;
        }
        counters.ack_times.lock()[usize::from(self.qos == QoS::ExactlyOnce)].add(self.begun.elapsed());
        if let Some(answer) = &self.answer {
            answer.get_or_init(|| (self.begun.elapsed(), self.refusal));
        }
        true
    }
}

const fn acknowledged(step: &SessionStep<'_>) -> Option<QoS> {
    match step {
        SessionStep::Publish { incoming, token: Some(_) } => Some(incoming.qos),
        _ => None,
    }
}

/// A session's cumulative traffic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TrafficTotals {
    /// Number of messages that the client has published.
    pub messages: u64,
    /// Bytes sent and received.
    pub bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_estimate_is_close_lower_bound() {
        let mut ages = AgeMarks::default();
        (0..1_000).for_each(|second| ages.mark(second, 0, second + 1));
        assert_eq!((ages.0.len(), ages.age_ms(1_000, 0)), (MARKS_MAX, Some(1_000)));
        assert!((0..1_000).all(|position| (750..=1_000).contains(&(ages.age_ms(1_000, position).unwrap() + position))));
    }
}
