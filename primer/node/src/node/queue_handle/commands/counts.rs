//! Cluster-wide queue counters (docs/design/operation.md#cluster-wide-queries).
//!
//! Each replica also counts its copies, so a plain sum would double-count messages. The leader reports a queue's
//! messages. The other nodes add only the messages they rejected, which the leader never sees.

use std::{collections::BTreeMap, sync::Arc};

use primer_core::queue::Counts;
use serde::{Deserialize, Serialize};

use super::{QueueCommandResult, QueueSummary, answers::counts_by_outcome, visit_all};
use crate::{
    cluster::{Call, Replies},
    node::{Node, parts::NodeParts, queue_handle::QueueInfo},
};

type CountsByOutcome = BTreeMap<String, u64>;

/// Asks a node for its share of the counters.
#[derive(Clone, Serialize, Deserialize)]
struct QueueCountsCall {
    /// The queues to report, in reply order, or `None` for a single total over all queues.
    names: Option<Vec<String>>,
    /// Whether to include a follower's copies.
    with_copies: bool,
}

impl Call for QueueCountsCall {
    const CHANNEL: &'static str = "$cluster/queues/counts";
    type State = NodeParts;
    type Reply = Vec<CountsByOutcome>;

    async fn answer(self, parts: &Arc<NodeParts>) -> Option<Self::Reply> {
        Some(self.local_counts(&Node { parts: Arc::clone(parts) }).await)
    }
}

impl QueueCountsCall {
    async fn local_counts(&self, node: &Node) -> Vec<CountsByOutcome> {
        if let Some(names) = &self.names {
            let part = |name: &String| node.find_queue(name).map(|queue| self.part(node, &queue.info()));
            return names.iter().map(|name| part(name).unwrap_or_default()).collect();
        }
        let mut sum = CountsByOutcome::new();
        visit_all(node, |info| add(&mut sum, &self.part(node, info))).await;
        vec![sum]
    }

    fn part(&self, node: &Node, info: &QueueInfo) -> CountsByOutcome {
        let is_leader = info.leader.zip(node.cluster()).is_none_or(|(leader, cluster)| leader == cluster.node());
        let Counts { refused, duplicates, .. } = info.counts;
        let rejected = Counts { refused, duplicates, ..Counts::default() };
        let mut part = counts_by_outcome(if is_leader || self.with_copies { &info.counts } else { &rejected });
        part.retain(|_, count| *count > 0);
        part
    }
}

/// Registers the handler for counter requests from other nodes.
pub(crate) fn serve(node: &Node) {
    node.backend().channels().serve_call::<QueueCountsCall>(&node.parts);
}

/// Replaces the queues' local counters with those of the whole cluster, or of the node `only`. Returns the nodes that
/// did not respond.
///
/// A queue keeps its local counters if it is not replicated or its leader does not reply.
///
/// # Errors
/// Fails if the node `only` does not exist or does not respond.
pub async fn gather_counts(
    node: &Node,
    mut queues: Vec<&mut QueueSummary>,
    only: Option<&str>,
) -> QueueCommandResult<Vec<String>> {
    queues.retain(|queue| only.is_some() || queue.leader.is_some());
    let names = queues.iter().map(|queue| queue.name.clone()).collect();
    let replies = ask(node, Some(names), only).await?;
    for (index, queue) in queues.into_iter().enumerate() {
        if only.is_some() || replies.by_node.iter().any(|(name, _)| queue.leader.as_ref() == Some(name)) {
            queue.counts = sum(&replies, index);
        }
    }
    Ok(replies.missing)
}

/// Returns the totals over all queues, and the nodes that did not respond.
pub(super) async fn total(node: &Node, only: Option<&str>) -> QueueCommandResult<(CountsByOutcome, Vec<String>)> {
    let replies = ask(node, None, only).await?;
    Ok((sum(&replies, 0), replies.missing))
}

async fn ask(
    node: &Node,
    names: Option<Vec<String>>,
    only: Option<&str>,
) -> QueueCommandResult<Replies<Vec<CountsByOutcome>>> {
    let call = QueueCountsCall { names, with_copies: only.is_some() };
    node.backend().gather(call, &node.parts, only).await
}

fn sum(replies: &Replies<Vec<CountsByOutcome>>, index: usize) -> CountsByOutcome {
    let mut sum = counts_by_outcome(&Counts::default());
    replies.by_node.iter().filter_map(|(_, parts)| parts.get(index)).for_each(|part| add(&mut sum, part));
    sum
}

fn add(sum: &mut CountsByOutcome, part: &CountsByOutcome) {
    for (fate, count) in part {
        let total = sum.entry(fate.clone()).or_default();
        *total = total.saturating_add(*count);
    }
}
