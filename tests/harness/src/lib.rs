//! The workspace's test harness: broker processes, and MQTT clients that share no code with Primer.
//!
//! - [`Broker`] starts the real binary on a free port, captures its output and stops it by PID.
//! - [`cluster`] starts several brokers and connects them.
//! - [`Raw`] sends exact bytes and distinguishes packets, silence and a closed connection.
//! - [`wire`] builds and parses packets of MQTT 3.1, 3.1.1 and 5.0 as plain bytes, which a test can corrupt.
//! - [`Client`] is a well-behaved blocking client on top of [`Raw`] and [`wire`].
//! - [`mqttbytes_client`] uses the mqttbytes crate to generate load and cross-check the packet format.
//! - [`http`] sends requests to a broker's HTTP server.
//! - [`program`] locates the binary, for testing subcommands other than `serve`.
//! - [`race`] repeats a test with a longer timer if the machine was too slow to act before the timer expired.
//! - [`ScratchDir`] is a temporary directory for a test.
//! - [`certificates`] creates certificate authorities, certificates and keys for TLS.
//! - [`peers`] locates the third-party clients that the interop tests run.
//! - [`tutorial`] runs the commands on a documentation page.
//!
//! Failures panic at the calling line in the test, and print the expected and actual values. Every wait is bounded by
//! [`TIMEOUT`], unless the call takes its own timeout.

#![expect(clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

use std::time::Duration;

pub mod broker;
pub mod certificates;
pub mod cli;
pub mod client;
pub mod cluster;
pub mod http;
pub mod mqttbytes_client;
pub mod peers;
pub mod port;
pub mod program;
pub mod raw;
mod ready;
pub mod scram;
pub mod sys;
mod timer;
pub mod tutorial;
mod twin;
pub mod wire;

pub use broker::{Broker, Launch};
pub use client::{Client, Refused};
pub use primer_scratch::ScratchDir;
pub use raw::{Raw, Received};
pub use timer::{Timer, race};
pub use twin::has_twins;
pub use wire::{Packet, Prop, Publish, Version};

/// Time limit for expected events. The limit is generous because CI has two cores and runs tests in parallel.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait before concluding that nothing will arrive. Kept short, because every such check takes the full
/// time.
pub const SILENCE: Duration = Duration::from_millis(200);

/// Repeats a check until it succeeds.
#[track_caller]
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = std::time::Instant::now() + TIMEOUT;
    while !condition() {
        assert!(std::time::Instant::now() < deadline, "timed out waiting until {what} (after {TIMEOUT:?})");
        std::thread::sleep(Duration::from_millis(20));
    }
}
