//! Execution of a command on the node. All changes are durable on return.

pub(crate) mod common_queues;
mod parse;
mod view;

use primer_core::queue::name;
use serde_json::{Map, Value, json};

use self::parse::Command;
use crate::{
    Browse, Node, Queue,
    commands::{Carrying, CommandError, Commands, PAGE_MAX},
    error::QueueError,
    fields::Fields,
    info::{Counts, Moved, Page},
};

/// Name of the handler. Every node has it.
pub(crate) const NAME: &str = "queue";

/// Maximum number of bytes of a request. Definitions of queues are small.
const REQUEST_BYTES_MAX: usize = 64 * 1024;

/// Commands on the queues of a node: the handler `queue`.
#[derive(Debug)]
pub(super) struct QueueCommands(pub(super) Node);

impl Commands for QueueCommands {
    fn unaudited(&self) -> &'static [&'static str] {
        &["listQueues", "getQueue", "browse", "stats"]
    }

    fn carry_out<'c>(&'c self, command: &'c str, fields: Fields, room: usize) -> Carrying<'c> {
        Box::pin(async move { carry_out(&self.0, parse::command(command, fields)?, room).await })
    }

    fn request_bytes_max(&self) -> usize {
        REQUEST_BYTES_MAX
    }
}

impl From<QueueError> for CommandError {
    fn from(error: QueueError) -> Self {
        let message = error.to_string();
        match error {
            QueueError::Unknown(_) => Self::not_found(message),
            QueueError::Exists(_) => Self::exists(message),
            QueueError::OutOfReach(_) => Self::unavailable(message),
            _ => message.into(),
        }
    }
}

/// Executes a command. The answer takes about `room` bytes at most, unless a single message or queue is larger.
///
/// # Errors
/// Nothing has changed, unless the disk has failed.
async fn carry_out(node: &Node, command: Command, room: usize) -> Result<Value, CommandError> {
    let changed = match command {
        Command::ListQueues { after, limit } => return Ok(list(node, after.as_deref(), limit, room)),
        Command::GetQueue { name } => return Ok(view::queue(node, &up_to_date(node, &name).await?.info(), true)),
        Command::Stats => return Ok(stats(node).await),
        Command::Browse { name, browse, payload_max } => {
            return look(node, &existing(node, &name)?, browse, payload_max, room).await;
        }
        Command::CreateQueue { name, definition } => create(node, &name, definition)?,
        Command::UpdateQueue { name, definition } => {
            let queue = existing(node, &name)?;
            let definition = parse::changed(&queue.definition(), definition)?;
            queue.redefine(definition)?;

            view::queue(node, &queue.info(), true)
        }
        Command::DeleteQueue { name } => {
            up_to_date(node, &name).await?;
            let messages = node.delete_queue(&name)?;

            json!({"name": name, "messages": messages})
        }
        Command::PurgeQueue { name } => {
            let messages = existing(node, &name)?.purge().await?;
            json!({"name": name, "messages": messages})
        }
        Command::PauseQueue { name } => {
            existing(node, &name)?.pause();
            json!({"name": name, "is_paused": true})
        }
        Command::ResumeQueue { name } => {
            existing(node, &name)?.resume();
            json!({"name": name, "is_paused": false})
        }
        Command::MoveMessages { from, to, max } => {
            let Moved { moved, refused, unreadable } = move_messages(node, &from, to.as_deref(), max).await?;
            json!({"from": from, "to": to, "moved": moved, "refused": refused, "unreadable": unreadable})
        }
        Command::RemoveGroup { name, group } => {
            let queue = existing(node, &name)?;
            if !queue.info().groups.iter().any(|known| known.name == group) {
                return Err(CommandError::not_found(format!("the queue {name:?} has no group {group:?}")));
            }
            queue.group(&group)?.remove();
            json!({"name": name, "group": group})
        }
    };
    let named = changed["name"].as_str().or(changed["from"].as_str()).and_then(|name| node.inner.registry.get(name));
    if let Some(known) = named.and_then(|queue| Queue::new(node.clone(), queue).known_everywhere()) {
        // Absent nodes learn of the change when they return.
        let _ = known.wait().await;
    }
    match node.sync().await {
        true => Ok(changed),
        false => Err(CommandError::not_stored()),
    }
}

fn existing(node: &Node, name: &str) -> Result<Queue, CommandError> {
    node.find_queue(name).ok_or_else(|| QueueError::Unknown(name.to_owned()).into())
}

/// Returns a queue that knows of all acknowledged messages, also at a node that does not hold them.
async fn up_to_date(node: &Node, name: &str) -> Result<Queue, CommandError> {
    let queue = node.inner.registry.get(name).map(|queue| Queue::new(node.clone(), queue));
    if let Some(known) = queue.filter(|queue| !queue.info().is_holder).and_then(|queue| queue.known_everywhere()) {
        // The answer of the home brings its figures. Without one, the last figures have to do.
        let _ = known.wait().await;
    }
    existing(node, name)
}

fn list(node: &Node, after: Option<&str>, limit: usize, room: usize) -> Value {
    let page = node.queues(after, limit);
    let is_last = page.len() < limit;
    let mut queues = Vec::new();
    let mut bytes = 0;
    for queue in &page {
        let shown = view::queue(node, &queue.info(), false);
        bytes += len(&shown);
        if bytes > room && !queues.is_empty() {
            break;
        }
        queues.push(shown);
    }
    let has_more = !is_last || queues.len() < page.len();
    let last = page.get(queues.len().wrapping_sub(1)).filter(|_| has_more);
    json!({"queues": queues, "next": last.map(Queue::name)})
}

/// Creates a queue. Fields that `definition` does not set come from the closest pattern.
fn create(node: &Node, name: &str, definition: Map<String, Value>) -> Result<Value, CommandError> {
    let definition = parse::changed(&node.backend().defined_as(name), definition)?;
    let queue = node.create_queue(name, definition)?;

    Ok(view::queue(node, &queue.info(), true))
}

async fn move_messages(node: &Node, from: &str, to: Option<&str>, max: usize) -> Result<Moved, CommandError> {
    let source = existing(node, from)?;
    let Some(to) = to else {
        if from.starts_with(name::DEAD_OF_LOG) {
            return Err("`to` is missing: records cannot return to their log, where all groups would get them again. \
                        Move them to a queue, or consume them where they are"
                .into());
        }
        if !from.starts_with(name::DEAD) {
            return Err(format!(
                "`to` is missing: only the messages of `{}NAME` know where they came from, and {from:?} is no queue of \
                 dead letters",
                name::DEAD
            )
            .into());
        }
        return Ok(source.move_to(None, max).await?);
    };
    if to == from {
        return Err(format!("`to` and `from` are the same queue: {from:?}").into());
    }
    if !node.backend().knows_queue(to) {
        return Err(QueueError::Unknown(to.to_owned()).into());
    }
    let target = node.queue(to)?;
    Ok(source.move_to(Some(&target), max).await?)
}

async fn look(
    node: &Node,
    queue: &Queue,
    browse: Browse,
    payload_max: usize,
    room: usize,
) -> Result<Value, CommandError> {
    let clock = &node.inner.clock;
    let now_ms = node.inner.clock.now_ms();
    let due_unix_ms = |due_ms: u64| clock.unix_ms().saturating_add(due_ms.saturating_sub(now_ms));
    let Page { messages, mut next, unreadable, is_partial } = queue.browse(&browse).await;
    if is_partial && messages.is_empty() {
        return Err(QueueError::OutOfReach(queue.name().to_owned()).into());
    }
    let mut shown = Vec::new();
    let mut bytes = 0;
    for seen in &messages {
        let one = view::message(seen, payload_max, due_unix_ms);
        bytes += len(&one);
        if bytes > room && !shown.is_empty() {
            next = Some(browse.from.resumed_at(seen.envelope.position()));
            break;
        }
        shown.push(one);
    }
    let next = next.map(view::next);
    let mut page = json!({"name": queue.name(), "messages": shown, "next": next, "unreadable": unreadable});
    if is_partial {
        page["is_partial"] = true.into();
    }
    Ok(page)
}

/// Returns the totals of all queues. Reads the queues page by page, so that other tasks get their turn.
async fn stats(node: &Node) -> Value {
    let mut queues = 0_usize;
    let mut messages = 0_usize;
    let mut bytes = 0_usize;
    let mut dead = 0_usize;
    let mut groups = 0_usize;
    let mut consumers = 0_usize;
    let mut paused = 0_usize;
    let mut counts = Counts::default();
    let mut after: Option<String> = None;
    loop {
        let page = node.queues(after.as_deref(), PAGE_MAX);
        for info in page.iter().map(Queue::info) {
            queues += 1;
            messages += info.messages;
            bytes += info.bytes;
            groups += info.groups.len();
            consumers += view::consumers(&info);
            paused += usize::from(info.is_paused);
            if info.name.starts_with(name::DEAD) {
                dead += info.messages;
            }
            add(&mut counts, &info.counts);
        }
        after = page.last().filter(|_| page.len() == PAGE_MAX).map(|last| last.name().to_owned());
        if after.is_none() {
            break;
        }
        tokio::task::yield_now().await;
    }
    json!({
        "queues": queues,
        "messages": messages,
        "bytes": bytes,
        "dead_letters": dead,
        "groups": groups,
        "consumers": consumers,
        "paused": paused,
        "counts": view::counts(&counts),
        "uptime_ms": node.inner.clock.now_ms(),
    })
}

fn add(sums: &mut Counts, more: &Counts) {
    sums.pushed += more.pushed;
    sums.duplicates += more.duplicates;
    sums.refused += more.refused;
    sums.delivered += more.delivered;
    sums.redelivered += more.redelivered;
    sums.acked += more.acked;
    sums.expired += more.expired;
    sums.trimmed += more.trimmed;
    sums.evicted += more.evicted;
    sums.dead += more.dead;
    sums.removed += more.removed;
    sums.lost += more.lost;
}

/// Returns the encoded length of a value in bytes.
fn len(value: &Value) -> usize {
    serde_json::to_vec(value).map_or(0, |bytes| bytes.len())
}

#[cfg(test)]
mod tests;
