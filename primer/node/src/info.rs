//! State and statistics of queues, groups, browsed pages and the members of a cluster.

#[doc(inline)]
pub use primer_core::queue::{Counts, DeliveryState, GroupStats, Position};

pub use crate::{
    message::item::Sent,
    node::{members::MemberInfo, queue::QueueInfo},
    queue::{GroupInfo, Moved, Page, Seen},
};
