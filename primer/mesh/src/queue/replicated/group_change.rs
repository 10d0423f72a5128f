//! Changes of consumer groups, which the host has to carry out.

use primer_core::queue::{GroupId, GroupOptions};

/// Change that a merge has made to the queue, and that the host has to follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupChange {
    /// A group is new, and gets all messages.
    Added {
        /// The group.
        group: GroupId,
        /// Its name.
        name: String,
        /// Its options.
        options: GroupOptions,
    },
    /// A group is gone, and its consumers end.
    Removed {
        /// The group.
        group: GroupId,
        /// True if the whole queue was deleted.
        is_deleted: bool,
    },
    /// The queue was paused or resumed.
    Pause,
}
