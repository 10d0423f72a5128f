//! Interface for frontends: servers that put a network protocol in front of a node, as `primer-broker` does for MQTT. A
//! program that only embeds queues does not need this module.
//!
//! A frontend has subscribers of its own ([`Frontend`]), offers messages to queues ([`OfferOptions`]), and keeps the
//! data of its protocol in a [`DataPlane`]. It reaches into the node through a [`Backend`]. An [`Ingress`] processes
//! each publish before it is routed.

pub(crate) mod data_plane;
pub(crate) mod lease;
pub(crate) mod retained_store;
pub(crate) mod routes;

use serde_json::{Map, Value};

pub use self::{
    data_plane::{DataPlane, NodeOptions},
    lease::{Acknowledgements, Lease, WorkerAnswer},
    retained_store::{Published, RetainedMessage, RetainedPage, RetainedStore},
    routes::{Routes, SubscriberKey},
};
pub use crate::{
    budget::{Budget, Charge, Deposit},
    clock::{Clock, time_of, unix_ms_of},
    commands::{
        Author, Caller, Catalog, CatalogChanges, CatalogFuture, Command, CommandContext, CommandError, CommandFuture,
        Commands, DefinitionChanges, DefinitionKey, DefinitionKind, Definitions, Effect, Empty, ErrorCode, Router,
        execute, non_default_settings, parse_definition, read_request, refuse, within,
    },
    definition::setting::{Setting, Settings},
    drops::Drops,
    message::{
        QUEUE_PROPERTIES,
        delayed::delayed_note,
        ingress::{Admission, Arriving, Ingress, Product, Undo},
        item::{Sent, cost as queued_bytes},
    },
    node::{
        backend::Backend, publish::Frontend, queue::backend::QueueBackend, restore::FoundQueues,
        transaction::JointCommit,
    },
    queue::{Deferral, InTransit, OfferOptions, Offered, replication::replicator::QueueCopies},
    store::NodeStorage,
    table::definition_files::{DefinitionFile, DefinitionFiles, FileSource},
    table::keyed::{
        KeyedTable, Saving,
        content::FoundRows,
        row::{KeyedRow, keyed_name, read_keyed_name},
    },
};
use crate::{commands::write_json, node::Node};
pub use primer_core::{queue::name, time::SteadyTime};
pub use primer_mesh::link::endpoint::content::QUEUE_DEFINITIONS;

/// Carries out a command at a node, for a caller that may read all topics. The answer takes about `room` bytes at most.
///
/// # Errors
/// Returns the error of the command, or [`ErrorCode::NotFound`] if the node has no handler for it.
pub async fn call<C: Command>(node: &Node, request: C, room: usize) -> Result<C::Answer, CommandError> {
    let answer = call_with_json(node, C::HANDLER, C::NAME, write_json(&request)?, room).await?;
    serde_json::from_value(answer)
        .map_err(|error| CommandError::unavailable(format!("failed to parse command response: {error}")))
}

async fn call_with_json(
    node: &Node,
    handler: &str,
    command: &str,
    request: Value,
    room: usize,
) -> Result<Value, CommandError> {
    let missing = || CommandError::not_found(format!("{handler} commands are not enabled on this broker"));
    let commands = node.backend().commands(handler).ok_or_else(missing)?;
    let fields = if let Value::Object(fields) = request { fields } else { Map::new() };
    commands.carry_out(command, fields, CommandContext { caller: None, room }).await
}

/// Waits until the changes of a command are durable.
///
/// # Errors
/// Fails if the disk has not taken the changes.
pub async fn stored(node: &Node) -> Result<(), CommandError> {
    node.sync().await.map_err(|_| CommandError::not_stored())
}
