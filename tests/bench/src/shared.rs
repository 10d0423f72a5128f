//! State shared between a run's coordinator and workers.

use std::{
    net::SocketAddr,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;

use crate::{clock::Clock, stage::seconds};

/// Phase of a stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Phase {
    /// Clients connect and subscribe.
    Connect = 0,
    /// Publishers publish.
    Load = 1,
    /// Publishers have stopped; messages in flight still arrive.
    Drain = 2,
    /// Workers stop.
    End = 3,
}

/// A worker's counters, polled by the coordinator during the run.
#[derive(Debug, Default)]
pub(crate) struct Totals {
    pub(crate) sent: AtomicU64,
    pub(crate) acknowledged: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) received: AtomicU64,
    pub(crate) drained: AtomicU64,
}

/// A worker's publishers that other workers have asked to resume.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    clients: Mutex<Vec<usize>>,
    is_marked: AtomicBool,
    waker: OnceLock<mio::Waker>,
}

impl Mailbox {
    pub(crate) fn open(&self, waker: mio::Waker) {
        let _ = self.waker.set(waker); // a worker opens its mailbox only once
    }

    pub(crate) fn put(&self, client: usize) {
        self.clients.lock().push(client);
        self.is_marked.store(true, Ordering::SeqCst);
    }

    pub(crate) fn take(&self) -> Vec<usize> {
        std::mem::take(&mut *self.clients.lock())
    }

    fn wake(&self) {
        if let Some(Err(error)) = self.waker.get().map(mio::Waker::wake) {
            debug_assert!(false, "failed to wake worker: {error}");
        }
    }
}

/// A group of clients that connect once all earlier waves are ready.
#[derive(Debug, Default)]
struct Wave {
    size: u64,
    ready: AtomicU64,
}

/// State shared between the coordinator and the workers.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) address: SocketAddr,
    pub(crate) clock: Clock,
    /// New connections per second; 0 for no limit.
    connect_rate: f64,
    started_ns: u64,
    phase: AtomicU8,
    measured: [AtomicU64; 2],
    waves: Vec<Wave>,
    connects: AtomicU64,
    last_ready_ns: AtomicU64,
    failed: AtomicU64,
    first_failure: OnceLock<String>,
    totals: Vec<Totals>,
    mailboxes: Vec<Mailbox>,
}

impl Shared {
    pub(crate) fn new(
        address: SocketAddr,
        clock: Clock,
        workers: usize,
        wave_sizes: &[u64],
        connect_rate: f64,
    ) -> Self {
        Self {
            address,
            clock,
            connect_rate,
            started_ns: clock.now_ns(),
            phase: AtomicU8::new(Phase::Connect as u8),
            measured: [AtomicU64::new(u64::MAX), AtomicU64::new(u64::MAX)],
            waves: wave_sizes.iter().map(|size| Wave { size: *size, ready: AtomicU64::new(0) }).collect(),
            connects: AtomicU64::new(0),
            last_ready_ns: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            first_failure: OnceLock::new(),
            totals: (0..workers).map(|_| Totals::default()).collect(),
            mailboxes: (0..workers).map(|_| Mailbox::default()).collect(),
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Acquire) {
            0 => Phase::Connect,
            1 => Phase::Load,
            2 => Phase::Drain,
            _ => Phase::End,
        }
    }

    /// Enters the next phase and wakes all workers.
    pub(crate) fn enter(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Release);
        self.mailboxes.iter().for_each(Mailbox::wake);
    }

    /// Sets the period for which latencies are measured. Must be called before the load begins.
    pub(crate) fn measure(&self, from_ns: u64, to_ns: u64) {
        for (at, ns) in self.measured.iter().zip([from_ns, to_ns]) {
            at.store(ns, Ordering::Release);
        }
    }

    /// Ends the measured period now, unless it has already ended.
    pub(crate) fn end_load(&self, now_ns: u64) {
        self.measured[1].fetch_min(now_ns, Ordering::AcqRel);
    }

    pub(crate) fn measured(&self) -> (u64, u64) {
        let [from_ns, to_ns] = &self.measured;
        (from_ns.load(Ordering::Acquire), to_ns.load(Ordering::Acquire))
    }

    /// Returns true, and counts the connection, if a client in `wave` may connect now.
    pub(crate) fn may_connect(&self, wave: usize, now_ns: u64) -> bool {
        let waits = self.waves.iter().take(wave).any(|wave| wave.ready.load(Ordering::Acquire) < wave.size);
        if waits {
            return false;
        }
        if self.connects_allowed(now_ns) <= self.connects.load(Ordering::Relaxed) {
            return false;
        }
        self.connects.fetch_add(1, Ordering::Relaxed);
        true
    }

    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "being off by one connection is harmless"
    )]
    fn connects_allowed(&self, now_ns: u64) -> u64 {
        if self.connect_rate > 0.0 {
            let passed_ns = now_ns.saturating_sub(self.started_ns);
            ((passed_ns as f64 / 1e9 * self.connect_rate) as u64).saturating_add(1)
        } else {
            u64::MAX
        }
    }

    pub(crate) fn record_client_ready(&self, wave: usize, now_ns: u64) {
        self.last_ready_ns.fetch_max(now_ns, Ordering::AcqRel);
        let Some(wave) = self.waves.get(wave) else { return };
        if wave.ready.fetch_add(1, Ordering::AcqRel) + 1 == wave.size {
            self.mailboxes.iter().for_each(Mailbox::wake); // the next wave may start
        }
    }

    /// Returns the number of clients that have connected and subscribed.
    pub(crate) fn ready(&self) -> u64 {
        self.waves.iter().map(|wave| wave.ready.load(Ordering::Acquire)).sum()
    }

    pub(crate) const fn started_ns(&self) -> u64 {
        self.started_ns
    }

    /// Returns the seconds from the start of the stage until the last client was ready.
    pub(crate) fn connect_seconds(&self) -> f64 {
        seconds(self.started_ns, self.last_ready_ns.load(Ordering::Acquire))
    }

    pub(crate) fn record_client_failure(&self, why: &str) {
        let _ = self.first_failure.set(why.to_owned()); // only the first failure is kept
        self.failed.fetch_add(1, Ordering::AcqRel);
    }

    /// Returns the number of failed clients and the first error.
    pub(crate) fn failed(&self) -> (u64, &str) {
        // Read the count first, so that any counted failure has its error set, even one that is happening concurrently.
        let failed = self.failed.load(Ordering::Acquire);
        (failed, self.first_failure.get().map(String::as_str).unwrap_or_default())
    }

    pub(crate) fn totals(&self, worker: usize) -> &Totals {
        &self.totals[worker]
    }

    /// Returns the sum over all workers.
    pub(crate) fn sum(&self, of: impl Fn(&Totals) -> &AtomicU64) -> u64 {
        self.totals.iter().map(|totals| of(totals).load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn mailbox(&self, worker: usize) -> &Mailbox {
        &self.mailboxes[worker]
    }

    /// Wakes the other workers that have new entries in their mailboxes.
    pub(crate) fn wake_marked(&self, but: usize) {
        for (_, mailbox) in self.mailboxes.iter().enumerate().filter(|(worker, _)| *worker != but) {
            if mailbox.is_marked.load(Ordering::Relaxed) && mailbox.is_marked.swap(false, Ordering::SeqCst) {
                mailbox.wake();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mio::{Events, Poll, Token};

    use super::*;

    fn shared(waves: &[u64], connect_rate: f64) -> Shared {
        Shared::new("127.0.0.1:1".parse().unwrap(), Clock::start(), 2, waves, connect_rate)
    }

    fn is_woken(poll: &mut Poll) -> bool {
        let mut events = Events::with_capacity(4);
        poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
        !events.is_empty()
    }

    #[test]
    fn wave_connects_after_previous_wave_is_ready() {
        let shared = shared(&[2, 1], 0.0);
        assert!(shared.may_connect(0, 0) && !shared.may_connect(1, 0));
        shared.record_client_ready(0, 5);
        assert!(!shared.may_connect(1, 9));
        shared.record_client_ready(0, 7);
        assert!(shared.may_connect(1, 9));
        assert_eq!(shared.ready(), 2);
    }

    #[test]
    fn connections_are_rate_limited() {
        let shared = shared(&[10], 0.5);
        let at = |seconds: u64| shared.started_ns() + seconds * 1_000_000_000;
        assert!(shared.may_connect(0, at(0)));
        assert!(!shared.may_connect(0, at(1)), "the limit is one connection every two seconds");
        assert!(shared.may_connect(0, at(2)));
        assert!(!shared.may_connect(0, at(3)));
    }

    #[test]
    fn worker_is_woken_once_per_mailbox_batch() {
        let shared = shared(&[1], 0.0);
        let mut poll = Poll::new().unwrap();
        shared.mailbox(1).open(mio::Waker::new(poll.registry(), Token(0)).unwrap());
        shared.wake_marked(0);
        assert!(!is_woken(&mut poll), "an empty mailbox must not wake the worker");
        shared.mailbox(1).put(3);
        shared.mailbox(1).put(4);
        shared.wake_marked(0);
        assert!(is_woken(&mut poll));
        assert_eq!(shared.mailbox(1).take(), [3, 4]);
        shared.wake_marked(0);
        assert!(!is_woken(&mut poll));
        shared.enter(Phase::Load);
        assert!(is_woken(&mut poll), "a phase change must wake every worker");
    }

    #[test]
    fn ending_load_early_shortens_measured_period() {
        let shared = shared(&[1], 0.0);
        shared.measure(10, 100);
        shared.end_load(50);
        shared.end_load(70);
        assert_eq!(shared.measured(), (10, 50));
    }

    #[test]
    fn only_first_failure_message_is_kept() {
        let shared = shared(&[1], 0.0);
        shared.record_client_failure("one");
        shared.record_client_failure("two");
        assert_eq!(shared.failed(), (2, "one"));
    }
}
