//! Status and statistics for queues, consumer groups, browse results and cluster members.

#[doc(inline)]
pub use primer_core::queue::{Counts, DeliveryState, GroupStats, Position};

pub use crate::{
    message::item::Sent,
    node::{members::MemberInfo, queue_handle::QueueInfo},
    queue::{GroupInfo, Moved, Page, Seen},
};
