//! Requests for queue commands.

use serde::{Deserialize, Serialize};

use super::answers::{
    BrowsedMessages, MovedMessages, QueueDetails, QueueList, QueuePause, QueueTotals, RemovedGroup, RemovedMessages,
};
use crate::{commands::DefinitionChanges, queue::BrowseFrom};

/// Name of the handler. Every node has it.
pub(crate) const HANDLER: &str = "queue";

crate::commands! {
    handler HANDLER;
    Reads "listQueues": ListQueues => QueueList;
    Reads "getQueue": GetQueue => QueueDetails;
    Changes "createQueue": CreateQueue => QueueDetails;
    Changes "updateQueue": UpdateQueue => QueueDetails;
    Changes "deleteQueue": DeleteQueue => RemovedMessages;
    Changes "purgeQueue": PurgeQueue => RemovedMessages;
    Changes "pauseQueue": PauseQueue => QueuePause;
    Changes "resumeQueue": ResumeQueue => QueuePause;
    Changes "moveMessages": MoveMessages => MovedMessages;
    Reads "browse": BrowseQueue => BrowsedMessages;
    Changes "removeGroup": RemoveQueueGroup => RemovedGroup;
    Reads "stats": GetTotals => QueueTotals;
}

/// Lists queues, sorted by name.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListQueues {
    /// Pagination cursor: the `next` value from the previous page.
    pub after: Option<String>,
    /// Maximum number of queues, from 1 to 1,000. Defaults to 100.
    pub limit: Option<usize>,
    /// Report `counts` for this node only, instead of the whole cluster.
    pub node: Option<String>,
}

/// Returns a queue's definition and statistics.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GetQueue {
    /// Name of the queue.
    pub name: String,
    /// Report `counts` for this node only, instead of the whole cluster.
    pub node: Option<String>,
}

/// Creates a queue.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateQueue {
    /// Name of the queue.
    pub name: String,
    /// Queue settings, as in `config/queues.toml`. Omitted settings come from the most specific matching pattern.
    pub definition: Option<DefinitionChanges>,
}

/// Changes the definition of a queue.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpdateQueue {
    /// Name of the queue.
    pub name: String,
    /// Settings to change. Must not be empty.
    pub definition: DefinitionChanges,
}

/// Deletes a queue and all of its messages.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteQueue {
    /// Name of the queue.
    pub name: String,
}

/// Removes all messages that are not leased to a consumer.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PurgeQueue {
    /// Name of the queue.
    pub name: String,
}

/// Pauses delivery from a queue.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PauseQueue {
    /// Name of the queue.
    pub name: String,
}

/// Resumes delivery from a queue.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResumeQueue {
    /// Name of the queue.
    pub name: String,
}

/// Moves messages to another queue.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MoveMessages {
    /// Name of the source queue.
    pub from: String,
    /// Name of the target queue. If omitted, dead letters return to their original queues.
    pub to: Option<String>,
    /// Maximum number of messages to move. Defaults to all.
    pub max: Option<usize>,
}

/// Returns messages without consuming them.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BrowseQueue {
    /// Name of the queue.
    pub name: String,
    /// Where to start, or the `next` value from the previous page. Defaults to the oldest message.
    pub from: Option<BrowseFrom>,
    /// Maximum number of messages, from 1 to 1,000. Defaults to 20.
    pub max: Option<usize>,
    /// Only return messages that match this topic filter.
    pub topic: Option<String>,
    /// Only return messages published at or after this time.
    pub since_unix_ms: Option<u64>,
    /// Only return messages published before this time.
    pub until_unix_ms: Option<u64>,
    /// Only return messages with this header.
    pub header: Option<HeaderFilter>,
    /// Truncate payloads to this many bytes. The default and maximum is 65,536.
    pub payload_max: Option<usize>,
}

/// Condition on a header.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `name`, and optionally `value`")]
pub struct HeaderFilter {
    /// Name of the header.
    pub name: String,
    /// Required header value. If omitted, any value matches.
    pub value: Option<String>,
}

/// Removes a consumer group and its progress.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveQueueGroup {
    /// Name of the queue.
    pub name: String,
    /// Name of the group.
    pub group: String,
}

/// Returns the totals of all queues.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GetTotals {
    /// Report `counts` for this node only, instead of the whole cluster.
    pub node: Option<String>,
}
