//! Executing commands from within the process.

use crate::{
    commands::{AnyValue, Command, CommandContext, CommandError, downcast},
    node::Node,
};

/// Executes a command on a node, as a caller that may read all topics. The response is limited to about
/// `response_bytes_max` bytes.
///
/// # Errors
/// Returns the command's error, or [`NotFound`](crate::commands::ErrorCode::NotFound) if the node has no handler for
/// it.
pub async fn call<C: Command>(node: &Node, request: C, response_bytes_max: usize) -> Result<C::Answer, CommandError> {
    downcast(call_erased(node, C::HANDLER, C::NAME, Box::new(request), response_bytes_max).await?)
}

async fn call_erased(
    node: &Node,
    handler: &str,
    command: &str,
    request: AnyValue,
    response_bytes_max: usize,
) -> Result<AnyValue, CommandError> {
    let missing = || CommandError::not_found(format!("{handler} commands are not enabled on this broker"));
    let commands = node.backend().commands(handler).ok_or_else(missing)?;
    commands.call(command, request, CommandContext { caller: None, response_bytes_max }).await
}

/// Waits until a command's changes are durable.
///
/// # Errors
/// Fails if the changes could not be written to disk.
pub async fn stored(node: &Node) -> Result<(), CommandError> {
    node.sync().await.map_err(|_| CommandError::not_stored())
}
