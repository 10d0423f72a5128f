//! The publish path: permissions, mapping rules, routing, commit and acknowledgement.
//!
//! A publish moves in one direction, and each step calls the next:
//!
//! ```text
//! pipeline → from_bridge → admission → ingress → destinations → to_retained, to_subscribers, to_queue, ...
//!
//! to_subscribers → share_groups → fanout → session_delivery → copies → holder → session_queue
//! ```
//!
//! Steps that don't apply are skipped. For example, only replicated sessions use `copies` and `holder`. Every
//! destination reports its result to `ack_collector`. Once the batch is committed, the connection calls `ack_writer`.
//!
//! No step calls back into a previous one. A rule's output continues from `ingress` to `destinations`, like the message
//! that caused it. A message that is published later, such as a delayed message or a will, starts at `pipeline`.
//!
//! # Layers
//!
//! Each module imports only those listed before it, so a publish travels from the end of this list to its start.
//!
//! 1. `arrival`, `batch`, `refusal`: a client's publish, the work that one read produces, and rejections.
//! 2. `ack_collector`, `ack_writer`: collecting the destinations' results, and writing the acknowledgements.
//! 3. `to_log`, `to_queue`, `delay_intake`, `to_devices`: logs, queues, the `$delayed` queue and the device service.
//! 4. `retained_store`, `retained_in_cluster`, `to_retained`: retained messages.
//! 5. `session_queue`, `holder`, `copies`, `session_delivery`: delivery to one session and its replicas.
//! 6. `fanout_check`, `fanout`, `share_dispatch`, `share_groups`, `to_subscribers`: delivery to all subscribers.
//! 7. `to_bridges`: marked copies for other brokers.
//! 8. `capacity`, `destinations`: delivery to all of a topic's destinations.
//! 9. `ingress`: mapping rules.
//! 10. `direct_messages`, `control`, `requests`: commands and worker responses, which the broker handles itself.
//! 11. `admission`: permissions, and the choice of a handler for the topic.
//! 12. `from_bridge`: loop and duplicate detection.
//! 13. `pipeline`: the entry points.
//! 14. `delayed`, `share_handover`: messages that are published when they are due, or when their session ends.

pub(crate) mod ack_collector;
pub(crate) mod ack_writer;
mod admission;
pub(crate) mod arrival;
pub(crate) mod batch;
mod capacity;
pub(crate) mod control;
pub(crate) mod copies;
mod delay_intake;
pub(crate) mod delayed;
mod destinations;
pub(crate) mod direct_messages;
mod fanout;
mod fanout_check;
pub(crate) mod from_bridge;
pub(crate) mod holder;
mod ingress;
pub(crate) mod pipeline;
pub(crate) mod refusal;
mod requests;
pub(crate) mod retained_in_cluster;
mod retained_store;
mod session_delivery;
mod session_queue;
mod share_dispatch;
pub(crate) mod share_groups;
pub(crate) mod share_handover;
pub(crate) mod to_bridges;
mod to_devices;
pub(crate) mod to_log;
pub(crate) mod to_queue;
pub(crate) mod to_retained;
pub(crate) mod to_subscribers;
