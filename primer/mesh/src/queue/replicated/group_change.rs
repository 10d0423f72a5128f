//! Consumer group changes that the host must apply.

use primer_core::queue::{GroupId, GroupOptions};

/// A change that a merge made to the queue, which the host must apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupChange {
    /// A group was added, and receives all messages.
    Added {
        /// The new group's ID.
        group: GroupId,
        /// The group's name.
        name: String,
        /// The group's options.
        options: GroupOptions,
    },
    /// A group was removed, and its consumers are closed.
    Removed {
        /// The removed group's ID.
        group: GroupId,
        /// True if the whole queue was deleted.
        is_deleted: bool,
    },
    /// The queue was paused or resumed.
    Pause,
}
