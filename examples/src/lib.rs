//! Example programs that embed Primer. Each program is a file in `src/bin`:
//!
//! - `jobs`: a typed queue and a worker, with retries, a dead letter, and a job that returns a result;
//! - `spooler`: the program built in `docs/tutorials/embedding.md` (keep the two in sync);
//! - `cluster`: three processes that share a queue and a log, and keep working when one of them is killed;
//! - `pubsub`: topics, wildcards, and a queue that records every message;
//! - `chat`: a TCP chat server that shows recent messages to new guests;
//! - `iot`: a gateway that receives readings from devices over MQTT and processes them in-process.
//!
//! Run an example with `cargo run -p primer-examples --bin jobs`. The tests run all of them.
//!
//! The `workers` directory has queue workers that use third-party MQTT clients: Python, JavaScript and Node-RED.

/// Compiles the example in the repository's README.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;
