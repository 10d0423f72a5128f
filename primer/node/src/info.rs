//! State and figures of queues, groups, browsed pages and the members of a cluster.

#[doc(inline)]
pub use primer_core::queue::{Counts, GroupFigures, Position, Standing};

pub use crate::{
    members::MemberInfo,
    queue::{GroupInfo, Moved, Page, QueueInfo, Seen, Sent},
};
