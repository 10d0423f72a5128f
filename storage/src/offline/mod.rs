//! Tools for inspecting, checking and replacing a store that is not in use.
//!
//! Inspecting and checking don't modify any files. A [`DiskView`] keeps writes by redb, by a migration and by
//! recovery in memory.

mod check;
mod reading;
mod replace;

pub use self::{
    check::{CheckReport, FileCheck, check},
    reading::{FileStats, OfflineStore},
    replace::StagedStore,
};
pub use crate::disk::view::DiskView;
