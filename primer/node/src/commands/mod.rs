//! Commands that a component of a node accepts through the node's faces; over MQTT their topic is `$CONTROL/NAME/v1`.

mod changes;
mod command;
mod error;
pub(crate) mod page;
pub(crate) mod request;
mod router;

use std::{collections::BTreeMap, future::Future, pin::Pin, sync::Arc};

use parking_lot::RwLock;
use serde_json::{Map, Value};

pub use self::{
    changes::DefinitionChanges,
    command::{Command, Effect, Empty},
    error::{CommandError, ErrorCode},
    page::within,
    request::{execute, refuse},
    router::{Call, Router, read_request},
};
use crate::{Node, fields::Fields};

/// Maximum number of bytes of a request, by default: a script fits in it.
const REQUEST_BYTES_MAX: usize = 1024 * 1024;

/// Future that carries out a command.
pub type Carrying<'c> = Pin<Box<dyn Future<Output = Result<Value, CommandError>> + Send + 'c>>;

/// Handler of commands. The changes of a command are durable when its future completes.
pub trait Commands: Send + Sync + std::fmt::Debug {
    /// Carries out a command. The result takes about `room` bytes at most.
    fn carry_out<'c>(&'c self, command: &'c str, fields: Fields, room: usize) -> Carrying<'c>;

    /// Returns the commands that are left out of the audit trail, because they only read, or only carry messages.
    fn unaudited(&self) -> &'static [&'static str] {
        &[]
    }

    /// Returns true if the audit trail records the command.
    fn is_audited(&self, command: &str) -> bool {
        !self.unaudited().contains(&command)
    }

    /// Returns the maximum number of bytes of a request with these commands.
    fn request_bytes_max(&self) -> usize {
        REQUEST_BYTES_MAX
    }
}

/// Carries out a command at a node, for a caller that may read all topics. The answer takes about `room` bytes at most.
///
/// # Errors
/// Returns the error of the command, or [`ErrorCode::NotFound`] if the node has no handler for it.
pub async fn call<C: Command>(node: &Node, request: C, room: usize) -> Result<C::Answer, CommandError> {
    let missing = || CommandError::not_found(format!("this broker runs without {}", C::HANDLER));
    let handler = node.backend().commands(C::HANDLER).ok_or_else(missing)?;
    let fields = if let Value::Object(fields) = router::write(&request)? { fields } else { Map::new() };
    let answer = handler.carry_out(C::NAME, Fields::new(fields), room).await?;
    serde_json::from_value(answer).map_err(|error| CommandError::unavailable(format!("cannot read JSON: {error}")))
}

/// Waits until the changes of a command are durable.
///
/// # Errors
/// Fails if the disk has not taken the changes.
pub async fn stored(node: &Node) -> Result<(), CommandError> {
    if node.sync().await { Ok(()) } else { Err(CommandError::not_stored()) }
}

/// Command handlers by name.
#[derive(Debug, Default)]
pub(crate) struct CommandHandlers(RwLock<BTreeMap<Box<str>, Arc<dyn Commands>>>);

impl CommandHandlers {
    pub(crate) fn set(&self, name: &str, commands: Arc<dyn Commands>) {
        self.0.write().insert(name.into(), commands);
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<dyn Commands>> {
        self.0.read().get(name).cloned()
    }
}
