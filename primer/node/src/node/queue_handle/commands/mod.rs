//! Queue commands (`$CONTROL/queue/v1`), executed by [`call`](crate::frontend::command::call). All changes are durable
//! on return.

mod answers;
pub(crate) mod counts;
mod requests;

use primer_core::{queue::name, topic::check_filter};
use primer_diagnostic::Context;

pub use self::{answers::*, counts::gather_counts, requests::*};
use super::{QueueInfo, catalog::NOT_STORED};
use crate::{
    clock::time_of,
    commands::{
        CommandContext, CommandError, CommandRouter, DefinitionKind,
        page::{MESSAGES_DEFAULT, PAGE_MAX, PageBuilder, within},
    },
    node::{Node, queue_handle::Queue},
    queue::{Browse, Page, QueueError, definitions},
};

/// Maximum request size in bytes. Queue definitions are small.
const REQUEST_BYTES_MAX: usize = 64 * 1024;

/// Default number of queues in a list.
const LIST_DEFAULT: usize = 100;

/// Maximum payload bytes per message in a response. Consumers receive the full payload.
const PAYLOAD_BYTES_MAX: usize = 64 * 1024;

type QueueCommandResult<T> = Result<T, CommandError>;

impl From<QueueError> for CommandError {
    fn from(error: QueueError) -> Self {
        let message = primer_diagnostic::Diagnostic::from(error.clone());
        match error {
            QueueError::Unknown(_) => Self::not_found(message),
            QueueError::Exists(_) => Self::exists(message),
            QueueError::OutOfReach(_) => Self::unavailable(message),
            _ => message.into(),
        }
    }
}

pub(crate) fn router(node: Node) -> CommandRouter<Node> {
    CommandRouter::new(move || Some(node.clone()))
        .with_request_bytes_max(REQUEST_BYTES_MAX)
        .on_with_context(list)
        .on(get)
        .on(create)
        .on(update)
        .on(delete)
        .on(purge)
        .on(pause)
        .on(resume)
        .on(move_messages)
        .on_with_context(browse)
        .on(remove_group)
        .on(totals)
}

async fn list(node: Node, request: ListQueues, context: CommandContext) -> QueueCommandResult<QueueList> {
    let limit = within("limit", request.limit, LIST_DEFAULT, 1..=PAGE_MAX)?;
    let queues = node.queues(request.after.as_deref(), limit);
    catch_up(&queues).await;
    let mut page = PageBuilder::new(context.response_bytes_max);
    for queue in &queues {
        if !page.add(QueueSummary::of(queue).await) {
            break;
        }
    }
    let has_more = queues.len() == limit || page.items.len() < queues.len();
    let next = page.items.last().filter(|_| has_more).map(|last| last.name.clone());
    let missing = gather_counts(&node, page.items.iter_mut().collect(), request.node.as_deref()).await?;
    Ok(QueueList { queues: page.items, next, missing })
}

async fn get(node: Node, GetQueue { name, node: only }: GetQueue) -> QueueCommandResult<QueueDetails> {
    catch_up(registered(&node, &name).as_slice()).await;
    let mut details = QueueDetails::of(&existing(&node, &name)?).await;
    details.missing = gather_counts(&node, vec![&mut details.summary], only.as_deref()).await?;
    Ok(details)
}

async fn create(node: Node, CreateQueue { name, definition }: CreateQueue) -> QueueCommandResult<QueueDetails> {
    let definition = definition.unwrap_or_default().apply(&node.backend().default_definition_for(&name))?;
    if node.find_queue(&name).is_some_and(|queue| *queue.definition() != definition) {
        check_unmanaged(&node, &name)?;
    }
    let details = QueueDetails::of(&node.create_queue(&name, definition)?).await;
    sync_definition_change(&node, &name).await?;
    Ok(details)
}

async fn update(node: Node, UpdateQueue { name, definition }: UpdateQueue) -> QueueCommandResult<QueueDetails> {
    if definition.0.is_empty() {
        return Err("`definition` must contain at least one setting".into());
    }
    let queue = existing(&node, &name)?;
    check_unmanaged(&node, &name)?;
    check_pattern_unmanaged(&node, &queue)?;
    queue.redefine(definition.apply(&*queue.definition())?)?;
    sync_definition_change(&node, &name).await?;
    Ok(QueueDetails::of(&queue).await)
}

async fn delete(node: Node, DeleteQueue { name }: DeleteQueue) -> QueueCommandResult<RemovedMessages> {
    catch_up(registered(&node, &name).as_slice()).await;
    existing(&node, &name)?;
    check_unmanaged(&node, &name)?;
    let messages = node.delete_queue(&name)? as u64;
    sync_definition_change(&node, &name).await?;
    Ok(RemovedMessages { name, messages })
}

async fn purge(node: Node, PurgeQueue { name }: PurgeQueue) -> QueueCommandResult<RemovedMessages> {
    let messages = existing(&node, &name)?.purge().await? as u64;
    settle(&node, &name).await?;
    Ok(RemovedMessages { name, messages })
}

async fn pause(node: Node, PauseQueue { name }: PauseQueue) -> QueueCommandResult<QueuePause> {
    existing(&node, &name)?.pause();
    settle(&node, &name).await?;
    Ok(QueuePause { name, is_paused: true })
}

async fn resume(node: Node, ResumeQueue { name }: ResumeQueue) -> QueueCommandResult<QueuePause> {
    existing(&node, &name)?.resume();
    settle(&node, &name).await?;
    Ok(QueuePause { name, is_paused: false })
}

async fn move_messages(node: Node, MoveMessages { from, to, max }: MoveMessages) -> QueueCommandResult<MovedMessages> {
    let max = within("max", max, usize::MAX, 1..=usize::MAX)?;
    let source = existing(&node, &from)?;
    let target = resolve_move_target(&node, &from, to.as_deref())?;
    let counts = source.move_to(target.as_ref(), max).await?;
    settle(&node, &from).await?;
    Ok(MovedMessages { from, to, counts })
}

/// Returns `None` if dead letters should be returned to their original queues.
fn resolve_move_target(node: &Node, from: &str, to: Option<&str>) -> QueueCommandResult<Option<Queue>> {
    match to {
        None if from.starts_with(name::LOG_DEAD_LETTER_PREFIX) => Err(CommandError::invalid(
            "`to` is required: returning records to their log would redeliver them to all groups",
        )
        .with_hint("move the records to a queue, or consume them from the dead-letter queue")),
        None if from.starts_with(name::DEAD) => Ok(None),
        None => Err(format!("`to` is required because {from:?} is not a dead-letter queue").into()),
        Some(to) if to == from => Err(format!("cannot move messages from queue {from:?} to itself").into()),
        Some(to) if node.backend().knows_queue(to) => Ok(Some(node.queue(to)?)),
        Some(to) => Err(QueueError::Unknown(to.to_owned()).into()),
    }
}

async fn browse(node: Node, request: BrowseQueue, context: CommandContext) -> QueueCommandResult<BrowsedMessages> {
    if let Some(filter) = &request.topic {
        check_filter(filter).map_err(|why| format!("invalid `topic` filter {filter:?}: {why}"))?;
    }
    let payload_max = within("payload_max", request.payload_max, PAYLOAD_BYTES_MAX, 0..=PAYLOAD_BYTES_MAX)?;
    let browse = Browse {
        from: request.from.unwrap_or_default(),
        messages_max: within("max", request.max, MESSAGES_DEFAULT, 1..=PAGE_MAX)?,
        topic: request.topic,
        since: request.since_unix_ms.map(time_of),
        until: request.until_unix_ms.map(time_of),
        header: request.header.map(|header| (header.name, header.value)),
    };
    let Page { messages, mut next, unreadable, is_partial } = existing(&node, &request.name)?.browse(&browse).await;
    if is_partial && messages.is_empty() {
        return Err(QueueError::OutOfReach(request.name).into());
    }
    let mut page = PageBuilder::new(context.response_bytes_max);
    for seen in &messages {
        if !page.add(QueuedMessage::of(seen, payload_max, &node.parts.services.clock)) {
            next = Some(browse.from.resumed_at(seen.envelope.position()));
            break;
        }
    }
    Ok(BrowsedMessages { name: request.name, messages: page.items, next, unreadable, is_partial })
}

async fn remove_group(
    node: Node,
    RemoveQueueGroup { name, group }: RemoveQueueGroup,
) -> QueueCommandResult<RemovedGroup> {
    let queue = existing(&node, &name)?;
    if !queue.info().groups.iter().any(|known| known.name == group) {
        return Err(CommandError::not_found(format!("group {group:?} not found in queue {name:?}")));
    }
    queue.group(&group)?.remove();
    settle(&node, &name).await?;
    Ok(RemovedGroup { name, group })
}

async fn totals(node: Node, request: GetTotals) -> QueueCommandResult<QueueTotals> {
    let (counts, missing) = counts::total(&node, request.node.as_deref()).await?;
    let mut totals =
        QueueTotals { counts, missing, uptime_ms: node.parts.services.clock.now_ms(), ..QueueTotals::default() };
    visit_all(&node, |info| totals.add(info)).await;
    Ok(totals)
}

/// Visits all queues, yielding to other tasks after each page.
async fn visit_all(node: &Node, mut visit: impl FnMut(&QueueInfo)) {
    let mut page = node.queues(None, PAGE_MAX);
    while let Some(last) = page.last() {
        page.iter().for_each(|queue| visit(&queue.info()));
        tokio::task::yield_now().await;
        page = node.queues(Some(last.name()), PAGE_MAX);
    }
}

fn check_unmanaged(node: &Node, name: &str) -> QueueCommandResult<()> {
    node.backend().definition_files().check_unmanaged(&DefinitionKind::Queue.key(name))
}

/// Rejects an update that would silently detach a queue from a pattern in a file.
fn check_pattern_unmanaged(node: &Node, queue: &Queue) -> QueueCommandResult<()> {
    let patterns = node.parts.queues.registry.patterns();
    let pattern = patterns.closest(queue.name()).filter(|_| !queue.shared_queue.state.lock().is_own);
    let Some(pattern) = pattern.map(|pattern| DefinitionKind::Queue.key(pattern)) else { return Ok(()) };
    let Some(file) = node.backend().definition_files().containing(&pattern).into_iter().next() else { return Ok(()) };
    let key = DefinitionKind::Queue.key(queue.name());
    Err(CommandError::invalid(format!("cannot change {key} because it is defined by [{pattern}] in {file}"))
        .with_hint(format!("edit that table or add [{key}] to the file, then run `primer reload`")))
}

fn existing(node: &Node, name: &str) -> QueueCommandResult<Queue> {
    node.find_queue(name).ok_or_else(|| QueueError::Unknown(name.to_owned()).into())
}

/// Looks up a queue, even if it is deleted or not yet known on this node.
fn registered(node: &Node, name: &str) -> Option<Queue> {
    node.parts.queues.registry.get(name).map(|queue| Queue::new(node.clone(), queue))
}

/// Waits until these queues' statistics include all acknowledged messages, even on a node that doesn't hold them.
async fn catch_up(queues: &[Queue]) {
    let asked: Vec<_> = queues
        .iter()
        .filter(|queue| !queue.info().is_holder)
        .filter_map(|queue| queue.backend().known_everywhere())
        .collect();
    for answer in asked {
        // The leader's reply carries its statistics. If there is no reply, fall back to the last known ones.
        let _ = answer.wait().await;
    }
}

/// Like [`settle`], but for a queue that was created, redefined or deleted.
async fn sync_definition_change(node: &Node, name: &str) -> QueueCommandResult<()> {
    definitions::persist_in_memory_definition(&node.parts.queues, name).context(NOT_STORED)?;
    settle(node, name).await
}

/// Waits until a change to a queue has reached the other nodes and the disk.
async fn settle(node: &Node, name: &str) -> QueueCommandResult<()> {
    if let Some(known) = registered(node, name).and_then(|queue| queue.backend().known_everywhere()) {
        // Offline nodes learn of the change when they return.
        let _ = known.wait().await;
    }
    node.sync().await.map_err(|_| CommandError::not_stored())
}

#[cfg(test)]
mod tests;
