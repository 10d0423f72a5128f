//! The definition of a command: one request type and one answer type. `$CONTROL`, REST, OpenAPI and the command line
//! all use these two types.

use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// Request of one command. [`commands!`](crate::commands) implements the trait.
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

/// Declares the commands of one handler. Each line has the effect, the name, the request and the answer.
///
/// ```
/// #[derive(serde::Serialize, serde::Deserialize)]
/// #[serde(deny_unknown_fields)]
/// struct GetLamp {
///     name: String,
/// }
///
/// primer::commands! {
///     handler "lamps";
///     Reads "getLamp": GetLamp => bool;
/// }
/// ```
#[macro_export]
macro_rules! commands {
    (handler $handler:expr; $($effect:ident $name:literal: $request:ty => $answer:ty;)+) => {
        $(impl $crate::face::Command for $request {
            const HANDLER: &'static str = $handler;
            const NAME: &'static str = $name;
            const EFFECT: $crate::face::Effect = $crate::face::Effect::$effect;
            type Answer = $answer;
        })+
    };
}

/// Declares requests whose comment explains their few fields. Other requests are ordinary structs.
///
/// ```
/// primer::requests! {
///     /// Switches the lamp `name` on.
///     SwitchOn { name: String }
/// }
/// ```
#[macro_export]
macro_rules! requests {
    ($($(#[doc = $doc:literal])+ $request:ident { $($field:ident: $kind:ty),* })+) => {$(
        $(#[doc = $doc])+
        #[derive(Debug, ::serde::Serialize, ::serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        pub struct $request {
            $(#[doc = concat!("Field `", stringify!($field), "` of the command.")] pub $field: $kind,)*
        }
    )+};
}

/// Answer of a command that has nothing to tell.
#[derive(Debug, Serialize, Deserialize)]
pub struct Empty {}
