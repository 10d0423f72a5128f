//! Retained messages as a tree.

use primer::frontend::routing::RetainedMessage;

/// An entry at one level of the retained topic tree. A name can appear once as each kind.
#[derive(Debug)]
pub(crate) enum RetainedTreeEntry {
    /// A prefix of deeper topics, including the trailing `/`.
    Prefix(String),
    /// A retained message.
    Leaf(RetainedMessage),
}

impl RetainedTreeEntry {
    /// Returns the prefix or topic, by which entries are sorted.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Prefix(prefix) => prefix,
            Self::Leaf(retained) => retained.message.topic(),
        }
    }
}
