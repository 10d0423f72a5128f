//! A command is defined by one request type and one response type, which `$CONTROL`, REST, OpenAPI and the command line
//! all share.

use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// A command's request type. The `commands!` macro implements this trait.
///
/// The request is a struct with `#[serde(deny_unknown_fields)]`, so that misspelled fields are rejected.
pub trait Command: Serialize + DeserializeOwned + Send + 'static {
    /// The handler's name, which is NAME in `$CONTROL/NAME/v1`.
    const HANDLER: &'static str;
    /// The command's name, such as `listQueues`.
    const NAME: &'static str;
    /// Whether the command changes anything.
    const EFFECT: CommandEffect;
    /// The response when the command succeeds.
    type Answer: Serialize + DeserializeOwned + Send + 'static;
}

/// A command's effect, which determines whether it is recorded in the audit trail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandEffect {
    /// The command only reads data or transfers messages.
    Reads,
    /// The command changes something, and is recorded in the audit trail.
    Changes,
}

/// The response from a command that returns no data.
#[derive(Debug, Serialize, Deserialize)]
pub struct Empty {}
