//! State and statistics of logs, for people.

use primer_core::queue::name::DEAD_OF_LOG;
use primer_mesh::log::{
    consumer_group::split_key,
    limits::MOVE_MS,
    query::{GroupStatus, Status},
    wire::{Message, Progress},
};
use serde::{Deserialize, Serialize};

use super::{definition::LogDefinition, limits::DIVERGENCE_ALARM_MS, outbox, shared_log::SharedLog};
use crate::log::host::LogHost;
use std::sync::Arc;

/// State of a log.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Log))]
#[non_exhaustive]
pub struct LogInfo {
    /// Name.
    pub name: String,
    /// Identifier, as in the names of the files.
    pub id: String,
    /// Definition.
    #[cfg_attr(feature = "openapi", schema(value_type = std::collections::BTreeMap<String, serde_json::Value>))]
    pub definition: LogDefinition,
    /// True while the log takes no records from this node.
    pub is_blocked: bool,
    /// True if the figures are those of a current replica.
    pub is_current: bool,
    /// True if the disk limit of this node has removed records in the last ten minutes.
    pub lacks_room: bool,
    /// True if this node has found in the last hour that it had run on an old image of its disk, and has appended the
    /// records of that time again.
    pub has_diverged: bool,
    /// Offset of the oldest record.
    pub first_offset: u64,
    /// Offset of the next record.
    pub next_offset: u64,
    /// Number of records.
    pub messages: u64,
    /// Bytes in the files and in the store of one replica.
    pub bytes: u64,
    /// Time of the oldest record, in milliseconds since 1970.
    pub first_unix_ms: Option<u64>,
    /// Time of the latest append.
    pub last_unix_ms: Option<u64>,
    /// Bytes in the outbox of this node.
    pub outbox_bytes: u64,
    /// Number of damaged blocks that this node has found since its start.
    pub damaged: u64,
    /// Number of the open range.
    pub epoch: u64,
    /// Chain, the head first.
    pub replicas: Vec<ReplicaInfo>,
    /// Number of messages in the queue `$dead/$log/NAME`.
    pub dead_letters: u64,
    /// Consumer groups.
    pub groups: Vec<LogGroupInfo>,
}

/// Replica of a log, or a voter.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ReplicaInfo {
    /// Name of the node.
    pub node: String,
    /// True if the node answers, and its disk takes writes.
    pub is_up: bool,
    /// Number of older records that the replica lacks, if known.
    pub missing: Option<u64>,
}

/// Consumer group of a log, as last committed.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LogGroupInfo {
    /// Name.
    pub name: String,
    /// Filter of the topics that the group gets, if any. The same name with another filter is another group.
    pub topic: Option<String>,
    /// Offset below which all records are acknowledged.
    pub offset: u64,
    /// Number of records that are not acknowledged.
    pub lag: u64,
    /// Number of consumers at all nodes. Only the head knows it.
    pub consumers: u32,
    /// True if the group gets each record at most once.
    pub at_most_once: bool,
    /// True if the group gets the records of each key one after another.
    pub by_key: bool,
}

impl ReplicaInfo {
    pub(super) fn of(host: &Arc<LogHost>, incarnation: u64, status: Option<&Status>) -> Self {
        let reach = host.logs().reach.borrow();
        Self {
            node: reach.name_of(incarnation),
            is_up: reach.view.get(incarnation).is_some(),
            missing: status.map(Status::missing),
        }
    }
}

impl LogInfo {
    /// `answers` are the statuses of replicas, in the order of the chain.
    pub(super) fn of(host: &Arc<LogHost>, log: &SharedLog, answers: &[(u64, Status)]) -> Self {
        let outbox_bytes = outbox::bytes(host, &log.name());
        let own_incarnation = host.logs().reach.borrow().own;
        let dead_letters =
            host.queues.find(&format!("{DEAD_OF_LOG}{}", log.name())).map_or(0, |queue| queue.state.lock().messages());
        let state = log.state.lock();
        let now_ms = host.services.clock.now_ms();
        let own = (own_incarnation, state.status());
        let (_, status) = answers.iter().find(|(_, status)| status.is_member).unwrap_or(&own);
        let status_of = |incarnation| answers.iter().chain([&own]).find(|one| one.0 == incarnation).map(|one| &one.1);
        let messages = status.count(status.first, status.end);
        Self {
            name: state.layout.name.clone(),
            id: format!("{:016x}", log.id),
            definition: LogDefinition::clone(&log.definition()),
            is_blocked: state.is_blocked(now_ms),
            is_current: status.is_member,
            lacks_room: state.evicted_at_ms.is_some_and(|at_ms| now_ms < at_ms + MOVE_MS),
            has_diverged: state.divergence.is_some_and(|last| now_ms < last.at_ms + DIVERGENCE_ALARM_MS),
            first_offset: status.first,
            next_offset: status.end,
            messages,
            bytes: status.bytes,
            first_unix_ms: status.first_unix_ms.filter(|_| messages > 0),
            last_unix_ms: (messages > 0).then_some(status.last_unix_ms),
            outbox_bytes,
            damaged: state.damaged,
            epoch: state.layout.epoch,
            replicas: state
                .layout
                .chain
                .iter()
                .map(|incarnation| ReplicaInfo::of(host, *incarnation, status_of(*incarnation)))
                .collect(),
            dead_letters: dead_letters as u64,
            groups: status.groups.iter().map(|group| LogGroupInfo::of(group, status)).collect(),
        }
    }
}

impl LogGroupInfo {
    fn of(group: &GroupStatus, status: &Status) -> Self {
        let progress = Progress::decode(&*group.progress).unwrap_or_default();
        let lag = status.count(progress.next.max(status.first), status.end) + progress.pending.len() as u64;
        let (name, topic) = split_key(&group.name);
        Self {
            name: name.to_owned(),
            topic: topic.map(str::to_owned),
            offset: progress.committed(),
            lag,
            consumers: group.consumers,
            at_most_once: progress.is_at_most_once,
            by_key: progress.is_by_key,
        }
    }
}
