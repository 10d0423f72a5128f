//! Tools for a store that is not in use: inspection, check and replacement.
//!
//! Inspection and check do not change any file. A [`View`] keeps the writes of redb and of the recovery in memory.

mod check;
mod reading;
mod replace;

pub use self::{
    check::{Checked, FileCheck, check},
    reading::{FileStats, Reading},
    replace::Building,
};
pub use crate::disk::view::View;
