//! Primer's state machines: pure state, with no clocks, sockets, files, threads or global random sources. (Hash tables
//! use a random per-process seed to resist crafted collisions, but no result depends on their iteration order.)
//!
//! This crate decides what a node does with queues, topics and acknowledgments. `primer` (the node) executes those
//! decisions.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod address;
pub mod backlog;
pub mod backoff;
pub mod commit;
pub mod deadlines;
pub mod humanize;
pub mod limits;
pub mod message;
pub mod message_bytes;
pub mod pending;
pub mod properties;
pub mod publishers;
pub mod quantity;
pub mod queue;
pub mod rate_limiter;
pub mod recent_map;
pub mod retained_topics;
pub mod row;
pub mod scope;
pub mod shares;
pub mod stable_hash;
pub mod text;
pub mod time;
pub mod topic;
pub mod trie;
