//! Counters of one session, which change under the session's lock.

use std::{
    cell::Cell,
    fmt::Debug,
    sync::{Arc, OnceLock},
    time::Duration,
};

use primer::drops::Reason;
use primer_mqtt::{
    codec::packet::QoS,
    session::{Step, Terms},
};
use tokio::time::Instant;

use super::counters::Counters;

/// Maximum number of marks of a backlog.
const MARKS_MAX: usize = 8;

/// Counters of a session. Only differences have a meaning, so the counters may wrap.
#[derive(Debug, Clone, Default)]
pub(crate) struct Traffic<D = Cell<u32>> {
    pub(crate) bytes: u64,
    pub(crate) received: u64,
    pub(crate) sent: u32,
    pub(crate) dropped: D,
}

impl Traffic {
    pub(crate) const fn snapshot(&self) -> Traffic<u32> {
        Traffic { bytes: self.bytes, received: self.received, sent: self.sent, dropped: self.dropped.get() }
    }

    pub(crate) const fn totals(&self) -> Totals {
        Totals { messages: self.received, bytes: self.bytes }
    }

    pub(crate) const fn add_read(&mut self, bytes: usize, publishes: u64) {
        self.bytes += bytes as u64;
        self.received += publishes;
    }
}

/// Marks that give the age of a backlog: all messages below a position were there at a time. Oldest first.
#[derive(Debug, Default)]
pub(crate) struct Ages(Vec<(u64, u64)>);

impl Ages {
    /// Records the positions of a backlog: that of the oldest message, and that of the next message.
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

/// Last connection of a session at the node. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Visit {
    pub(crate) connected_unix_ms: u64,
    pub(crate) left_unix_ms: u64,
    pub(crate) keep_alive_s: u16,
    pub(crate) level: u8,
    pub(crate) clean_start: bool,
}

impl Visit {
    pub(crate) const fn begin(unix_ms: u64, terms: &Terms) -> Self {
        Self {
            connected_unix_ms: unix_ms,
            left_unix_ms: unix_ms,
            keep_alive_s: terms.keep_alive_s,
            level: terms.version.level(),
            clean_start: terms.clean_start,
        }
    }
}

/// Time until the acknowledgement of a sampled publish, and the reason of a refusal.
pub(crate) type Answer = Arc<OnceLock<(Duration, Option<Reason>)>>;

/// Measurement of the time from the read of a publish to the acknowledgement.
#[derive(Debug)]
pub(crate) struct AckTimer {
    begun: Instant,
    qos: QoS,
    /// Number of acknowledgements ahead.
    ahead: usize,
    refusal: Option<Reason>,
    /// Place for the result, if the publish is a sample.
    answer: Option<Answer>,
}

impl AckTimer {
    /// Begins a measurement at every 64th call of a thread.
    pub(crate) fn sample(steps: &[Step<'_>], ahead: usize) -> Option<Box<Self>> {
        thread_local! { static CALLS: Cell<u8> = const { Cell::new(0) }; }
        if CALLS.replace((CALLS.get() + 1) % 64) != 0 {
            return None;
        }
        Self::of(steps, steps.iter().position(|step| acknowledged(step).is_some())?, ahead, None)
    }

    /// Begins a measurement for the step `at`. `ahead` counts the open acknowledgements before all steps.
    pub(crate) fn of(steps: &[Step<'_>], at: usize, ahead: usize, answer: Option<Answer>) -> Option<Box<Self>> {
        let qos = acknowledged(steps.get(at)?)?;
        let ahead = ahead + steps[..at].iter().filter_map(acknowledged).count();
        Some(Box::new(Self { begun: Instant::now(), qos, ahead, refusal: None, answer }))
    }

    pub(crate) const fn has_sample(&self) -> bool {
        self.answer.is_some()
    }

    /// Notes that the last of the written acknowledgements is a refusal.
    pub(crate) const fn refuse(&mut self, written: usize, reason: Reason) {
        if written == self.ahead + 1 {
            self.refusal = Some(reason);
        }
    }

    /// Counts written acknowledgements. Returns true at the end of the measurement.
    pub(crate) fn advance(&mut self, counters: &Counters, written: usize) -> bool {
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

const fn acknowledged(step: &Step<'_>) -> Option<QoS> {
    match step {
        Step::Publish { incoming, token: Some(_) } => Some(incoming.qos),
        _ => None,
    }
}

/// Totals of a session since its beginning.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// Number of messages that the client has published.
    pub messages: u64,
    /// Bytes in both directions.
    pub bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_marks_give_an_age_that_is_close_and_never_too_high() {
        let mut ages = Ages::default();
        (0..1_000).for_each(|second| ages.mark(second, 0, second + 1));
        assert_eq!((ages.0.len(), ages.age_ms(1_000, 0)), (MARKS_MAX, Some(1_000)));
        assert!((0..1_000).all(|position| (750..=1_000).contains(&(ages.age_ms(1_000, position).unwrap() + position))));
    }
}
