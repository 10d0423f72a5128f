//! Parses and executes requests, which are lists of commands. Each command is accepted or rejected individually. A
//! rejection describes the error and the allowed values.

use std::sync::Arc;

use primer_diagnostic::{Context, Diagnostic};
use serde_json::{Map, Value, json};

use super::{CommandCaller, CommandContext, CommandError, Commands};

/// Maximum number of commands in a request.
pub(crate) const COMMANDS_MAX: usize = 100;

/// One command in a request.
#[derive(Debug)]
pub(crate) struct CommandRequest {
    /// The command's name, echoed in the response.
    pub(crate) name: String,
    /// Correlation data, echoed in the response.
    pub(crate) correlation: Option<Value>,
    /// The command's fields, or the reason it is invalid.
    pub(crate) fields: Result<Map<String, Value>, Diagnostic>,
}

/// Parses a request.
///
/// # Errors
/// Fails if the body is not a valid request, in which case none of its commands can be executed.
pub(crate) fn read(body: &[u8]) -> Result<Vec<CommandRequest>, Diagnostic> {
    let invalid = |message: &str| {
        Diagnostic::new(message).with_hint(r#"a request looks like {"commands":[{"command":"listQueues"}]}"#)
    };
    let read: Value = serde_json::from_slice(body).context("request is not valid JSON")?;
    let Value::Object(mut object) = read else { return Err(invalid("request must be a JSON object")) };
    let commands = match object.remove("commands") {
        Some(Value::Array(commands)) => commands,
        Some(_) => return Err(invalid("`commands` must be an array")),
        None => return Err(invalid("missing field `commands`")),
    };
    if let Some(unknown) = object.keys().next() {
        return Err(invalid(&format!("unknown field `{unknown}` in request")));
    }
    match commands.len() {
        0 => Err(invalid("`commands` must not be empty")),
        1..=COMMANDS_MAX => Ok(commands.into_iter().map(request).collect()),
        many => Err(format!("`commands` must have at most {COMMANDS_MAX} entries, got {many}").into()),
    }
}

fn request(value: Value) -> CommandRequest {
    let unknown = |why: &str| CommandRequest { name: "unknown".to_owned(), correlation: None, fields: Err(why.into()) };
    let Value::Object(mut object) = value else {
        return unknown("each command must be an object with a `command` field");
    };
    let correlation = object.remove("correlationData");
    match object.remove("command") {
        Some(Value::String(name)) => CommandRequest { name, correlation, fields: Ok(object) },
        _ => CommandRequest { correlation, ..unknown("missing field `command`") },
    }
}

/// Executes a request, which is a JSON object with a list of commands, and returns one response per command. The
/// commands run in order. Once the responses reach about `bytes_left` bytes, the remaining commands are rejected. If
/// there is no `caller`, the commands may read all topics.
///
/// ```text
/// {"commands":[{"command":"getQueue","name":"jobs","correlationData":7}, ...]}
/// [{"command":"getQueue","correlationData":7,"data":{...}}, {"command":"...","error":"why","code":"NOT_FOUND"}, ...]
/// ```
pub async fn execute(
    commands: &dyn Commands,
    caller: Option<Arc<dyn CommandCaller>>,
    body: &[u8],
    mut bytes_left: usize,
) -> Vec<Value> {
    let requests = match read(body) {
        Ok(requests) => requests,
        Err(why) => return vec![entry("unknown", None, Err(why.into()))],
    };
    let mut answers = Vec::with_capacity(requests.len());
    for CommandRequest { name, correlation, fields } in requests {
        // A login can end in the middle of a request, and later commands could otherwise create a new one.
        let is_revoked = caller.as_ref().is_some_and(|caller| !caller.is_authorized());
        let done = match fields {
            Ok(_) if is_revoked => Err("login has expired or is no longer authorized to run commands".into()),
            Ok(_) if bytes_left == 0 => {
                Err(CommandError::invalid("command skipped because the response size limit was reached")
                    .with_hint("send the command in a separate request"))
            }
            Ok(fields) => {
                commands
                    .perform(&name, fields, CommandContext { caller: caller.clone(), response_bytes_max: bytes_left })
                    .await
            }
            Err(why) => Err(why.into()),
        };
        let answer = entry(&name, correlation, done);
        let len = serde_json::to_vec(&answer).map_or(0, |bytes| bytes.len());
        bytes_left = bytes_left.saturating_sub(len);
        answers.push(answer);
    }
    answers
}

/// Returns the response for a request that is rejected as a whole.
#[must_use]
pub fn refuse(why: impl Into<CommandError>) -> Value {
    entry("unknown", None, Err(why.into()))
}

fn entry(name: &str, correlation: Option<Value>, outcome: Result<Value, CommandError>) -> Value {
    let mut entry = json!({"command": name});
    match outcome {
        Ok(data) => entry["data"] = data,
        Err(error) => {
            entry["error"] = error.message.into();
            entry["code"] = error.code.name().into();
            if let Some(hint) = error.hint {
                entry["hint"] = hint.into();
            }
        }
    }
    if let Some(correlation) = correlation {
        entry["correlationData"] = correlation;
    }
    entry
}
