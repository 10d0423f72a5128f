//! State machines of a cluster. Uses no clock, socket, file or random source.
//!
#![doc = include_str!("../README.md")]
//!
//! # Layers
//!
//! Each module imports only those before it.
//!
//! 1. `limits`, `id`, `wall_clock`, `disk_stall`: constants and small types.
//! 2. `copies`: the nodes that hold a session, a queue or a log.
//! 3. `membership`: the nodes that answer.
//! 4. `table`: the rows that every node has, and their gossip.
//! 5. `routes`: the nodes with subscribers for a topic.
//! 6. `link`: connections between nodes, their frames, and the bytes of these.
//! 7. `retained`, `session`, `delivery`: retained messages, replicated sessions, and the answer to a message.
//! 8. `queue`: replicated queues.
//! 9. `log`: replicated logs.
//! 10. `channel`: typed requests of one node to another.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod channel;
mod copies;
pub mod delivery;
pub mod disk_stall;
pub mod id;
pub mod limits;
pub mod link;
pub mod log;
pub mod membership;
pub mod queue;
pub mod retained;
pub mod routes;
pub mod session;
pub mod table;
pub mod wall_clock;
