//! Clock and timer for a run. The clock counts nanoseconds since the Unix epoch and is monotonic, so `pub` and `sub`
//! agree on the time when run on the same machine. The timer has finer resolution than the 1 ms of `epoll_wait`.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// Monotonic clock anchored to the Unix epoch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    start: Instant,
    epoch_ns: u64,
}

impl Clock {
    pub(crate) fn start() -> Self {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { start: Instant::now(), epoch_ns: u64::try_from(since_epoch.as_nanos()).unwrap_or(0) }
    }

    pub(crate) fn now_ns(&self) -> u64 {
        self.epoch_ns + u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}

#[cfg(target_os = "linux")]
pub(crate) mod timer {
    //! Timer for mio, based on `timerfd`.

    use std::{
        io,
        os::fd::{AsRawFd, OwnedFd},
        time::Duration,
    };

    use mio::{Interest, Registry, Token, unix::SourceFd};
    use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};

    /// Timer that wakes a poll.
    #[derive(Debug)]
    pub(crate) struct Timer {
        fd: OwnedFd,
    }

    impl Timer {
        pub(crate) fn new(registry: &Registry, token: Token) -> io::Result<Self> {
            let fd = rustix::time::timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK)?;
            registry.register(&mut SourceFd(&fd.as_raw_fd()), token, Interest::READABLE)?;
            Ok(Self { fd })
        }

        /// Returns the timeout for the next poll, at most `max`.
        pub(crate) const fn poll_timeout(&mut self, max: Duration) -> Duration {
            max
        }

        /// Arms the timer, replacing any earlier deadline.
        pub(crate) fn arm(&mut self, in_ns: u64) -> io::Result<()> {
            let value = Timespec {
                tv_sec: i64::try_from(in_ns / 1_000_000_000).unwrap_or(i64::MAX),
                tv_nsec: i64::try_from((in_ns % 1_000_000_000).max(1)).unwrap_or(1),
            };
            let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value: value };
            rustix::time::timerfd_settime(&self.fd, TimerfdTimerFlags::empty(), &once)?;
            Ok(())
        }
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) mod timer {
    //! Timer for mio that works by shortening the poll timeout, which `kevent` accepts in nanoseconds.

    use std::{
        io,
        time::{Duration, Instant},
    };

    use mio::{Registry, Token};

    /// Timer that wakes a poll.
    #[derive(Debug)]
    pub(crate) struct Timer {
        deadline: Option<Instant>,
    }

    impl Timer {
        pub(crate) const fn new(_: &Registry, _: Token) -> io::Result<Self> {
            Ok(Self { deadline: None })
        }

        /// Returns the timeout for the next poll, at most `max`.
        pub(crate) fn poll_timeout(&mut self, max: Duration) -> Duration {
            let now = Instant::now();
            let timeout = self.deadline.map_or(max, |deadline| deadline.saturating_duration_since(now).min(max));
            self.deadline.take_if(|deadline| *deadline <= now);
            timeout
        }

        /// Arms the timer, replacing any earlier deadline.
        pub(crate) fn arm(&mut self, in_ns: u64) -> io::Result<()> {
            self.deadline = Instant::now().checked_add(Duration::from_nanos(in_ns));
            Ok(())
        }
    }
}
