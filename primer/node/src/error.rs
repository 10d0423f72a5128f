//! Error types. Each belongs to one operation and documents what did not happen.

#[doc(inline)]
pub use primer_core::commit::Refused;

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
