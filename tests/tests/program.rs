//! All other tests of the real program. They are one test program, because cargo runs programs one after another, and
//! only the tests of one program side by side.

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
