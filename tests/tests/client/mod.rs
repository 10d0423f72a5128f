//! Tests of `primer pub`, `sub` and `rr` as processes, including a comparison with the output of mosquitto's clients.
//!
//! If mosquitto's clients are not installed, the comparisons print a notice and pass, except in CI (see
//! `primer_harness::peers`).

mod equal;
mod fake;
mod fixture;
mod publish;
mod refused;
mod request;
mod shell;
mod subscribe;
