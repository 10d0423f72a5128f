//! All remaining tests of the real binary. They share one test executable, because cargo runs executables sequentially
//! and only parallelizes the tests within each one.

mod access;
mod bench;
mod bridge;
mod client;
mod cluster;
mod config;
mod defaults;
mod demo;
mod dump;
mod durable;
mod greedy;
mod http;
mod inspect;
mod interop;
mod migration;
mod package;
mod promises;
mod reload;
mod rules;
mod transports;
mod tutorials;
mod v5_connect;
mod workers;
