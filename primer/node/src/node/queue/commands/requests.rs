//! Requests of the commands on queues.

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
    Changes "removeGroup": RemoveGroup => RemovedGroup;
    Reads "stats": GetTotals => QueueTotals;
}

/// Lists the queues by name.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListQueues {
    /// `next` of the page before.
    pub after: Option<String>,
    /// Number of queues, 1 to 1,000: 100 by default.
    pub limit: Option<usize>,
    /// Node whose `counts` are wanted, in place of those of the cluster.
    pub node: Option<String>,
}

/// Returns a queue.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GetQueue {
    /// Name of the queue.
    pub name: String,
    /// Node whose `counts` are wanted, in place of those of the cluster.
    pub node: Option<String>,
}

/// Creates a queue.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateQueue {
    /// Name of the queue.
    pub name: String,
    /// Fields as in `config/queues.toml`. The others come from the closest pattern.
    pub definition: Option<DefinitionChanges>,
}

/// Changes the definition of a queue.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpdateQueue {
    /// Name of the queue.
    pub name: String,
    /// At least one field.
    pub definition: DefinitionChanges,
}

/// Deletes a queue with all messages.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteQueue {
    /// Name of the queue.
    pub name: String,
}

/// Removes all messages that no consumer holds.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PurgeQueue {
    /// Name of the queue.
    pub name: String,
}

/// Pauses the deliveries.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PauseQueue {
    /// Name of the queue.
    pub name: String,
}

/// Resumes the deliveries.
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
    /// Name of the source.
    pub from: String,
    /// Name of the target. Without a target, dead letters return to their queues.
    pub to: Option<String>,
    /// Number of messages: all by default.
    pub max: Option<usize>,
}

/// Returns messages without consuming them.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BrowseQueue {
    /// Name of the queue.
    pub name: String,
    /// Start and direction, or `next` of the page before: the oldest message by default.
    pub from: Option<BrowseFrom>,
    /// Number of messages, 1 to 1,000: 20 by default.
    pub max: Option<usize>,
    /// Topic filter that a message has to match.
    pub topic: Option<String>,
    /// Earliest publishing time, inclusive.
    pub since_unix_ms: Option<u64>,
    /// Latest publishing time, exclusive.
    pub until_unix_ms: Option<u64>,
    /// Header that a message has to have.
    pub header: Option<HeaderFilter>,
    /// Bytes of each payload: 65,536 by default and at most.
    pub payload_max: Option<usize>,
}

/// Condition on a header.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `name`, and optionally `value`")]
pub struct HeaderFilter {
    /// Name of the header.
    pub name: String,
    /// Value of the header: any by default.
    pub value: Option<String>,
}

/// Removes a group with its progress.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveGroup {
    /// Name of the queue.
    pub name: String,
    /// Name of the group.
    pub group: String,
}

/// Returns the totals of all queues.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GetTotals {
    /// Node whose `counts` are wanted, in place of those of the cluster.
    pub node: Option<String>,
}
