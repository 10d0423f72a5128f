//! Commands that a component of a node accepts through the node's faces; over MQTT their topic is `$CONTROL/NAME/v1`.

mod error;
pub(crate) mod request;

use std::{collections::BTreeMap, future::Future, pin::Pin, sync::Arc};

use parking_lot::RwLock;
use serde_json::Value;

pub use self::{
    error::{CommandError, ErrorCode},
    request::{execute, refuse},
};
use crate::fields::Fields;

/// Maximum number of queues or messages in one answer.
pub(crate) const PAGE_MAX: usize = 1_000;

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

    /// Returns the maximum number of bytes of a request with these commands.
    fn request_bytes_max(&self) -> usize {
        REQUEST_BYTES_MAX
    }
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
