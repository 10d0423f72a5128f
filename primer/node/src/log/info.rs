//! Log status and statistics, for display.

use primer_core::queue::name::LOG_DEAD_LETTER_PREFIX;
use primer_mesh::log::{
    consumer_group::split_key,
    limits::MOVE_MS,
    query::{GroupStatus, Status},
    wire::{GroupProgress, Message},
};
use serde::{Deserialize, Serialize};

use super::{definition::LogDefinition, limits::DIVERGENCE_ALARM_MS, outbox, shared_log::SharedLog};
use crate::log::host::LogHost;
use std::sync::Arc;

/// The status of a log.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Log))]
#[non_exhaustive]
pub struct LogInfo {
    /// Name of the log.
    pub name: String,
    /// Unique ID of the log, used in its file names.
    pub id: String,
    /// Configuration of the log.
    #[cfg_attr(feature = "openapi", schema(value_type = std::collections::BTreeMap<String, serde_json::Value>))]
    pub definition: LogDefinition,
    /// Whether this node is currently unable to append to the log.
    pub is_blocked: bool,
    /// Whether these statistics come from an up-to-date replica.
    pub is_current: bool,
    /// Whether this node removed records in the last ten minutes to stay within its disk limit.
    pub has_evicted_recently: bool,
    /// Whether this node detected, in the last hour, that it had been running from an outdated disk image, and
    /// re-appended the records from that period.
    pub has_diverged: bool,
    /// Offset of the oldest record.
    pub first_offset: u64,
    /// Offset of the next record.
    pub next_offset: u64,
    /// Number of records.
    pub messages: u64,
    /// Size of one replica in bytes, including its files and the store.
    pub bytes: u64,
    /// Unix time of the oldest record, in milliseconds.
    pub first_unix_ms: Option<u64>,
    /// Unix time of the latest append, in milliseconds.
    pub last_unix_ms: Option<u64>,
    /// Size of this node's outbox in bytes.
    pub outbox_bytes: u64,
    /// Number of corrupt blocks that this node has found since it started.
    pub damaged: u64,
    /// Sequence number of the range that is currently open for appends.
    pub epoch: u64,
    /// Replicas in chain order, starting with the head.
    pub replicas: Vec<ReplicaInfo>,
    /// Number of messages in the dead-letter queue `$dead/$log/NAME`.
    pub dead_letters: u64,
    /// Consumer groups.
    pub groups: Vec<LogGroupInfo>,
}

/// The status of a log replica or voter.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ReplicaInfo {
    /// Name of the node.
    pub node: String,
    /// Whether the node is reachable and its disk is writable.
    pub is_up: bool,
    /// Number of older records that the replica is missing, if known.
    pub missing: Option<u64>,
}

/// The status of a log's consumer group, as of the last commit.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LogGroupInfo {
    /// Name of the group.
    pub name: String,
    /// Topic filter of the group, if any. Groups with the same name but different filters are distinct.
    pub topic: Option<String>,
    /// All records before this offset have been acknowledged.
    pub offset: u64,
    /// Number of unacknowledged records.
    pub lag: u64,
    /// Number of consumers across all nodes. Only known to the head.
    pub consumers: u32,
    /// Whether records are delivered at most once.
    pub at_most_once: bool,
    /// Whether records with the same key are delivered one at a time, in order.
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
        let dead_letters = host
            .queues
            .find(&format!("{LOG_DEAD_LETTER_PREFIX}{}", log.name()))
            .map_or(0, |queue| queue.state.lock().messages());
        let state = log.state.lock();
        let now_ms = host.services.clock.now_ms();
        let own = (own_incarnation, state.status());
        let (_, status) = answers.iter().find(|(_, status)| status.is_member).unwrap_or(&own);
        let status_of =
            |incarnation| answers.iter().chain([&own]).find(|answer| answer.0 == incarnation).map(|answer| &answer.1);
        let messages = status.count(status.first, status.end);
        Self {
            name: state.layout.name.clone(),
            id: format!("{:016x}", log.id),
            definition: LogDefinition::clone(&log.definition()),
            is_blocked: state.is_blocked(now_ms),
            is_current: status.is_member,
            has_evicted_recently: state.evicted_at_ms.is_some_and(|at_ms| now_ms < at_ms + MOVE_MS),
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
            groups: status.groups.iter().map(|group| LogGroupInfo::of(group, status, &log.definition())).collect(),
        }
    }
}

impl LogGroupInfo {
    fn of(group: &GroupStatus, status: &Status, definition: &LogDefinition) -> Self {
        let progress = GroupProgress::decode(&*group.progress).unwrap_or_default();
        let lag = status.count(progress.next.max(status.first), status.end) + progress.pending.len() as u64;
        let (name, topic) = split_key(&group.name);
        Self {
            name: name.to_owned(),
            topic: topic.map(str::to_owned),
            offset: progress.committed(),
            lag,
            consumers: group.consumers,
            at_most_once: progress.is_at_most_once,
            by_key: progress.is_by_key || definition.group_settings(name).by_key == Some(true),
        }
    }
}
