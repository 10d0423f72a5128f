//! Compressed sets and maps of 64-bit numbers, such as message positions.
//!
//! Consecutive numbers are stored as a range, and a range with many holes as a bitmap. Roaring bitmaps combine the same
//! two forms (Lemire et al., Consistently faster and smaller compressed bitmaps with Roaring, 2016). The `roaring`
//! crate is not used because it allocates for every 65,536 numbers of a range, and a peer can send a range of any
//! length.

mod bitmap;
mod range_set;
mod run_map;

pub use self::{
    bitmap::Bitmap,
    range_set::RangeSet,
    run_map::{KeyRun, RunLane, RunMap},
};

/// A number within a scope, such as a message's sequence number for its writer. Values must be ordered by scope first,
/// then by number.
pub trait Numbered: Copy + Ord {
    /// Returns the number without its scope.
    fn number(self) -> u64;

    /// Returns a value in the same scope with a different number.
    #[must_use]
    fn with(self, number: u64) -> Self;

    /// Returns true if both values are in the same scope.
    fn shares_scope(self, other: Self) -> bool {
        self.with(0) == other.with(0)
    }
}

impl Numbered for u64 {
    fn number(self) -> u64 {
        self
    }

    fn with(self, number: u64) -> Self {
        number
    }
}

/// A scope and a number.
impl Numbered for (u64, u64) {
    fn number(self) -> u64 {
        self.1
    }

    fn with(self, number: u64) -> Self {
        (self.0, number)
    }
}
