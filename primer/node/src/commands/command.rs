//! The definition of a command: one request type and one answer type. `$CONTROL`, REST, OpenAPI and the command line
//! all use these two types.

use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// Request of one command. The macro `commands!` implements the trait.
///
/// The request is a struct with `#[serde(deny_unknown_fields)]`, so that a misspelt field is refused.
pub trait Command: Serialize + DeserializeOwned + Send + 'static {
    /// Name of the handler: NAME in `$CONTROL/NAME/v1`.
    const HANDLER: &'static str;
    /// Name of the command, such as `listQueues`.
    const NAME: &'static str;
    /// Effect of the command.
    const EFFECT: Effect;
    /// Answer of a command that has succeeded.
    type Answer: Serialize + DeserializeOwned + Send + 'static;
}

/// Effect of a command, which decides whether the audit trail records the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The command only reads, or only carries messages.
    Reads,
    /// The command changes something. The audit trail records it.
    Changes,
}

/// Answer of a command that has nothing to tell.
#[derive(Debug, Serialize, Deserialize)]
pub struct Empty {}
