//! Tests of `primer pub`, `sub` and `rr` as processes, including a comparison with the output of mosquitto's clients.

mod equal;
mod fake;
mod fixture;
mod publish;
mod refused;
mod request;
mod shell;
mod subscribe;
