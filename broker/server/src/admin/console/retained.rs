//! Retained messages as a tree.

use primer::internal::frontend::RetainedMessage;

/// Entry of a level in the tree of retained topics. A name can occur once as each kind.
#[derive(Debug)]
pub enum Branch {
    /// Beginning of further topics, with the final `/`.
    Prefix(String),
    /// Message.
    Leaf(RetainedMessage),
}
