//! The files in a data directory, with one module per kind, and the directory itself.

pub(crate) mod backend;
pub(crate) mod folder;
pub(crate) mod identity;
pub(crate) mod journal;
pub(crate) mod manifest;
pub(crate) mod mirror;
pub(crate) mod queue_index;
pub(crate) mod replacement;
pub(crate) mod reserve;
pub(crate) mod row_index;
pub(crate) mod run;
pub(crate) mod salvage;
pub(crate) mod segment;
pub(crate) mod summary;
pub(crate) mod usage;
