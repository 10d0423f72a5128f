//! Parser of commands on queues. A refusal is a sentence that names the error and the allowed values.

use serde_json::{Map, Value};

use crate::{
    Browse, BrowseFrom, Definition,
    clock::time_of,
    commands::PAGE_MAX,
    fields::{Fields, with_changes},
    info::Position,
};

/// Default number of queues in a list.
const LIST_DEFAULT: usize = 100;

/// Default number of messages on a page.
const BROWSE_DEFAULT: usize = 20;

/// Maximum number of payload bytes of a message in an answer. Consumers get the whole payload.
const PAYLOAD_BYTES_MAX: usize = 64 * 1024;

/// Command on queues.
#[derive(Debug)]
pub(super) enum Command {
    ListQueues {
        after: Option<String>,
        limit: usize,
    },
    GetQueue {
        name: String,
    },
    CreateQueue {
        name: String,
        definition: Map<String, Value>,
    },
    UpdateQueue {
        name: String,
        definition: Map<String, Value>,
    },
    DeleteQueue {
        name: String,
    },
    PurgeQueue {
        name: String,
    },
    PauseQueue {
        name: String,
    },
    ResumeQueue {
        name: String,
    },
    /// Without `to`, each dead letter returns to its original queue.
    MoveMessages {
        from: String,
        to: Option<String>,
        max: usize,
    },
    Browse {
        name: String,
        browse: Browse,
        payload_max: usize,
    },
    RemoveGroup {
        name: String,
        group: String,
    },
    Stats,
}

const COMMANDS: [&str; 12] = [
    "listQueues",
    "getQueue",
    "createQueue",
    "updateQueue",
    "deleteQueue",
    "purgeQueue",
    "pauseQueue",
    "resumeQueue",
    "moveMessages",
    "browse",
    "removeGroup",
    "stats",
];

/// Parses a command on queues.
///
/// # Errors
/// Returns a sentence that names the error and the allowed values.
pub(super) fn command(name: &str, mut fields: Fields) -> Result<Command, String> {
    let command = match name {
        "listQueues" => Command::ListQueues {
            after: fields.text_if_any("after")?,
            limit: fields.count("limit", LIST_DEFAULT, PAGE_MAX)?,
        },
        "getQueue" => Command::GetQueue { name: fields.text("name")? },
        "createQueue" => Command::CreateQueue { name: fields.text("name")?, definition: fields.object("definition")? },
        "updateQueue" => {
            let name = fields.text("name")?;
            let definition = fields.object("definition")?;
            if definition.is_empty() {
                return Err("`definition` is missing: an object with what is to change".to_owned());
            }
            Command::UpdateQueue { name, definition }
        }
        "deleteQueue" => Command::DeleteQueue { name: fields.text("name")? },
        "purgeQueue" => Command::PurgeQueue { name: fields.text("name")? },
        "pauseQueue" => Command::PauseQueue { name: fields.text("name")? },
        "resumeQueue" => Command::ResumeQueue { name: fields.text("name")? },
        "moveMessages" => Command::MoveMessages {
            from: fields.text("from")?,
            to: fields.text_if_any("to")?,
            max: fields.count("max", usize::MAX, usize::MAX)?,
        },
        "browse" => browse(&mut fields)?,
        "removeGroup" => Command::RemoveGroup { name: fields.text("name")?, group: fields.text("group")? },
        "stats" => Command::Stats,
        _ => return Err(format!("there is no command `{name}`: it is one of {}", COMMANDS.join(", "))),
    };
    fields.finish()?;
    Ok(command)
}

fn browse(fields: &mut Fields) -> Result<Command, String> {
    let name = fields.text("name")?;
    let topic = fields.text_if_any("topic")?;
    if let Some(filter) = &topic {
        primer_core::topic::check_filter(filter)
            .map_err(|error| format!("`topic` is to be a topic filter, and {filter:?} is none: {error}"))?;
    }
    let any = 0..=u64::MAX;
    let browse = Browse {
        from: from(fields.any("from"))?,
        messages_max: fields.count("max", BROWSE_DEFAULT, PAGE_MAX)?,
        topic,
        since: fields.number_if_any("since_unix_ms", &any)?.map(time_of),
        until: fields.number_if_any("until_unix_ms", &any)?.map(time_of),
        header: header(fields.any("header"))?,
    };
    let most = PAYLOAD_BYTES_MAX;
    let given = fields.number_if_any("payload_max", &(0..=most as u64))?;
    let payload_max = given.and_then(|given| usize::try_from(given).ok()).unwrap_or(most);
    Ok(Command::Browse { name, browse, payload_max })
}

/// Parses the start of a page. Accepts the `next` value of an earlier answer.
fn from(given: Option<Value>) -> Result<BrowseFrom, String> {
    let wrong = |given: &Value| {
        format!("`from` is to be \"oldest\", \"newest\", a position, or {{\"before\": a position}}, and is {given}")
    };
    let Some(given) = given else { return Ok(BrowseFrom::Oldest) };
    let before = given.as_object().filter(|object| object.len() == 1).and_then(|object| object.get("before")?.as_u64());
    match (given.as_str(), given.as_u64(), before) {
        (Some("oldest"), ..) => Ok(BrowseFrom::Oldest),
        (Some("newest"), ..) => Ok(BrowseFrom::Newest),
        (_, Some(position), _) => Ok(BrowseFrom::Position(Position(position))),
        (.., Some(position)) => Ok(BrowseFrom::Before(Position(position))),
        _ => Err(wrong(&given)),
    }
}

/// Parses `{"name": ..., "value": ...}`. Without a value, every value matches.
fn header(given: Option<Value>) -> Result<Option<(String, Option<String>)>, String> {
    let Some(given) = given else { return Ok(None) };
    let Value::Object(object) = given else {
        return Err(format!("`header` is to be {{\"name\": ..., \"value\": ...}}, and is {given}"));
    };
    let mut fields = Fields::new(object);
    let read = (|| {
        let header = (fields.text("name")?, fields.text_if_any("value")?);
        fields.finish()?;
        Ok(header)
    })();
    read.map(Some).map_err(|why: String| format!("`header`: {why}"))
}

/// Returns a definition with some fields changed. Each field is also parsed alone, so that an error names the field.
pub(super) fn changed(base: &Definition, changes: Map<String, Value>) -> Result<Definition, String> {
    let Ok(Value::Object(mut all)) = serde_json::to_value(base) else { return Ok(base.clone()) };
    // Left out while unset, because older versions refuse fields that they do not know.
    for field in ["prefetch", "copies", "short", "copy_sync"] {
        all.entry(field).or_insert(Value::Null);
    }
    for field in ["explicit_ack", "local"] {
        all.entry(field).or_insert(false.into());
    }
    all.entry("groups").or_insert(Map::new().into());
    with_changes(all, changes)
}
