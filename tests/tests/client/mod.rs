//! Tests `primer pub`, `sub` and `rr` as processes, and the behavior that all commands share.

mod contexts;
mod fake;
mod fixture;
mod publish;
mod refused;
mod request;
mod shell;
mod subscribe;
