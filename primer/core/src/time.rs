//! Timestamps that look like Unix milliseconds but are not wall-clock time (docs/design/cluster.md#clock-types).
//!
//! Each kind has its own type, so that the compiler prevents mixing them up. Values come from the node's clock, and are
//! converted to numbers only for encoding, or where two kinds are deliberately compared.

/// An instant on the clock used for stored deadlines (docs/design/storage.md#steady-time).
///
/// Steady time starts at the wall-clock time when a store is created, and advances with the monotonic clock, including
/// across restarts. It is meaningless outside its store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SteadyTime(u64);

impl SteadyTime {
    /// The earliest representable time.
    pub const ZERO: Self = Self(0);
    /// The latest representable time.
    pub const MAX: Self = Self(u64::MAX);

    /// Creates a time from its raw millisecond value.
    #[must_use]
    pub const fn from_ms(steady_ms: u64) -> Self {
        Self(steady_ms)
    }

    /// Decodes eight bytes (little-endian).
    #[must_use]
    pub const fn from_le_bytes(bytes: [u8; 8]) -> Self {
        Self(u64::from_le_bytes(bytes))
    }

    /// Returns the raw millisecond value.
    #[must_use]
    pub const fn as_ms(self) -> u64 {
        self.0
    }

    /// Encodes the time as eight bytes (little-endian).
    #[must_use]
    pub const fn to_le_bytes(self) -> [u8; 8] {
        self.0.to_le_bytes()
    }

    /// Returns the time `span_ms` later, saturating at [`MAX`](Self::MAX).
    #[must_use]
    pub const fn plus_ms(self, span_ms: u64) -> Self {
        Self(self.0.saturating_add(span_ms))
    }

    /// Returns the time `span_ms` earlier, saturating at [`ZERO`](Self::ZERO).
    #[must_use]
    pub const fn minus_ms(self, span_ms: u64) -> Self {
        Self(self.0.saturating_sub(span_ms))
    }

    /// Returns the milliseconds elapsed since `earlier`, or 0 if `earlier` is later.
    #[must_use]
    pub const fn ms_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// An instant on the clock that orders writes across all nodes (docs/design/cluster.md#time).
///
/// Cluster time advances with the monotonic clock, and jumps forward to match another node's cluster time. It stays
/// close to Unix time unless a wall clock was wrong at some point. The default is [`ZERO`](Self::ZERO).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterTime(u64);

impl ClusterTime {
    /// The earliest representable time.
    pub const ZERO: Self = Self(0);
    /// The latest representable time.
    pub const MAX: Self = Self(u64::MAX);

    /// Creates a time from its raw millisecond value.
    #[must_use]
    pub const fn from_ms(cluster_ms: u64) -> Self {
        Self(cluster_ms)
    }

    /// Decodes eight bytes (little-endian).
    #[must_use]
    pub const fn from_le_bytes(bytes: [u8; 8]) -> Self {
        Self(u64::from_le_bytes(bytes))
    }

    /// Returns the raw millisecond value.
    #[must_use]
    pub const fn as_ms(self) -> u64 {
        self.0
    }

    /// Encodes the time as eight bytes (little-endian).
    #[must_use]
    pub const fn to_le_bytes(self) -> [u8; 8] {
        self.0.to_le_bytes()
    }

    /// Returns the time `span_ms` later, saturating at [`MAX`](Self::MAX).
    #[must_use]
    pub const fn plus_ms(self, span_ms: u64) -> Self {
        Self(self.0.saturating_add(span_ms))
    }

    /// Returns the time `span_ms` earlier, saturating at [`ZERO`](Self::ZERO).
    #[must_use]
    pub const fn minus_ms(self, span_ms: u64) -> Self {
        Self(self.0.saturating_sub(span_ms))
    }

    /// Returns the milliseconds elapsed since `earlier`, or 0 if `earlier` is later.
    #[must_use]
    pub const fn ms_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}
