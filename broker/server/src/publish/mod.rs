//! Path of a publish: rights, mapping rules, destinations, commit, acknowledgement.

pub(crate) mod ack_collector;
pub(crate) mod append;
pub(crate) mod batch;
pub(crate) mod bridged;
pub(crate) mod delayed;
mod delaying;
pub(crate) mod enqueue;
pub(crate) mod fanout;
mod ingress;
pub(crate) mod pipeline;
pub(crate) mod recovery;
pub(crate) mod refusal;
mod requests;
pub(crate) mod retaining;
mod room;
mod served;
mod share_dispatch;
pub(crate) mod share_groups;
pub(crate) mod targets;
pub(crate) mod uncommitted;
