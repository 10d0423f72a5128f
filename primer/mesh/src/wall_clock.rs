//! Comparison of nodes' wall clocks, which may be wrong.

use crate::limits::CLOCKS_APART_MS;

/// A wall-clock reading that stays valid as time passes, stored as an offset from the local node's own time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WallClock {
    offset_ms: i128,
}

impl WallClock {
    pub(crate) fn new(now_ms: u64, wall_ms: u64) -> Self {
        Self { offset_ms: i128::from(wall_ms) - i128::from(now_ms) }
    }

    pub(crate) fn at(self, now_ms: u64) -> u64 {
        (self.offset_ms + i128::from(now_ms)).clamp(0, u64::MAX.into()) as u64
    }

    /// Returns whether this clock is far ahead of or far behind another, or `None` if they are close.
    pub(crate) fn skew(self, other: Self) -> Option<Skew> {
        let has_diverged = self.offset_ms.abs_diff(other.offset_ms) >= u128::from(CLOCKS_APART_MS);
        has_diverged.then_some(if self.offset_ms > other.offset_ms { Skew::Ahead } else { Skew::Behind })
    }
}

/// The direction in which a wall clock differs from the local one by [`CLOCKS_APART_MS`] or more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Skew {
    /// The clock shows a later time.
    Ahead,
    /// The clock shows an earlier time.
    Behind,
}

impl Skew {
    /// Returns `ahead` or `behind`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ahead => "ahead",
            Self::Behind => "behind",
        }
    }
}

/// A cluster's wall-clock time, in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WallTime {
    /// A majority of members have this time, or had it when they last agreed.
    Agreed(u64),
    /// No majority has agreed since the node started. The time is a guess, and must not be used to delete anything.
    InDoubt(u64),
}

impl WallTime {
    /// Returns the time, whether or not it is agreed.
    #[must_use]
    pub const fn unix_ms(self) -> u64 {
        let (Self::Agreed(unix_ms) | Self::InDoubt(unix_ms)) = self;
        unix_ms
    }

    /// Returns the time if the members agree on it.
    #[must_use]
    pub const fn agreed(self) -> Option<u64> {
        match self {
            Self::Agreed(unix_ms) => Some(unix_ms),
            Self::InDoubt(_) => None,
        }
    }

    /// Returns true if the members agree that `span_ms` has passed since the wall-clock time `since_unix_ms`.
    #[must_use]
    pub const fn has_passed(self, since_unix_ms: u64, span_ms: u64) -> bool {
        matches!(self, Self::Agreed(unix_ms) if unix_ms.saturating_sub(since_unix_ms) >= span_ms)
    }
}
