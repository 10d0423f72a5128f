//! State and figures of queues, groups and browsed pages.

#[doc(inline)]
pub use primer_core::queue::{Counts, GroupFigures, Position, Standing};

pub use crate::queue::{GroupInfo, Moved, Page, QueueInfo, Seen, Sent};
