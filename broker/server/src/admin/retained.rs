//! Handlers for the retained message commands. Every node has all retained messages, so other nodes are only asked for
//! the publishers.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};
use primer::frontend::{
    cluster::Call,
    command::{CommandContext, CommandError, CommandRouter, Empty},
    routing::RetainedMessage,
};
use primer_core::topic::check_filter;
use serde::{Deserialize, Serialize};

use super::{
    console::{Console, RetainedTreeEntry},
    listing::{RowCollector, RowRange, count_fitting},
};
use crate::{
    blocking,
    commands::{
        listing::Listing,
        retained::{
            DeleteRetained, GetRetained, HANDLER, ListRetained, ListRetainedLevel, RetainedDetails, RetainedLevel,
        },
    },
    limits::{RETAINED_LEVEL_ENTRIES_MAX, RETAINED_PREVIEW_BYTES_MAX, RETAINED_PUBLISHERS_MAX, listed_name},
};

/// Registers the commands for as long as `console` is alive.
pub(crate) fn serve(console: &Arc<Console>) {
    let backend = console.node().backend();
    backend.channels().serve_call::<ListPublishers>(console);
    let weak = Arc::downgrade(console);
    let router = CommandRouter::new(move || weak.upgrade())
        .on_with_context(list)
        .on_with_context(list_level)
        .on_with_context(get)
        .on_with_context(delete);
    backend.set_commands(HANDLER, Arc::new(router));
}

async fn list(
    console: Arc<Console>,
    request: ListRetained,
    context: CommandContext,
) -> Result<Listing<RetainedDetails>, CommandError> {
    let filter = request.filter.unwrap_or_else(|| "#".to_owned());
    check_filter(&filter).map_err(|error| format!("invalid topic filter {filter:?}: {error}"))?;
    let part = request.topic_contains.unwrap_or_default().to_lowercase();
    let payload_bytes_max = preview_bytes(request.preview);
    let mut page = RowCollector::new(RowRange::new(request.skip, request.limit)?);
    let bytes_max = context.response_bytes_max;
    let scan = move |console: &Console| {
        console.visit_retained(&filter, |retained| {
            let topic = retained.message.topic();
            if (part.is_empty() || topic.to_lowercase().contains(&part)) && context.may_read(topic) {
                page.offer(|| details(retained, payload_bytes_max));
            }
        });
        page
    };
    let mut page = console.scan(scan).await.map_err(|_| CommandError::stopping())?;
    add_publishers(&console, &mut page.rows).await;
    Ok(page.finish(bytes_max))
}

async fn list_level(
    console: Arc<Console>,
    request: ListRetainedLevel,
    context: CommandContext,
) -> Result<RetainedLevel, CommandError> {
    let (prefix, from) = (request.prefix.unwrap_or_default(), request.from.unwrap_or_default());
    // A caller with limited permissions may have to skip any number of messages.
    let mut entries: Vec<_> = blocking::run(context.caller.is_some(), || {
        let entries = console.branches(&prefix, &from, |topic| context.may_read(topic));
        entries.take(RETAINED_LEVEL_ENTRIES_MAX + 1).collect()
    });
    let mut next = entries.get(RETAINED_LEVEL_ENTRIES_MAX).map(|entry| entry.name().to_owned());
    entries.truncate(RETAINED_LEVEL_ENTRIES_MAX);

    let mut prefixes = Vec::new();
    let mut topics = Vec::new();
    let mut messages = Vec::new();
    for entry in &entries {
        match entry {
            RetainedTreeEntry::Prefix(prefix) => prefixes.push(prefix.as_str()),
            RetainedTreeEntry::Leaf(retained) => {
                topics.push(retained.message.topic());
                messages.push(details(retained, preview_bytes(request.preview)));
            }
        }
    }
    add_publishers(&console, &mut messages).await;

    // End the page at the first message that does not fit. Prefixes are small, so they are not counted.
    let fitting = count_fitting(&messages, context.response_bytes_max);
    if let Some(&end) = topics.get(fitting) {
        messages.truncate(fitting);
        prefixes.retain(|prefix| *prefix < end);
        next = Some(end.to_owned());
    }
    let prefixes = prefixes.into_iter().map(|prefix| listed_name(prefix).to_owned()).collect();
    Ok(RetainedLevel { prefixes, messages, next })
}

async fn get(
    console: Arc<Console>,
    GetRetained { topic }: GetRetained,
    context: CommandContext,
) -> Result<RetainedDetails, CommandError> {
    let mut message = details(&find(&console, &topic, &context)?, Some(usize::MAX));
    add_publishers(&console, std::slice::from_mut(&mut message)).await;
    Ok(message)
}

async fn delete(
    console: Arc<Console>,
    DeleteRetained { topic }: DeleteRetained,
    context: CommandContext,
) -> Result<Empty, CommandError> {
    find(&console, &topic, &context)?;
    console.delete_retained(&topic).await?;
    Ok(Empty {})
}

/// Returns a topic's retained message. The error does not reveal whether an unreadable topic has one.
fn find(console: &Console, topic: &str, context: &CommandContext) -> Result<RetainedMessage, CommandError> {
    let retained = console.retained(topic).filter(|_| context.may_read(topic));
    retained.ok_or_else(|| CommandError::not_found(format!("no retained message for topic {topic:?}")))
}

fn preview_bytes(preview: Option<bool>) -> Option<usize> {
    (preview == Some(true)).then_some(RETAINED_PREVIEW_BYTES_MAX)
}

/// Describes a message. The payload is omitted if `payload_bytes_max` is `None`.
fn details(retained: &RetainedMessage, payload_bytes_max: Option<usize>) -> RetainedDetails {
    let payload = retained.message.payload();
    RetainedDetails {
        topic: listed_name(retained.message.topic()).to_owned(),
        qos: retained.qos,
        bytes: payload.len(),
        published_unix_ms: (retained.unix_s > 0).then(|| u64::from(retained.unix_s) * 1_000),
        publisher: retained.publisher.as_deref().map(str::to_owned),
        payload: payload_bytes_max.map(|max| BASE64_STANDARD.encode(payload.get(..max).unwrap_or(payload))),
    }
}

/// Asks a node for the publishers of some retained topics. Only the node that received a message knows its publisher.
#[derive(Clone, Serialize, Deserialize)]
struct ListPublishers(Vec<String>);

impl Call for ListPublishers {
    const CHANNEL: &'static str = "$cluster/retained/publishers";
    type State = Console;

    /// An entry for each topic.
    type Reply = Vec<Option<String>>;

    async fn answer(self, console: &Arc<Console>) -> Option<Self::Reply> {
        let publisher = |topic: &String| Some(console.retained(topic)?.publisher?.to_string());
        Some(self.0.iter().map(publisher).collect())
    }
}

/// Adds the publishers that only other nodes know.
async fn add_publishers(console: &Console, messages: &mut [RetainedDetails]) {
    let lacks_publisher =
        |message: &&mut RetainedDetails| message.publisher.is_none() && !message.topic.starts_with("$SYS/");
    let mut unknown: Vec<_> = messages.iter_mut().take(RETAINED_PUBLISHERS_MAX).filter(lacks_publisher).collect();
    if unknown.is_empty() {
        return;
    }
    let call = ListPublishers(unknown.iter().map(|message| message.topic.clone()).collect());
    for (_, publishers) in console.node().backend().call_others(&call, |_| true).await.by_node {
        for (message, publisher) in unknown.iter_mut().zip(publishers) {
            message.publisher = message.publisher.take().or(publisher);
        }
    }
}
