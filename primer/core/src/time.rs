//! Times that look like milliseconds since 1970, and are not the time of day (docs/design/cluster.md#clock-types).
//!
//! Each kind has a type of its own, so that the compiler refuses one in the place of another. The clock of the node
//! makes the values. They become numbers where bytes are encoded, and where two kinds are compared on purpose.

/// Moment in the time of stored deadlines (docs/design/storage.md#steady-time).
///
/// Steady time begins at the wall clock when a store is new, and advances with the monotonic clock, also across
/// restarts. It has no meaning outside of its store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SteadyTime(u64);

impl SteadyTime {
    /// The earliest time.
    pub const ZERO: Self = Self(0);
    /// The latest time.
    pub const MAX: Self = Self(u64::MAX);

    /// Creates a time from its encoded number.
    #[must_use]
    pub const fn from_ms(steady_ms: u64) -> Self {
        Self(steady_ms)
    }

    /// Decodes eight bytes (little-endian).
    #[must_use]
    pub const fn from_le_bytes(bytes: [u8; 8]) -> Self {
        Self(u64::from_le_bytes(bytes))
    }

    /// Returns the number that encodes the time.
    #[must_use]
    pub const fn as_ms(self) -> u64 {
        self.0
    }

    /// Encodes the time in eight bytes (little-endian).
    #[must_use]
    pub const fn to_le_bytes(self) -> [u8; 8] {
        self.0.to_le_bytes()
    }

    /// Returns the time `span_ms` later, [`MAX`](Self::MAX) at most.
    #[must_use]
    pub const fn plus_ms(self, span_ms: u64) -> Self {
        Self(self.0.saturating_add(span_ms))
    }

    /// Returns the time `span_ms` earlier, [`ZERO`](Self::ZERO) at least.
    #[must_use]
    pub const fn minus_ms(self, span_ms: u64) -> Self {
        Self(self.0.saturating_sub(span_ms))
    }

    /// Returns the milliseconds from `earlier` to this time; 0 if `earlier` is later.
    #[must_use]
    pub const fn ms_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Moment in the time that orders the writes of all nodes (docs/design/cluster.md#time).
///
/// Cluster time advances with the monotonic clock, and moves forward to the cluster time of another node. It is near
/// the time since 1970 unless a wall clock was once wrong. The default is [`ZERO`](Self::ZERO).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterTime(u64);

impl ClusterTime {
    /// The earliest time.
    pub const ZERO: Self = Self(0);
    /// The latest time.
    pub const MAX: Self = Self(u64::MAX);

    /// Creates a time from its encoded number.
    #[must_use]
    pub const fn from_ms(cluster_ms: u64) -> Self {
        Self(cluster_ms)
    }

    /// Decodes eight bytes (little-endian).
    #[must_use]
    pub const fn from_le_bytes(bytes: [u8; 8]) -> Self {
        Self(u64::from_le_bytes(bytes))
    }

    /// Returns the number that encodes the time.
    #[must_use]
    pub const fn as_ms(self) -> u64 {
        self.0
    }

    /// Encodes the time in eight bytes (little-endian).
    #[must_use]
    pub const fn to_le_bytes(self) -> [u8; 8] {
        self.0.to_le_bytes()
    }

    /// Returns the time `span_ms` later, [`MAX`](Self::MAX) at most.
    #[must_use]
    pub const fn plus_ms(self, span_ms: u64) -> Self {
        Self(self.0.saturating_add(span_ms))
    }

    /// Returns the time `span_ms` earlier, [`ZERO`](Self::ZERO) at least.
    #[must_use]
    pub const fn minus_ms(self, span_ms: u64) -> Self {
        Self(self.0.saturating_sub(span_ms))
    }

    /// Returns the milliseconds from `earlier` to this time; 0 if `earlier` is later.
    #[must_use]
    pub const fn ms_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}
