//! Clock and timer of a run. The clock counts nanoseconds since the Unix epoch and never goes back, so `pub` and
//! `sub` agree on the time on one machine. The timer is finer than the millisecond of `epoll_wait`.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// Monotonic clock, based on the Unix epoch.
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
    };

    use mio::{Interest, Registry, Token, unix::SourceFd};
    use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};

    /// Timer that wakes a poll.
    #[derive(Debug)]
    pub(crate) struct Timer {
        fd: OwnedFd,
        token: Token,
    }

    impl Timer {
        pub(crate) fn new(registry: &Registry, token: Token) -> io::Result<Self> {
            let fd = rustix::time::timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK)?;
            registry.register(&mut SourceFd(&fd.as_raw_fd()), token, Interest::READABLE)?;
            Ok(Self { fd, token })
        }

        pub(crate) const fn token(&self) -> Token {
            self.token
        }

        /// Arms the timer, and replaces an earlier setting.
        pub(crate) fn arm(&self, in_ns: u64) -> io::Result<()> {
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
