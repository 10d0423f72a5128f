//! Commands that a component of a node accepts through the node's frontends; over MQTT their topic is
//! `$CONTROL/NAME/v1`.

mod catalog;
mod changes;
mod command;
mod error;
pub(crate) mod page;
pub(crate) mod request;
mod router;

use std::{collections::BTreeMap, future::Future, pin::Pin, sync::Arc};

use parking_lot::RwLock;
use serde_json::{Map, Value};

pub(crate) use self::router::write_json;
pub use self::{
    catalog::{
        Author, Catalog, CatalogChanges, CatalogFuture, DefinitionKey, DefinitionKind, Definitions,
        non_default_settings, parse_definition,
    },
    changes::DefinitionChanges,
    command::{Command, Effect, Empty},
    error::{CommandError, ErrorCode},
    page::within,
    request::{execute, refuse},
    router::{Caller, CommandContext, Router, read_request},
};

/// Maximum number of bytes of a request, by default: a script fits in it.
const REQUEST_BYTES_MAX: usize = 1024 * 1024;

/// Future that carries out a command.
pub type CommandFuture<'c> = Pin<Box<dyn Future<Output = Result<Value, CommandError>> + Send + 'c>>;

/// A [`Router`] without the type of its state.
pub trait Commands: Send + Sync + std::fmt::Debug {
    /// Carries out the command with this name. `fields` are those of its request.
    fn carry_out<'c>(
        &'c self,
        command: &'c str,
        fields: Map<String, Value>,
        context: CommandContext,
    ) -> CommandFuture<'c>;

    /// Returns the effect of a command; `None` if there is no such command.
    fn effect(&self, command: &str) -> Option<Effect>;

    /// Returns true if the audit trail records the command.
    fn is_audited(&self, command: &str) -> bool {
        self.effect(command) != Some(Effect::Reads)
    }

    /// Returns the maximum number of bytes of a request with these commands.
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
