//! The housekeeper's timers, and the signal that wakes it.

pub(crate) mod keep_alive;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;
use primer_core::deadlines::Deadlines;
use tokio::sync::Notify;

use self::keep_alive::{KeepAliveCheck, KeepAliveSchedule};

/// A task for the housekeeper to run at a set time.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Timer {
    /// Publish an offline session's will.
    Will(Arc<str>),
    /// End an offline session.
    SessionEnd(Arc<str>),
    /// Disconnect a client when its grant expires.
    GrantEnd(Arc<str>),
    /// Send a session's log positions to the other nodes.
    Positions(Arc<str>),
    /// Let a connection resume consuming from its queues.
    PauseEnd(Arc<str>),
}

/// The housekeeper's schedule.
pub(crate) struct BrokerTimers {
    deadlines: Mutex<Deadlines<Timer>>,
    /// Checks for clients that have been silent for too long.
    keep_alives: Mutex<KeepAliveSchedule>,
    /// Notified when the first deadline may have changed, or when the housekeeper has other work.
    changed: Notify,
    last_turn_ms: AtomicU64,
}

impl BrokerTimers {
    pub(crate) fn new() -> Self {
        Self {
            deadlines: Mutex::new(Deadlines::new()),
            keep_alives: Mutex::default(),
            changed: Notify::new(),
            last_turn_ms: AtomicU64::new(0),
        }
    }

    /// Sets a timer, or reschedules an existing one.
    pub(crate) fn arm(&self, at_ms: u64, timer: Timer) {
        let mut timers = self.deadlines.lock();
        let was_first = timers.next();
        timers.insert(at_ms, timer);
        let is_first = timers.next();
        drop(timers);
        if was_first != is_first {
            self.wake_housekeeper();
        }
    }

    pub(crate) fn disarm(&self, timer: &Timer) {
        self.deadlines.lock().cancel(timer);
    }

    /// Schedules a check of a connection for when its keep-alive would expire.
    pub(crate) fn watch_keep_alive(&self, now_ms: u64, note: KeepAliveCheck, due_ms: u64) {
        let is_first = self.keep_alives.lock().add(now_ms, due_ms, note);
        if is_first {
            self.wake_housekeeper();
        }
    }

    /// Returns the time of the earliest timer or check.
    pub(crate) fn next_ms(&self) -> Option<u64> {
        let timer = self.deadlines.lock().next();
        let silence = self.keep_alives.lock().next_ms();
        timer.into_iter().chain(silence).min()
    }

    /// Takes the first timer that is due.
    pub(crate) fn pop_due(&self, now_ms: u64) -> Option<Timer> {
        self.deadlines.lock().pop_due(now_ms)
    }

    /// Takes the first keep-alive check that is due.
    pub(crate) fn pop_due_keep_alive(&self, now_ms: u64) -> Option<KeepAliveCheck> {
        self.keep_alives.lock().pop_due(now_ms)
    }

    pub(crate) fn wake_housekeeper(&self) {
        self.changed.notify_one();
    }

    /// Waits for [`wake_housekeeper`](Self::wake_housekeeper).
    pub(crate) async fn woken(&self) {
        self.changed.notified().await;
    }

    /// Records that the housekeeper has run.
    pub(crate) fn record_turn(&self, now_ms: u64) {
        self.last_turn_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Returns the time of the housekeeper's last turn.
    pub(crate) fn last_turn_ms(&self) -> u64 {
        self.last_turn_ms.load(Ordering::Relaxed)
    }
}
