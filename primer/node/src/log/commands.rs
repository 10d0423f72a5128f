//! Commands about logs: `$CONTROL/log/v1`. `docs/guides/logs.md` lists them.

use base64::{Engine, engine::general_purpose::STANDARD};
use primer_core::{
    address::Start,
    properties::{Properties, Property},
};
use serde_json::{Map, Value, json};
use tokio::time::{Instant, timeout_at};

use super::{
    definition::LogDefinition,
    error::LogError,
    handle::Log,
    limits::{BEAT, PATIENCE},
    record::Record,
};
use crate::{
    clock::unix_ms_of,
    commands::{Carrying, Commands, PAGE_MAX},
    definition::Definition,
    fields::{Fields, with_changes},
    message::Message,
    node::Node,
};

const COMMANDS: [&str; 11] = [
    "listLogs",
    "getLog",
    "createLog",
    "updateLog",
    "deleteLog",
    "append",
    "read",
    "trim",
    "resetGroup",
    "removeGroup",
    "forceClose",
];

type Outcome = Result<Value, Box<dyn std::error::Error + Send + Sync>>;

#[derive(Debug)]
pub(crate) struct LogCommands(pub(crate) Node);

impl LogCommands {
    pub(crate) const NAME: &str = "log";
}

impl Commands for LogCommands {
    fn carry_out<'c>(&'c self, command: &'c str, fields: Fields, room: usize) -> Carrying<'c> {
        Box::pin(async move { carry_out(&self.0, command, fields, room).await.map_err(|error| error.to_string()) })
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
        "read" => return read(&node.log(&name)?, fields, room).await,
        "trim" => {
            let before = start(&mut fields, "before")?.ok_or("`before` is missing: an offset, a time or an age")?;
            fields.finish()?;
            node.log(&name)?.trim(before).await?;
        }
        "resetGroup" => {
            let (group, to) = (
                node.log(&name)?.group(&fields.text("group")?),
                start(&mut fields, "to")?.ok_or("`to` is missing: an offset, a time or an age")?,
            );
            let (by_key, at_most_once) = (fields.flag("by_key")?, fields.flag("at_most_once")?);
            fields.finish()?;
            let options = Definition { by_key, at_most_once, ..Definition::default() }.group();
            if by_key || at_most_once { group.options(options) } else { group }.reset(to).await?;
        }
        "removeGroup" => {
            let group = fields.text("group")?;
            fields.finish()?;
            node.log(&name)?.group(&group).remove().await?;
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
    let (after, mut shown) = (fields.text_if_any("after")?.unwrap_or_default(), Vec::<Value>::new());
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
    let (topic, producer) = (fields.text_if_any("topic")?, fields.text_if_any("producer")?);
    let sequence = fields.number_if_any("sequence", &(0..=u64::MAX / 2))?;
    fields.finish()?;
    (producer.is_some() == sequence.is_some()).then_some(()).ok_or("`producer` and `sequence` belong together")?;
    let mut messages = Vec::new();
    for (sequence, payload) in (sequence.unwrap_or(0)..).zip(payloads) {
        let message = Message::new(STANDARD.decode(payload).map_err(|why| format!("a payload is not base64: {why}"))?);
        let message = producer.iter().fold(message, |message, producer| {
            message.header("primer-producer", producer).header("primer-seq", &sequence.to_string())
        });
        messages.push(topic.iter().fold(message, Message::topic));
    }
    let mut offsets = Vec::new();
    for appending in messages.iter().map(|message| log.begin(message)).collect::<Result<Vec<_>, _>>()? {
        let (offset, is_new) = appending.offset().await?;
        offsets.push(is_new.then_some(offset));
    }
    Ok(json!({"name": log.name(), "offsets": offsets}))
}

/// Returns a page of records, the offset of the next page, and that of the end.
async fn read(log: &Log, mut fields: Fields, mut room: usize) -> Outcome {
    let (from, to) =
        (start(&mut fields, "from")?.unwrap_or(Start::Earliest), start(&mut fields, "to")?.unwrap_or(Start::Latest));
    let (count, payload_max, waits) = (
        fields.count("max", 20, PAGE_MAX)?,
        fields.count("payload_max", usize::MAX, usize::MAX)?,
        fields.flag("wait")?,
    );
    let is_last = fields.flag("last")?;
    fields.finish()?;
    let mut next = log.offset_of(from).await?;
    if waits {
        let _the_page_is_empty = timeout_at(Instant::now() + BEAT, log.follow(Start::Offset(next)).await?.next()).await;
    }
    let (end, deadline) =
        (log.offset_of(to).await?.min(log.offset_of(Start::Latest).await?), Instant::now() + PATIENCE);
    if is_last {
        next = next.max(end.saturating_sub(count as u64));
    }
    let (mut reader, mut shown, mut skipped) =
        (log.read_between(Start::Offset(next), Start::Offset(end)).await?, Vec::new(), None);
    while shown.len() < count {
        match timeout_at(deadline, reader.next()).await.map_err(|_| LogError::Blocked)? {
            None => break,
            Some(Err(LogError::Skipped { next: offset, missing, .. })) => {
                (next, skipped) = (offset, Some(skipped.unwrap_or(0) + missing));
            }
            Some(Err(_)) if !shown.is_empty() => break,
            Some(record) => {
                let record = record?;
                let one = view(&record, payload_max);
                room = room.saturating_sub(one.to_string().len() + 1);
                if room == 0 && !shown.is_empty() {
                    break;
                }
                next = record.offset + 1;
                shown.push(one);
            }
        }
    }
    Ok(json!({"name": log.name(), "records": shown, "next": next, "end": end, "skipped": skipped}))
}

fn view(record: &Record, payload_max: usize) -> Value {
    let part = record.payload().get(..payload_max).unwrap_or(record.payload());
    let headers = Properties::of(record.message().properties())
        .filter_map(|one| if let Property::User(name, value) = one { Some([name, value]) } else { None });
    json!({
        "offset": record.offset,
        "time_unix_ms": unix_ms_of(record.time),
        "topic": record.topic(),
        "publisher": record.origin().publisher,
        "headers": headers.collect::<Vec<_>>(),
        "bytes": record.payload().len(),
        "payload": STANDARD.encode(part),
        "text": std::str::from_utf8(part).ok().filter(|text| !text.contains('\0')),
    })
}
