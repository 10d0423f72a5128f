//! Macros that declare commands and their requests.

/// Declares the commands of one handler. Each line has the effect, the name, the request and the answer.
///
/// ```
/// #[derive(serde::Serialize, serde::Deserialize)]
/// #[serde(deny_unknown_fields)]
/// struct GetLamp {
///     name: String,
/// }
///
/// primer::frontend::command::commands! {
///     handler "lamps";
///     Reads "getLamp": GetLamp => bool;
/// }
/// ```
#[doc(hidden)]
#[macro_export]
macro_rules! commands {
    (handler $handler:expr; $($effect:ident $name:literal: $request:ty => $answer:ty;)+) => {
        $(impl $crate::frontend::command::Command for $request {
            const HANDLER: &'static str = $handler;
            const NAME: &'static str = $name;
            const EFFECT: $crate::frontend::command::CommandEffect = $crate::frontend::command::CommandEffect::$effect;
            type Answer = $answer;
        })+
    };
}

/// Declares requests whose comment explains their few fields. Other requests are ordinary structs.
///
/// ```
/// primer::frontend::command::requests! {
///     /// Switches the lamp `name` on.
///     SwitchOn { name: String }
/// }
/// ```
#[doc(hidden)]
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
