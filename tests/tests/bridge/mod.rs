//! Bridges between real processes. The scenarios in simulated time are in bridge/src/tests.

mod crashes;
mod fixture;
mod http;
mod operating;
mod outbox;
mod remotes;
mod transports;
