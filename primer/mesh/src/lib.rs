//! The cluster's state machines. They use no clocks, sockets, files or random sources.
//!
#![doc = include_str!("../README.md")]
//!
//! # Layers
//!
//! Each module imports only from those listed before it.
//!
//! 1. `limits`, `id`, `message_id`, `wall_clock`, `disk_stall`: constants and small types.
//! 2. `copies`: which nodes hold a session, queue or log.
//! 3. `membership`: which nodes are responding.
//! 4. `table`: the rows replicated to every node, and the gossip that spreads them.
//! 5. `routes`: which nodes have subscribers for a topic.
//! 6. `link`: connections between nodes, their frames, and the wire encoding.
//! 7. `retained`, `delivery`: retained messages and replies to messages.
//! 8. `queue`: replicated queues.
//! 9. `log`: replicated logs.
//! 10. `channel`: typed requests between nodes.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod channel;
pub mod copies;
pub mod delivery;
pub mod disk_stall;
pub mod id;
pub mod limits;
pub mod link;
pub mod log;
pub mod membership;
pub mod message_id;
pub mod queue;
pub mod retained;
pub mod routes;
pub mod table;
pub mod wall_clock;
