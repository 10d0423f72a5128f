//! Persistent sessions in a cluster (docs/design/replication.md#sessions).
//!
//! Every node knows each session and its subscriptions from `rows`, and `reconcile` keeps the node's sessions equal to
//! the rows. `copies` sends each message to the holders of its sessions, and `holder` queues it there. `reports`
//! carries reports between nodes, and `replicas` and `exchanges` apply them to a session. `connecting` moves a
//! session to the node of its client, and `take_over` away from a lost node. `wills` keeps a will in its row until it
//! is confirmed. `ticks` is the task that keeps the time.

pub(crate) mod connecting;
pub(crate) mod copies;
mod exchanges;
mod fetches;
mod heals;
pub(super) mod holder;
pub(crate) mod leaving;
pub(crate) mod reconcile;
pub(crate) mod replicas;
pub(super) mod reports;
pub(crate) mod rows;
mod take_over;
pub(crate) mod ticks;
pub(crate) mod wills;
