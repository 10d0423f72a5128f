//! Reloading a running broker changes its listeners and limits.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

mod command;
mod fixture;
mod limits;
mod listeners;
