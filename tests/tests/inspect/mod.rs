//! `primer why`, `top` and `trace` with real clients.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

mod fixture;
mod top;
mod trace;
mod why;
