//! Log commands: `$CONTROL/log/v1`. Execute them with [`call`](crate::frontend::command::call).

mod answers;
mod requests;

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use primer_core::{address::Start, commit::Refused};
use primer_mesh::log::provisional::SeenRecords;
use tokio::time::{Instant, timeout, timeout_at};

pub use self::{answers::*, requests::*};
use super::{
    bookmark::Bookmark,
    definition::LogDefinition,
    error::LogError,
    handle::Log,
    info::LogInfo,
    limits::{BEAT, RETRY, SEARCH},
    provisional,
    reader::Reader,
    record::Record,
};
use crate::{
    commands::{
        CommandCaller, CommandContext, CommandError, CommandRouter, DefinitionKind,
        page::{MESSAGES_DEFAULT, PAGE_MAX, PageBuilder, within},
    },
    definition::Definition,
    log::host::LogHost,
    message::Message,
    services::Handle,
    table::definition_files::DefinitionFiles,
};

/// The largest allowed starting sequence number for a producer, which leaves space for the numbers that follow.
const SEQUENCE_MAX: u64 = u64::MAX / 2;

type CommandResult<T> = Result<T, CommandError>;

impl From<LogError> for CommandError {
    fn from(error: LogError) -> Self {
        let message = primer_diagnostic::Diagnostic::from(error.clone());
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

pub(crate) fn router(host: Handle<LogHost>) -> CommandRouter<Handle<LogHost>> {
    CommandRouter::new(move || Some(host.handle()))
        .on_with_context(list)
        .on(get)
        .on(create)
        .on(update)
        .on(delete)
        .on(append)
        .on_with_context(read)
        .on_with_context(read_last)
        .on(trim)
        .on(reset_group)
        .on(remove_group)
        .on(force_close)
}

async fn list(host: Handle<LogHost>, request: ListLogs, context: CommandContext) -> CommandResult<LogList> {
    let after = request.after.unwrap_or_default();
    let mut page = PageBuilder::new(context.response_bytes_max);
    for known in host.log_infos().into_iter().filter(|known| known.name > after) {
        let Ok(log) = info(&host, &known.name).await else { continue }; // just deleted
        if !page.add(log) {
            return Ok(LogList { next: page.items.last().map(|last| last.name.clone()), logs: page.items });
        }
    }
    Ok(LogList { next: None, logs: page.items })
}

async fn get(host: Handle<LogHost>, GetLog { name }: GetLog) -> CommandResult<LogInfo> {
    info(&host, &name).await
}

async fn create(host: Handle<LogHost>, CreateLog { name, definition }: CreateLog) -> CommandResult<LogInfo> {
    let definition = definition.unwrap_or_default().apply(&LogDefinition::default())?;
    if let Err(error) = host.create_log(&name, definition).await {
        check_unmanaged(&host, &name)?;
        return Err(error.into());
    }
    info(&host, &name).await
}

async fn update(host: Handle<LogHost>, UpdateLog { name, definition }: UpdateLog) -> CommandResult<LogInfo> {
    check_unmanaged(&host, &name)?;
    let definition = definition.apply(&info(&host, &name).await?.definition)?;
    host.log(&name)?.redefine(&definition).await?;
    info(&host, &name).await
}

async fn delete(host: Handle<LogHost>, DeleteLog { name }: DeleteLog) -> CommandResult<DeletedLog> {
    check_unmanaged(&host, &name)?;
    let messages = info(&host, &name).await?.messages;
    host.delete_log(&name).await?;
    Ok(DeletedLog { name, messages })
}

async fn trim(host: Handle<LogHost>, TrimLog { name, before }: TrimLog) -> CommandResult<LogInfo> {
    host.log(&name)?.trim(before.start("before")?).await?;
    info(&host, &name).await
}

async fn reset_group(host: Handle<LogHost>, request: ResetGroup) -> CommandResult<LogInfo> {
    let ResetGroup { name, group, topic, to, by_key, at_most_once } = request;
    let mut group = filtered(&host, &name, topic.as_deref())?.group(&group);
    if by_key || at_most_once {
        group = group.options(Definition { by_key, at_most_once, ..Definition::default() }.group());
    }
    group.reset(to.start("to")?).await?;
    info(&host, &name).await
}

async fn remove_group(
    host: Handle<LogHost>,
    RemoveLogGroup { name, group, topic }: RemoveLogGroup,
) -> CommandResult<LogInfo> {
    filtered(&host, &name, topic.as_deref())?.group(&group).remove().await?;
    info(&host, &name).await
}

async fn force_close(host: Handle<LogHost>, ForceClose { name, accept_loss }: ForceClose) -> CommandResult<LogInfo> {
    if !accept_loss {
        return Err(
            CommandError::invalid("force-closing a log may lose records").with_hint("set `accept_loss` to confirm")
        );
    }
    host.log(&name)?.force_close().await?;
    info(&host, &name).await
}

fn check_unmanaged(host: &LogHost, name: &str) -> CommandResult<()> {
    DefinitionFiles(&host.tables).check_unmanaged(&DefinitionKind::Log.key(name))
}

async fn info(host: &Arc<LogHost>, name: &str) -> CommandResult<LogInfo> {
    Ok(host.log(name)?.info().await?)
}

fn filtered(host: &Arc<LogHost>, name: &str, topic: Option<&str>) -> CommandResult<Log> {
    Ok(host.log(name)?.filtered(topic.unwrap_or("#"))?)
}

async fn append(host: Handle<LogHost>, request: AppendRecords) -> CommandResult<AppendedRecords> {
    let AppendRecords { name, payloads, topic, producer, sequence, epoch } = request;
    let log = host.log(&name)?;
    if producer.is_some() != sequence.is_some() {
        return Err("`producer` and `sequence` must be specified together".into());
    }
    let first = sequence.unwrap_or(0);
    if first > SEQUENCE_MAX {
        return Err(format!("`sequence` must be between 0 and {SEQUENCE_MAX}, got {first}").into());
    }
    let mut messages = Vec::new();
    for (sequence, payload) in (first..).zip(payloads) {
        let message =
            Message::new(STANDARD.decode(payload).map_err(|why| format!("payload is not valid base64: {why}"))?);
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
    Ok(AppendedRecords { name, offsets })
}

/// Collects the records for one command's response.
struct RecordPageBuilder {
    page: PageBuilder<LogRecord>,
    /// Number of records that the caller is not authorized to read.
    hidden: u64,
    records_max: usize,
    payload_max: usize,
    caller: Option<Arc<dyn CommandCaller>>,
}

impl RecordPageBuilder {
    fn new(records_max: Option<usize>, payload_max: Option<usize>, context: CommandContext) -> CommandResult<Self> {
        Ok(Self {
            page: PageBuilder::new(context.response_bytes_max),
            hidden: 0,
            records_max: within("max", records_max, MESSAGES_DEFAULT, 1..=PAGE_MAX)?,
            payload_max: within("payload_max", payload_max, usize::MAX, 1..=usize::MAX)?,
            caller: context.caller,
        })
    }

    /// Adds a record or counts it as hidden. Returns false if the record must wait for the next page.
    fn add(&mut self, record: &Record) -> bool {
        if self.caller.as_ref().is_some_and(|caller| !caller.may_read(record.topic())) {
            self.hidden += 1;
            return true;
        }
        self.page.add(LogRecord::of(record, self.payload_max))
    }
}

/// With a filter, a page before the end can be empty, because a command never searches for longer than [`SEARCH`].
async fn read(host: Handle<LogHost>, request: ReadRecords, context: CommandContext) -> CommandResult<LogRecords> {
    let log = filtered(&host, &request.name, request.topic.as_deref())?;
    let from = request.from.map_or(Ok(Start::Earliest), |from| from.start("from"))?;
    let to = request.to.map_or(Ok(Start::Latest), |to| to.start("to"))?;
    let since_unix_ms = log.logs().time_of(from).or(request.since_unix_ms);
    let until_unix_ms = log.logs().time_of(to).or(request.until_unix_ms);
    check_selection(since_unix_ms.zip(until_unix_ms), request.last && log.filter.is_some())?;
    let mut shown = RecordPageBuilder::new(request.max, request.payload_max, context)?;
    let token = request.provisional;
    let log = &if token.is_some() { log.provisional() } else { log };
    let shared = log.logs().find(log.name()).await?;
    let mut seen = seen_records(token.as_deref(), || provisional::all_so_far(log.logs(), &shared))?;
    let at = |offset| Bookmark::at(Start::Offset(offset));
    // A caller's first page has no token yet, but must still report whether there are provisional records.
    let end = log.provisional().offset_up_to_end(to).await?;
    let mut next = match from {
        Start::Latest => log.provisional().offset_up_to_end(from).await?,
        _ => log.offset_of(from).await?,
    };
    if request.last {
        next = next.max(end.saturating_sub(shown.records_max as u64));
    }
    // An open-ended reader keeps its position before unreachable records, and receives them once they are available
    // again.
    let follows = request.wait && to == Start::Latest;
    let times = since_unix_ms.unwrap_or(0)..until_unix_ms.unwrap_or(u64::MAX);
    let mut reader = Reader::new(log, at(next), seen.clone(), (!follows).then_some(end), times);
    let mut skipped = None;
    let mut deadline = Instant::now() + if follows { BEAT } else { SEARCH };
    while shown.page.items.len() < shown.records_max && Instant::now() < deadline {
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
            Ok(Some(Err(_))) if !shown.page.items.is_empty() => break,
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
    let has_provisional = shared.state.lock().is_provisional(log.logs().clock.now_ms());
    let provisional = token.map(|_| seen.as_ref().map_or_else(|| "earliest".to_owned(), SeenRecords::to_token));
    let RecordPageBuilder { page, hidden, .. } = shown;
    Ok(LogRecords {
        name: request.name,
        records: page.items,
        next,
        end,
        since_unix_ms: since_unix_ms.filter(|_| !follows || next < end), // a follower that has caught up gets all

        until_unix_ms,
        skipped,
        hidden,
        has_provisional,
        provisional,
    })
}

fn check_selection(times: Option<(u64, u64)>, has_last_and_topic: bool) -> CommandResult<()> {
    if times.is_some_and(|(since, until)| since >= until) {
        return Err(CommandError::invalid("empty time range: `from` must be before `to`")
            .with_hint("a date without a time means the start of that day"));
    }
    if has_last_and_topic {
        return Err(CommandError::invalid("`last` cannot be combined with `topic`")
            .with_hint("set `from` to an age instead, such as 1h"));
    }
    Ok(())
}

/// Parses a request's `provisional` token into the provisional records that the caller has seen.
fn seen_records(
    token: Option<&str>,
    all_so_far: impl FnOnce() -> Option<SeenRecords>,
) -> CommandResult<Option<SeenRecords>> {
    match token {
        None | Some("earliest") => Ok(None),
        Some("latest") => Ok(all_so_far()),
        Some(token) => SeenRecords::from_token(token).map(Some).ok_or_else(|| {
            format!("`provisional` must be earliest, latest or the value from the last page, got {token:?}").into()
        }),
    }
}

async fn read_last(
    host: Handle<LogHost>,
    request: ReadLastRecords,
    context: CommandContext,
) -> CommandResult<LastRecords> {
    let ReadLastRecords { name, topic, mut after, max, payload_max } = request;
    let log = filtered(&host, &name, topic.as_deref())?;
    let mut shown = RecordPageBuilder::new(max, payload_max, context)?;
    // The first search of a large log takes longer than a client will wait. The next command resumes it.
    let found = timeout(SEARCH, log.last_records(after.as_deref(), shown.records_max)).await.ok().transpose()?;
    let is_complete = found.as_ref().is_some_and(Vec::is_empty);
    if let Some(last) = found.iter().flatten().take_while(|record| shown.add(record)).last() {
        after = Some(last.topic().to_owned());
    }
    Ok(LastRecords { name, records: shown.page.items, after, is_complete, hidden: shown.hidden })
}
