//! Way of a draft to a commit: the wait for other drafts, and the rows that the commit writes. Accesses no files.

pub(crate) mod deferred;
pub(crate) mod delay;
pub(crate) mod draft;
pub(crate) mod latency_probe;
pub(crate) mod moves;
pub(crate) mod pending;
pub(crate) mod prepared;
pub(crate) mod split;
