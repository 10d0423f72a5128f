//! State machines of a cluster. Uses no clock, socket, file or random source.
//!
#![doc = include_str!("../README.md")]
//!
//! # Layers
//!
//! A module imports only modules that come before it in this list.
//!
//! 1. Basics: [`limits`], [`id`], [`run_map`], [`wall_clock`], [`stall`], [`window`], [`last_values`], `placement` and
//!    `redundancy`.
//! 2. [`membership`]: the nodes that answer.
//! 3. The replicated table: [`feed`] and [`plumtree`].
//! 4. [`routes`]: the nodes with subscribers for a topic.
//! 5. Links between nodes: [`forwards`], [`frame`], [`mesh`], [`wire`], [`link_shares`] and [`endpoint`].
//! 6. Sessions and their messages: [`retained`], [`replica`] and [`delivery`].
//! 7. [`queue`]: replicated queues.
//! 8. [`log`]: replicated logs.
//! 9. [`channel`]: typed requests of one node to another.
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
mod redundancy;
pub mod replica;
pub mod retained;
pub mod routes;
pub mod run_map;
pub mod stall;
pub mod wall_clock;
pub mod window;
pub mod wire;
