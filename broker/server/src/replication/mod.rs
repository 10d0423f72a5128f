//! Replica of a persistent session at one node (docs/design/replication.md#sessions). Publishes nothing.
//!
//! Every node knows each session and its subscriptions from `rows`. `replicas` and `exchanges` apply the reports of
//! other nodes to a session, and `fetches` serves their requests for messages. `publish::copies` sends each new message
//! to its holders, and `cluster` runs the tasks.

pub(crate) mod event_order;
pub(crate) mod exchanges;
pub(crate) mod fetches;
pub(crate) mod replicas;
pub(crate) mod rows;
