//! The interface for frontends, which are servers that put a network protocol in front of a node, as `primer-broker`
//! does for MQTT. An application that only embeds queues does not need this module.
//!
//! A frontend has its own subscribers ([`Frontend`]), offers messages to queues ([`OfferOptions`]), and keeps its
//! protocol data in a [`DataPlane`]. It accesses the node's internals through a [`Backend`]. An [`Ingress`] processes
//! each publish before it is routed.

pub(crate) mod data_plane;
pub(crate) mod lease;
pub(crate) mod retained_store;
pub(crate) mod routes;

pub use self::{
    data_plane::{DataPlane, NodeOptions},
    lease::{Acknowledgements, Lease, WorkerAnswer},
    retained_store::{RetainOutcome, RetainedMessage, RetainedPage, RetainedStore},
    routes::{Routes, SubscriberKey},
};
pub use crate::{
    budget::{Budget, BudgetGuard, Charge},
    clock::{Clock, time_of, unix_ms_of},
    commands::{
        Caller, Catalog, CatalogChanges, CatalogFuture, Command, CommandContext, CommandEffect, CommandError,
        CommandFuture, Commands, DefinitionAuthor, DefinitionChanges, DefinitionKey, DefinitionKind, Definitions,
        Empty, ErrorCode, Router, execute, non_default_settings, parse_definition, read_request, refuse, within,
    },
    definition::setting::{Setting, Settings},
    drops::Drops,
    message::{
        QUEUE_PROPERTIES,
        delayed::delayed_note,
        ingress::{Admission, Arriving, Ingress, IngressOutput, Undo},
        item::{Sent, cost as queued_bytes},
    },
    node::{
        backend::Backend, publish::Frontend, queue::backend::QueueBackend, restore::ScannedMessages,
        transaction::JointCommit,
    },
    queue::{Deferral, OfferOptions, OfferOutcome, TransitOptions, replication::replicator::QueueReplicationStats},
    store::NodeStorage,
    table::definition_files::{DefinitionFile, DefinitionFiles, FileSource},
    table::keyed::{
        KeyedTable, PendingSave,
        content::FoundRows,
        row::{KeyedRow, keyed_name, read_keyed_name},
    },
};
use crate::{
    commands::{AnyValue, downcast},
    node::Node,
};
pub use primer_core::{queue::name, time::SteadyTime};
pub use primer_mesh::link::endpoint::content::QUEUE_DEFINITIONS;

/// Executes a command on a node, as a caller that may read all topics. The response is limited to about `room` bytes.
///
/// # Errors
/// Returns the command's error, or [`ErrorCode::NotFound`] if the node has no handler for it.
pub async fn call<C: Command>(node: &Node, request: C, room: usize) -> Result<C::Answer, CommandError> {
    downcast(call_erased(node, C::HANDLER, C::NAME, Box::new(request), room).await?)
}

async fn call_erased(
    node: &Node,
    handler: &str,
    command: &str,
    request: AnyValue,
    room: usize,
) -> Result<AnyValue, CommandError> {
    let missing = || CommandError::not_found(format!("{handler} commands are not enabled on this broker"));
    let commands = node.backend().commands(handler).ok_or_else(missing)?;
    commands.call(command, request, CommandContext { caller: None, room }).await
}

/// Waits until a command's changes are durable.
///
/// # Errors
/// Fails if the changes could not be written to disk.
pub async fn stored(node: &Node) -> Result<(), CommandError> {
    node.sync().await.map_err(|_| CommandError::not_stored())
}
