//! A handler's router, which calls a command's function. For callers that speak JSON, it also deserializes the request
//! and serializes the response.

use std::{fmt, sync::Arc};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};

use super::{
    AnyValue, CommandError, CommandFuture, Commands, REQUEST_BYTES_MAX,
    command::{Command, CommandEffect},
};

/// The permissions of the client that sent a command.
pub trait CommandCaller: Send + Sync + fmt::Debug {
    /// Returns true if the client may receive a message on this topic from a source that it is allowed to read.
    fn may_read(&self, topic: &str) -> bool;

    /// Returns true if the client may subscribe to this topic.
    fn may_subscribe(&self, topic: &str) -> bool;

    /// Returns the client's authenticated user name, if any.
    fn user(&self) -> Option<&str>;

    /// Returns true if the client is still authorized to run the command. If not, anything that a command opened for it
    /// is closed.
    fn is_authorized(&self) -> bool;
}

/// The context for one invocation of a command.
#[derive(Debug, Clone)]
pub struct CommandContext {
    /// The client's permissions, or `None` for the application itself, which may do anything.
    pub caller: Option<Arc<dyn CommandCaller>>,
    /// The maximum size that the response should have, in bytes.
    pub response_bytes_max: usize,
}

impl CommandContext {
    /// Returns true if the caller could get messages on this topic by subscribing to it.
    #[must_use]
    pub fn may_read(&self, topic: &str) -> bool {
        // Mosquitto's dynamic security normally restricts only subscriptions, so both checks are needed.
        self.caller.as_ref().is_none_or(|caller| caller.may_subscribe(topic) && caller.may_read(topic))
    }
}

/// A command handler with one function per command. `S` is the state passed to the functions.
pub struct CommandRouter<S> {
    state: Box<dyn Fn() -> Option<S> + Send + Sync>,
    routes: Vec<CommandRoute<S>>,
    request_bytes_max: usize,
}

struct CommandRoute<S> {
    name: &'static str,
    effect: CommandEffect,
    function: Box<CommandFunction<S>>,
    read_request: fn(Map<String, Value>) -> Result<AnyValue, CommandError>,
    write_response: fn(AnyValue) -> Result<Value, CommandError>,
}

type CommandFunction<S> =
    dyn Fn(S, AnyValue, CommandContext) -> Result<CommandFuture<'static, AnyValue>, CommandError> + Send + Sync;

impl<S> CommandRouter<S> {
    /// Creates a router with no commands. `state` returns `None` once the commands' owner has stopped.
    pub fn new(state: impl Fn() -> Option<S> + Send + Sync + 'static) -> Self {
        Self { state: Box::new(state), routes: Vec::new(), request_bytes_max: REQUEST_BYTES_MAX }
    }

    /// Sets the maximum request size, in bytes.
    #[must_use]
    pub const fn with_request_bytes_max(mut self, bytes: usize) -> Self {
        self.request_bytes_max = bytes;
        self
    }

    /// Adds a command. Its changes must be durable by the time the future returned by `function` completes.
    #[must_use]
    pub fn on<C: Command, F>(self, function: impl Fn(S, C) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<C::Answer, CommandError>> + Send + 'static,
    {
        self.on_with_context(move |state, request, _| function(state, request))
    }

    /// Like [`on`](Self::on), for a function that needs the [`CommandContext`].
    #[must_use]
    pub fn on_with_context<C: Command, F>(
        mut self,
        function: impl Fn(S, C, CommandContext) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<C::Answer, CommandError>> + Send + 'static,
    {
        let function: Box<CommandFunction<S>> = Box::new(move |state, request, context| {
            let answer = function(state, downcast(request)?, context);
            Ok(Box::pin(async move { Ok(Box::new(answer.await?) as AnyValue) }))
        });
        self.routes.push(CommandRoute {
            name: C::NAME,
            effect: C::EFFECT,
            function,
            read_request: |fields| Ok(Box::new(read_request::<C>(fields)?)),
            write_response: |answer| write_json(&downcast::<C::Answer>(answer)?),
        });
        self
    }

    fn route(&self, name: &str) -> Result<&CommandRoute<S>, CommandError> {
        self.routes.iter().find(|route| route.name == name).ok_or_else(|| {
            let known: Vec<&str> = self.routes.iter().map(|route| route.name).collect();
            CommandError::invalid(format!("unknown command {name:?}"))
                .with_hint(format!("valid commands: {}", known.join(", ")))
        })
    }
}

impl<S> Commands for CommandRouter<S> {
    fn perform<'c>(
        &'c self,
        command: &'c str,
        fields: Map<String, Value>,
        context: CommandContext,
    ) -> CommandFuture<'c> {
        Box::pin(async move {
            let route = self.route(command)?;
            let state = (self.state)().ok_or_else(CommandError::stopping)?;
            let future = (route.function)(state, (route.read_request)(fields)?, context)?;
            (route.write_response)(future.await?)
        })
    }

    fn call<'c>(&'c self, command: &'c str, request: AnyValue, context: CommandContext) -> CommandFuture<'c, AnyValue> {
        Box::pin(async move {
            let route = self.route(command)?;
            let state = (self.state)().ok_or_else(CommandError::stopping)?;
            let future = (route.function)(state, request, context)?;
            future.await
        })
    }

    fn effect(&self, command: &str) -> Option<CommandEffect> {
        self.route(command).ok().map(|route| route.effect)
    }

    fn request_bytes_max(&self) -> usize {
        self.request_bytes_max
    }
}

impl<S> fmt::Debug for CommandRouter<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.routes.iter().map(|route| route.name)).finish()
    }
}

/// Deserializes a command's fields, treating `null` as a missing field.
///
/// # Errors
/// Returns an error that names the invalid field.
pub fn read_request<T: DeserializeOwned>(fields: Map<String, Value>) -> Result<T, CommandError> {
    serde_path_to_error::deserialize(without_nulls(fields)).map_err(|error| explain(&error))
}

fn without_nulls(mut fields: Map<String, Value>) -> Value {
    fields.retain(|_, value| !value.is_null());
    Value::Object(fields)
}

fn explain(error: &serde_path_to_error::Error<serde_json::Error>) -> CommandError {
    let why = error.inner().to_string();
    let field = format!("`{}`", error.path());
    let names_field = error.path().iter().next().is_none() || why.contains(&field);
    if names_field { why.into() } else { format!("{field}: {why}").into() }
}

/// Recovers a request or response. This fails only if two types declare the same handler and command name.
pub(crate) fn downcast<T: 'static>(value: AnyValue) -> Result<T, CommandError> {
    match value.downcast() {
        Ok(value) => Ok(*value),
        Err(_) => Err("command is registered with a different request type".into()),
    }
}

fn write_json(value: &impl Serialize) -> Result<Value, CommandError> {
    serde_json::to_value(value).map_err(|error| CommandError::unavailable(format!("failed to serialize JSON: {error}")))
}
