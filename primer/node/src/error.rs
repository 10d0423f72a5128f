//! Error types. Each type documents what state the failed operation leaves behind.

#[doc(inline)]
pub use primer_core::{commit::Refused, queue::name::NameError, topic::TopicError};
#[doc(inline)]
pub use primer_storage::{DiskError, FolderError, OpenError};

#[cfg(feature = "cluster")]
pub use crate::tls::{PublishedSecret, ShortSecret};
pub use crate::{
    builder::StartError,
    definition::DefinitionError,
    message::MessageError,
    node::{publish::PublishError, transaction::NotCommitted},
    queue::{LeaseOver, PushError, QueueError, request_reply::CallError},
    subscription::FilterError,
    table::TableError,
};
