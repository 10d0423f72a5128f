//! The publish path: permissions, mapping rules, routing, commit and acknowledgement.
//!
//! `pipeline` sequences the steps. `fanout` finds the subscribers, and each `to_*` module handles one kind of
//! destination. In a cluster, `copies` sends a session's messages to its other nodes, where `holder` queues them.

pub(crate) mod ack_collector;
pub(crate) mod batch;
pub(crate) mod bridged;
mod capacity;
pub(crate) mod control;
pub(crate) mod copies;
mod delay_intake;
pub(crate) mod delayed;
pub(crate) mod direct_messages;
pub(crate) mod fanout;
mod fanout_check;
pub(crate) mod holder;
mod ingress;
pub(crate) mod pipeline;
pub(crate) mod refusal;
mod requests;
pub(crate) mod retained_in_cluster;
mod share_dispatch;
pub(crate) mod share_groups;
pub(crate) mod share_handover;
mod to_devices;
pub(crate) mod to_log;
pub(crate) mod to_queue;
pub(crate) mod to_retained;
pub(crate) mod to_session;
