//! Port through which a node reaches its logs, which are built on the node.

use std::{any::Any, fmt::Debug, sync::Arc};

use primer_core::{commit::Refused, message::Parts};

use crate::cluster::Confirmation;

/// Logs of a node.
pub(crate) trait LogPort: Any + Debug + Send + Sync {
    /// Encodes a message for the log that `address` names, or for the logs that are bound to it.
    fn prepare(&self, address: &str, message: &Parts<'_>, origin: Origin<'_>) -> Result<Vec<PreparedRecord>, Refused>;

    /// Ends all tasks.
    fn end(&self);
}

/// Function that begins to append a record.
pub(crate) type PreparedRecord = Box<dyn FnOnce() -> Result<Arc<Confirmation>, Refused> + Send>;

/// Data of a record beside its message.
#[derive(Debug, Clone, Copy, Default)]
pub struct Origin<'a> {
    /// Client identifier of the publisher.
    pub publisher: Option<&'a str>,
    /// User of the publisher. Not stored; each user has producers of its own.
    pub user: Option<&'a str>,
    /// Key that the program has set.
    pub key: Option<&'a [u8]>,
    /// Number of rules that the message has passed.
    pub hops: u8,
}
