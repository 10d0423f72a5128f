//! Counters of queues for the whole cluster (docs/design/operation.md#cluster-wide-queries).
//!
//! Each replica counts its copies too, so a plain sum would count a message twice. The leader reports the messages of
//! a queue. The other nodes add only the messages that they have turned away, which the leader never sees.

use std::{collections::BTreeMap, sync::Arc};

use primer_core::queue::Counts;
use serde::{Deserialize, Serialize};

use super::{Outcome, QueueSummary, answers::by_fate, visit_all};
use crate::{
    cluster::{Call, Replies},
    node::{Node, parts::NodeParts, queue::QueueInfo},
};

type ByFate = BTreeMap<String, u64>;

/// Asks a node for its part of the counters.
#[derive(Clone, Serialize, Deserialize)]
struct AskCounts {
    /// Queues in the order of the reply; `None` for one sum over all queues.
    names: Option<Vec<String>>,
    /// True to count the copies of a follower too.
    with_copies: bool,
}

impl Call for AskCounts {
    const CHANNEL: &'static str = "$cluster/queues/counts";
    type State = NodeParts;
    type Reply = Vec<ByFate>;

    async fn answer(self, parts: &Arc<NodeParts>) -> Option<Self::Reply> {
        Some(self.at_this_node(&Node { parts: Arc::clone(parts) }).await)
    }
}

impl AskCounts {
    async fn at_this_node(&self, node: &Node) -> Vec<ByFate> {
        if let Some(names) = &self.names {
            let part = |name: &String| node.find_queue(name).map(|queue| self.part(node, &queue.info()));
            return names.iter().map(|name| part(name).unwrap_or_default()).collect();
        }
        let mut sum = ByFate::new();
        visit_all(node, |info| add(&mut sum, &self.part(node, info))).await;
        vec![sum]
    }

    fn part(&self, node: &Node, info: &QueueInfo) -> ByFate {
        let is_leader = info.leader.zip(node.cluster()).is_none_or(|(leader, cluster)| leader == cluster.node());
        let Counts { refused, duplicates, .. } = info.counts;
        let turned_away = Counts { refused, duplicates, ..Counts::default() };
        let mut part = by_fate(if is_leader || self.with_copies { &info.counts } else { &turned_away });
        part.retain(|_, count| *count > 0);
        part
    }
}

/// Lets this node answer the other nodes.
pub(crate) fn serve(node: &Node) {
    node.backend().channels().serve_call::<AskCounts>(&node.parts);
}

/// Replaces the local counters of queues by those of the cluster, or of the node `only`. Returns the missing nodes.
///
/// A queue keeps the local counters if it is not replicated, or if its leader does not reply.
///
/// # Errors
/// The node `only` does not exist, or does not answer.
pub async fn gather_counts(
    node: &Node,
    mut queues: Vec<&mut QueueSummary>,
    only: Option<&str>,
) -> Outcome<Vec<String>> {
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

/// Returns the sum over all queues, and the missing nodes.
pub(super) async fn total(node: &Node, only: Option<&str>) -> Outcome<(ByFate, Vec<String>)> {
    let replies = ask(node, None, only).await?;
    Ok((sum(&replies, 0), replies.missing))
}

async fn ask(node: &Node, names: Option<Vec<String>>, only: Option<&str>) -> Outcome<Replies<Vec<ByFate>>> {
    let call = AskCounts { names, with_copies: only.is_some() };
    node.backend().gather(call, &node.parts, only).await
}

fn sum(replies: &Replies<Vec<ByFate>>, index: usize) -> ByFate {
    let mut sum = by_fate(&Counts::default());
    replies.by_node.iter().filter_map(|(_, parts)| parts.get(index)).for_each(|part| add(&mut sum, part));
    sum
}

fn add(sum: &mut ByFate, part: &ByFate) {
    for (fate, count) in part {
        let total = sum.entry(fate.clone()).or_default();
        *total = total.saturating_add(*count);
    }
}
