//! State machines of a cluster. Uses no clock, socket, file or random source.
//!
#![doc = include_str!("../README.md")]
#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod channel;
pub mod delivery;
pub mod endpoint;
pub mod feed;
pub mod forwards;
pub mod frame;
pub mod id;
pub mod last_values;
pub mod limits;
pub mod link_shares;
pub mod log;
pub mod membership;
pub mod mesh;
mod placement;
pub mod plumtree;
pub mod queue;
pub mod replica;
pub mod retained;
pub mod routes;
pub mod run_map;
pub mod stall;
pub mod wall_clock;
pub mod window;
pub mod wire;
