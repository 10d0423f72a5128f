//! Retained messages as a tree.

use primer::internal::frontend::RetainedMessage;

/// An entry at one level of the retained topic tree. A name can appear once as each kind.
#[derive(Debug)]
pub enum RetainedTreeEntry {
    /// A prefix of deeper topics, including the trailing `/`.
    Prefix(String),
    /// A retained message.
    Leaf(RetainedMessage),
}
