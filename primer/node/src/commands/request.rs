//! Parser of requests, which are lists of commands. Each command is parsed or refused separately. A refusal is a
//! sentence that names the error and the allowed values. Nothing is executed here.

use std::sync::Arc;

use serde_json::{Map, Value, json};

use super::{Caller, CommandContext, CommandError, Commands};

/// Maximum number of commands in a request.
pub(crate) const COMMANDS_MAX: usize = 100;

/// One command of a request.
#[derive(Debug)]
pub(crate) struct Request {
    /// Name of the command, repeated in the answer.
    pub(crate) name: String,
    /// Correlation data, repeated in the answer.
    pub(crate) correlation: Option<Value>,
    /// Fields of the command, or the reason why the command is invalid.
    pub(crate) fields: Result<Map<String, Value>, String>,
}

/// Reads a request.
///
/// # Errors
/// Fails if the body is not a request. None of its commands can be executed then.
pub(crate) fn read(body: &[u8]) -> Result<Vec<Request>, String> {
    const SHAPE: &str = r#"{"commands":[{"command":"listQueues"}]}"#;
    let read: Value = serde_json::from_slice(body).map_err(|error| format!("the request is no JSON: {error}"))?;
    let Value::Object(mut object) = read else { return Err(format!("the request is to be an object: {SHAPE}")) };
    let commands = match object.remove("commands") {
        Some(Value::Array(commands)) => commands,
        Some(_) => return Err(format!("`commands` is to be a list: {SHAPE}")),
        None => return Err(format!("`commands` is missing: {SHAPE}")),
    };
    if let Some(unknown) = object.keys().next() {
        return Err(format!("there is no field `{unknown}` in a request: {SHAPE}"));
    }
    match commands.len() {
        0 => Err(format!("`commands` is empty: {SHAPE}")),
        1..=COMMANDS_MAX => Ok(commands.into_iter().map(request).collect()),
        many => Err(format!("`commands` has {many} commands, and a request may have {COMMANDS_MAX}")),
    }
}

fn request(one: Value) -> Request {
    let unknown = |why: String| Request { name: "unknown".to_owned(), correlation: None, fields: Err(why) };
    let Value::Object(mut object) = one else {
        return unknown("a command is to be an object with the field `command`".to_owned());
    };
    let correlation = object.remove("correlationData");
    match object.remove("command") {
        Some(Value::String(name)) => Request { name, correlation, fields: Ok(object) },
        _ => Request { correlation, ..unknown("`command` is missing: what is to be done".to_owned()) },
    }
}

/// Executes a request, which is a JSON object with a list of commands, and returns one answer for each command. The
/// commands are executed in order. The answers take about `room` bytes at most; further commands are refused. Without
/// a `caller`, the commands may read all topics.
///
/// ```text
/// {"commands":[{"command":"getQueue","name":"jobs","correlationData":7}, ...]}
/// [{"command":"getQueue","correlationData":7,"data":{...}}, {"command":"...","error":"why","code":"NOT_FOUND"}, ...]
/// ```
pub async fn execute(
    commands: &dyn Commands,
    caller: Option<Arc<dyn Caller>>,
    body: &[u8],
    mut room: usize,
) -> Vec<Value> {
    let requests = match read(body) {
        Ok(requests) => requests,
        Err(why) => return vec![refuse(&why)],
    };
    let mut answers = Vec::with_capacity(requests.len());
    for Request { name, correlation, fields } in requests {
        // A login can end in the middle of a request, whose later commands could otherwise make a new one.
        let is_revoked = caller.as_ref().is_some_and(|caller| !caller.is_authorized());
        let done = match fields {
            Ok(_) if is_revoked => Err("the login has ended, or may no longer give commands".into()),
            Ok(_) if room == 0 => Err("the answers before this one fill a response: ask again for this one".into()),
            Ok(fields) => commands.carry_out(&name, fields, CommandContext { caller: caller.clone(), room }).await,
            Err(why) => Err(why.into()),
        };
        let answer = entry(&name, correlation, done);
        let len = serde_json::to_vec(&answer).map_or(0, |bytes| bytes.len());
        room = room.saturating_sub(len);
        answers.push(answer);
    }
    answers
}

/// Returns the answer to a request that is refused as a whole.
#[must_use]
pub fn refuse(why: &str) -> Value {
    entry("unknown", None, Err(why.into()))
}

fn entry(name: &str, correlation: Option<Value>, outcome: Result<Value, CommandError>) -> Value {
    let mut entry = json!({"command": name});
    match outcome {
        Ok(data) => entry["data"] = data,
        Err(error) => {
            entry["error"] = error.message.into();
            entry["code"] = error.code.name().into();
        }
    }
    if let Some(correlation) = correlation {
        entry["correlationData"] = correlation;
    }
    entry
}
