//! The path from draft to commit: waiting for other drafts, and building the rows to write. Performs no file I/O.

pub(crate) mod deferred;
pub(crate) mod delay;
pub(crate) mod draft;
pub(crate) mod latency_probe;
pub(crate) mod moves;
pub(crate) mod pending;
pub(crate) mod prepared;
pub(crate) mod split;
