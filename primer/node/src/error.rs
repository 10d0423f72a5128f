//! Error types. Each belongs to one operation and documents what did not happen.

#[doc(inline)]
pub use primer_core::{commit::Refused, queue::name::NameError, topic::TopicError};
#[doc(inline)]
pub use primer_storage::{DiskError, FolderError, OpenError};

#[cfg(feature = "cluster")]
pub use crate::tls::{PublishedSecret, ShortSecret};
pub use crate::{
    builder::StartError,
    calls::CallError,
    definition::DefinitionError,
    message::MessageError,
    publish::PublishError,
    queue::{LeaseOver, PushError, QueueError},
    subscription::FilterError,
    table::TableError,
    transaction::NotCommitted,
};
