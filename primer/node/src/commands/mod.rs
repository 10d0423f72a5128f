//! Commands that a node's components accept through its frontends. Over MQTT, their topic is `$CONTROL/NAME/v1`.

mod catalog;
mod changes;
mod command;
mod error;
pub(crate) mod page;
pub(crate) mod request;
mod router;

use std::{any::Any, collections::BTreeMap, future::Future, pin::Pin, sync::Arc};

use parking_lot::RwLock;
use serde_json::{Map, Value};

pub(crate) use self::router::downcast;
pub use self::{
    catalog::{
        Catalog, CatalogChanges, CatalogFuture, DefinitionAuthor, DefinitionKey, DefinitionKind, Definitions,
        RedefinedQueue, non_default_settings, parse_definition,
    },
    changes::DefinitionChanges,
    command::{Command, CommandEffect, Empty},
    error::{CommandError, ErrorCode},
    page::within,
    request::{execute, refuse},
    router::{CommandCaller, CommandContext, CommandRouter, read_request},
};

/// The default maximum request size in bytes, which is large enough for a script.
const REQUEST_BYTES_MAX: usize = 1024 * 1024;

/// A future that executes a command.
pub type CommandFuture<'c, T = Value> = Pin<Box<dyn Future<Output = Result<T, CommandError>> + Send + 'c>>;

/// A [`Command`] or its response, with the type erased.
pub(crate) type AnyValue = Box<dyn Any + Send>;

/// A [`CommandRouter`] with its state type erased.
pub trait Commands: Send + Sync + std::fmt::Debug {
    /// Executes the named command with the given request fields.
    fn perform<'c>(
        &'c self,
        command: &'c str,
        fields: Map<String, Value>,
        context: CommandContext,
    ) -> CommandFuture<'c>;

    /// Executes the named command for a caller in this process, without converting to and from JSON. `request` must be
    /// that command's [`Command`] type, and the result is its [`Command::Answer`].
    fn call<'c>(&'c self, command: &'c str, request: AnyValue, context: CommandContext) -> CommandFuture<'c, AnyValue>;

    /// Returns a command's effect, or `None` if there is no such command.
    fn effect(&self, command: &str) -> Option<CommandEffect>;

    /// Returns true if the command is recorded in the audit trail.
    fn is_audited(&self, command: &str) -> bool {
        self.effect(command) != Some(CommandEffect::Reads)
    }

    /// Returns the maximum size of a request to this handler, in bytes.
    fn request_bytes_max(&self) -> usize;
}

/// Command handlers by name.
#[derive(Debug, Default)]
pub(crate) struct CommandHandlers {
    by_name: RwLock<BTreeMap<Box<str>, Arc<dyn Commands>>>,
}

impl CommandHandlers {
    pub(crate) fn set(&self, name: &str, commands: Arc<dyn Commands>) {
        self.by_name.write().insert(name.into(), commands);
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<dyn Commands>> {
        self.by_name.read().get(name).cloned()
    }
}
