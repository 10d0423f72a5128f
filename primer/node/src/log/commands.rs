//! Commands about logs: `$CONTROL/log/v1`. `docs/guides/logs.md` lists them.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use primer_core::{
    address::Start,
    commit::Refused,
    properties::{Properties, Property},
};
use primer_mesh::log::provisional::SeenRecords;
use serde_json::{Map, Value, json};
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    bookmark::Bookmark,
    definition::LogDefinition,
    error::LogError,
    handle::Log,
    limits::{BEAT, RETRY, SEARCH},
    provisional,
    reader::Reader,
    record::Record,
};
use crate::{
    clock::unix_ms_of,
    commands::{Carrying, CommandError, Commands, PAGE_MAX},
    definition::Definition,
    fields::{Caller, Fields, with_changes},
    message::Message,
    node::Node,
};

const COMMANDS: [&str; 12] = [
    "listLogs",
    "getLog",
    "createLog",
    "updateLog",
    "deleteLog",
    "append",
    "read",
    "readLast",
    "trim",
    "resetGroup",
    "removeGroup",
    "forceClose",
];

type Outcome<T = Value> = Result<T, CommandError>;

impl From<LogError> for CommandError {
    fn from(error: LogError) -> Self {
        let message = error.to_string();
        match error {
            LogError::Unknown(_) | LogError::UnknownGroup(_) | LogError::Refused(Refused::NoSuchLog) => {
                Self::not_found(message)
            }
            LogError::Exists(_) => Self::exists(message),
            LogError::Refused(Refused::RecordTooLarge | Refused::InvalidProducer | Refused::InvalidTopic) => {
                message.into()
            }
            LogError::Blocked | LogError::Refused(_) => Self::unavailable(message),
            _ => message.into(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct LogCommands(pub(crate) Node);

impl LogCommands {
    pub(crate) const NAME: &str = "log";
}

impl Commands for LogCommands {
    fn unaudited(&self) -> &'static [&'static str] {
        &["listLogs", "getLog", "append", "read", "readLast"]
    }

    fn carry_out<'c>(&'c self, command: &'c str, fields: Fields, room: usize) -> Carrying<'c> {
        Box::pin(carry_out(&self.0, command, fields, room))
    }
}

async fn carry_out(node: &Node, command: &str, mut fields: Fields, room: usize) -> Outcome {
    if !COMMANDS.contains(&command) {
        return Err(format!("there is no command `{command}`: it is one of {}", COMMANDS.join(", ")).into());
    }
    if command == "listLogs" {
        return list(node, fields, room).await;
    }
    let name = fields.text("name")?;
    match command {
        "createLog" => drop(node.create_log(&name, changed(&LogDefinition::default(), fields)?).await?),
        "updateLog" => node.log(&name)?.redefine(&changed(&node.log(&name)?.info().await?.definition, fields)?).await?,
        "deleteLog" => {
            fields.finish()?;
            let info = node.log(&name)?.info().await?;
            node.delete_log(&name).await?;
            return Ok(json!({"name": name, "messages": info.messages}));
        }
        "append" => return append(&node.log(&name)?, fields).await,
        "read" => return read(&filtered(node, &name, &mut fields)?, fields, room).await,
        "readLast" => return read_last(&filtered(node, &name, &mut fields)?, fields, room).await,
        "trim" => {
            let before = start(&mut fields, "before")?.ok_or("`before` is missing: an offset, a time or an age")?;
            fields.finish()?;
            node.log(&name)?.trim(before).await?;
        }
        "resetGroup" => {
            let group = filtered(node, &name, &mut fields)?.group(&fields.text("group")?);
            let to = start(&mut fields, "to")?.ok_or("`to` is missing: an offset, a time or an age")?;
            let by_key = fields.flag("by_key")?;
            let at_most_once = fields.flag("at_most_once")?;
            fields.finish()?;
            let options = Definition { by_key, at_most_once, ..Definition::default() }.group();
            if by_key || at_most_once { group.options(options) } else { group }.reset(to).await?;
        }
        "removeGroup" => {
            let group = filtered(node, &name, &mut fields)?.group(&fields.text("group")?);
            fields.finish()?;
            group.remove().await?;
        }
        "forceClose" => {
            fields.flag("accept_loss")?.then_some(()).ok_or("records may be lost: say so with `accept_loss`")?;
            fields.finish()?;
            node.log(&name)?.force_close().await?;
        }
        _ => fields.finish()?,
    }
    Ok(json!(node.log(&name)?.info().await?))
}

async fn list(node: &Node, mut fields: Fields, mut room: usize) -> Outcome {
    let after = fields.text_if_any("after")?.unwrap_or_default();
    let mut shown = Vec::<Value>::new();
    fields.finish()?;
    for log in node.log_infos().iter().filter(|info| info.name > after).filter_map(|info| node.log(&info.name).ok()) {
        let Ok(info) = log.info().await.map(|info| json!(info)) else { continue };
        room = room.saturating_sub(info.to_string().len());
        if let Some(last) = shown.last().filter(|_| room == 0) {
            return Ok(json!({"next": last["name"], "logs": shown}));
        }
        shown.push(info);
    }
    Ok(json!({"next": null, "logs": shown}))
}

/// Returns a log with the filter of the field `topic`, if the command has one.
fn filtered(node: &Node, name: &str, fields: &mut Fields) -> Outcome<Log> {
    let filter = fields.text_if_any("topic")?;
    Ok(node.log(name)?.filtered(filter.as_deref().unwrap_or("#"))?)
}

fn changed(base: &LogDefinition, mut fields: Fields) -> Result<LogDefinition, String> {
    let changes = fields.object("definition")?;
    fields.finish()?;
    with_changes(json!(base).as_object().cloned().unwrap_or_else(Map::new), changes)
}

fn start(fields: &mut Fields, name: &'static str) -> Result<Option<Start>, String> {
    let parse = |given: Value| {
        given
            .as_str()
            .map_or_else(|| given.to_string().parse(), str::parse)
            .map_err(|why| format!("`{name}` is {given}: {why}"))
    };
    fields.any(name).map(parse).transpose()
}

async fn append(log: &Log, mut fields: Fields) -> Outcome {
    let payloads: Vec<String> = serde_json::from_value(fields.any("payloads").unwrap_or_default())
        .map_err(|_| "`payloads` is to be a list of texts in base64")?;
    let topic = fields.text_if_any("topic")?;
    let producer = fields.text_if_any("producer")?;
    let sequence = fields.number_if_any("sequence", &(0..=u64::MAX / 2))?;
    let epoch = fields.text_if_any("epoch")?;
    fields.finish()?;
    (producer.is_some() == sequence.is_some()).then_some(()).ok_or("`producer` and `sequence` belong together")?;
    let mut messages = Vec::new();
    for (sequence, payload) in (sequence.unwrap_or(0)..).zip(payloads) {
        let message = Message::new(STANDARD.decode(payload).map_err(|why| format!("a payload is not base64: {why}"))?);
        let message = producer.iter().fold(message, |message, producer| {
            message.header("primer-producer", producer).header("primer-seq", &sequence.to_string())
        });
        let message = epoch.iter().fold(message, |message, epoch| message.header("primer-epoch", epoch));
        messages.push(topic.iter().fold(message, Message::topic));
    }
    let mut offsets = Vec::new();
    for appending in messages.iter().map(|message| log.begin(message)).collect::<Result<Vec<_>, _>>()? {
        let (offset, is_new) = appending.offset().await.map_err(LogError::from)?;
        offsets.push(is_new.then_some(offset));
    }
    Ok(json!({"name": log.name(), "offsets": offsets}))
}

/// Records for the answer to one command.
struct Shown {
    records: Vec<Value>,
    /// Number of records that the caller may not read.
    hidden: u64,
    records_max: usize,
    payload_max: usize,
    /// Bytes that are left in the answer.
    room: usize,
    caller: Option<Arc<dyn Caller>>,
}

impl Shown {
    fn new(fields: &mut Fields, room: usize) -> Result<Self, String> {
        Ok(Self {
            records: Vec::new(),
            hidden: 0,
            records_max: fields.count("max", 20, PAGE_MAX)?,
            payload_max: fields.count("payload_max", usize::MAX, usize::MAX)?,
            room,
            caller: fields.caller.clone(),
        })
    }

    /// Adds a record, or counts it as hidden. Returns false if the record has to wait for the next page.
    fn add(&mut self, record: &Record) -> bool {
        if self.caller.as_ref().is_some_and(|caller| !caller.may_read(record.topic())) {
            self.hidden += 1;
            return true;
        }
        let one = view(record, self.payload_max);
        self.room = self.room.saturating_sub(one.to_string().len() + 1);
        let fits = self.room > 0 || self.records.is_empty();
        if fits {
            self.records.push(one);
        }
        fits
    }
}

/// Returns a page of records, the offset of the next page, and that of the end. With a filter, a page can be empty
/// before the end, because no command searches for longer than [`SEARCH`].
///
/// With the field `provisional`, the records of the outbox follow the end of the log. The answer has the value of that
/// field for the next page.
async fn read(log: &Log, mut fields: Fields, room: usize) -> Outcome {
    let from = start(&mut fields, "from")?.unwrap_or(Start::Earliest);
    let to = start(&mut fields, "to")?.unwrap_or(Start::Latest);
    let mut shown = Shown::new(&mut fields, room)?;
    let waits = fields.flag("wait")?;
    let is_last = fields.flag("last")?;
    let token = fields.text_if_any("provisional")?;
    fields.finish()?;
    let log = &if token.is_some() { log.provisional() } else { log.clone() };
    let shared = log.logs().find(log.name()).await?;
    let mut seen = match token.as_deref() {
        None | Some("earliest") => None,
        Some("latest") => provisional::all_so_far(log.logs(), &shared),
        Some(token) => {
            Some(SeenRecords::from_token(token).ok_or("`provisional` is earliest, latest, or as in the last page")?)
        }
    };
    let at = |offset| Bookmark::at(Start::Offset(offset));
    if is_last && log.filter.is_some() {
        return Err("`last` and `topic` do not go together: give `from` an age, such as 1h".into());
    }
    // The first page of a caller has no token yet, and has to tell of the provisional records.
    let end = log.provisional().offset_up_to_end(to).await?;
    let mut next = match from {
        Start::Latest => log.provisional().offset_up_to_end(from).await?,
        _ => log.offset_of(from).await?,
    };
    if is_last {
        next = next.max(end.saturating_sub(shown.records_max as u64));
    }
    // A reader without an end keeps its place before records that are out of reach, and gets them when they return.
    let follows = waits && to == Start::Latest;
    let mut reader = Reader::new(log, at(next), seen.clone(), (!follows).then_some(end));
    let mut skipped = None;
    let mut deadline = Instant::now() + if follows { BEAT } else { SEARCH };
    while shown.records.len() < shown.records_max && Instant::now() < deadline {
        match timeout_at(deadline, reader.next()).await {
            Ok(None) | Err(_) => {
                next = next.max(reader.position().unwrap_or(0));
                seen = reader.seen().cloned();
                break;
            }
            Ok(Some(Err(LogError::Skipped { next: offset, missing, .. }))) => {
                next = offset;
                *skipped.get_or_insert(0) += missing;
            }
            Ok(Some(Err(_))) if !shown.records.is_empty() => break,
            Ok(Some(record)) => {
                let record = record?;
                if !shown.add(&record) {
                    break;
                }
                next = next.max(reader.position().unwrap_or(0));
                seen = reader.seen().cloned();
                if follows {
                    deadline = deadline.min(Instant::now() + RETRY);
                }
            }
        }
    }
    let end = end.max(reader.position().unwrap_or(0));
    let Shown { records, hidden, .. } = shown;
    let has_provisional = shared.state.lock().is_provisional(log.logs().clock.now_ms());
    let token = token.map(|_| seen.as_ref().map_or_else(|| "earliest".to_owned(), SeenRecords::to_token));
    Ok(json!({
        "name": log.name(), "records": records, "next": next, "end": end, "skipped": skipped, "hidden": hidden,
        "has_provisional": has_provisional, "provisional": token,
    }))
}

/// Returns a page of the last records of topics. Unless `is_complete` is true, the caller asks again with `after`.
async fn read_last(log: &Log, mut fields: Fields, room: usize) -> Outcome {
    let mut after = fields.text_if_any("after")?;
    let mut shown = Shown::new(&mut fields, room)?;
    fields.finish()?;
    // The first search in a large log takes longer than a client waits. The next command continues it.
    let found = timeout(SEARCH, log.last_records(after.as_deref(), shown.records_max)).await.ok().transpose()?;
    let is_complete = found.as_ref().is_some_and(Vec::is_empty);
    if let Some(last) = found.iter().flatten().take_while(|record| shown.add(record)).last() {
        after = Some(last.topic().to_owned());
    }
    let Shown { records, hidden, .. } = shown;
    Ok(json!({"name": log.name(), "records": records, "after": after, "is_complete": is_complete, "hidden": hidden}))
}

fn view(record: &Record, payload_max: usize) -> Value {
    let part = record.payload().get(..payload_max).unwrap_or(record.payload());
    let headers = Properties::of(record.message().properties())
        .filter_map(|one| if let Property::User(name, value) = one { Some([name, value]) } else { None });
    json!({
        "offset": (!record.is_provisional()).then_some(record.offset),
        "time_unix_ms": unix_ms_of(record.time),
        "topic": record.topic(),
        "publisher": record.origin().publisher,
        "headers": headers.collect::<Vec<_>>(),
        "bytes": record.payload().len(),
        "payload": STANDARD.encode(part),
        "text": std::str::from_utf8(part).ok().filter(|text| !text.contains('\0')),
    })
}
