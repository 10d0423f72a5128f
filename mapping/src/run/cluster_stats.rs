//! Lists rules and their statistics, for this node or the whole cluster
//! (docs/design/operation.md#cluster-wide-queries).

use std::sync::Arc;

use primer::frontend::{
    cluster::{Call, Replies},
    command::CommandError,
};
use primer_core::address::queue_topic;
use serde::{Deserialize, Serialize};

use super::{
    MappingState,
    instance::RuleInstance,
    rule_queue::RuleQueue,
    view::{millis, queue_of},
};
use crate::{
    commands::{RuleRow, RuleStatus},
    destinations::RuleDestination,
    message::RuleStage,
};

/// Requests a node's rules.
#[derive(Clone, Serialize, Deserialize)]
struct RuleListRequest {}

impl Call for RuleListRequest {
    const CHANNEL: &'static str = "$cluster/rules/figures";
    type State = MappingState;
    type Reply = Vec<RuleRow>;

    async fn answer(self, shared: &Arc<MappingState>) -> Option<Self::Reply> {
        Some(shared.instances().iter().map(|instance| row(shared, instance)).collect())
    }
}

/// Registers the handler for requests from other nodes.
pub(super) fn serve(shared: &Arc<MappingState>) {
    shared.node.backend().channels().serve_call::<RuleListRequest>(shared);
}

/// Returns the rules from all nodes, or just from the node `only`, along with the nodes that did not respond.
pub(super) async fn collect_from_nodes(
    shared: &Arc<MappingState>,
    only: Option<&str>,
) -> Result<(Vec<RuleRow>, Vec<String>), CommandError> {
    let Replies { by_node, missing } = shared.node.backend().gather(RuleListRequest {}, shared, only).await?;
    let mut parts = by_node.into_iter().map(|(_, rows)| rows);
    let mut all = parts.next().unwrap_or_default();
    for row in parts.flatten() {
        match all.iter_mut().find(|known| known.id == row.id) {
            Some(known) => absorb(&mut known.status, row.status),
            None => all.push(row),
        }
    }
    Ok((all, missing))
}

fn absorb(all: &mut RuleStatus, other: RuleStatus) {
    // The nodes hold replicas of the same queue, so summing would count messages twice.
    all.waiting = all.waiting.max(other.waiting);
    all.is_resting |= other.is_resting;
    // A field only counts as missing if every node that has run the rule reports it.
    if all.stats.calls == 0 {
        all.missing_fields = other.missing_fields;
    } else if other.stats.calls > 0 {
        all.missing_fields.retain(|known| other.missing_fields.iter().any(|missing| missing.field == known.field));
    }
    all.stats.absorb(other.stats);
    all.last_failure = all.last_failure.take().or(other.last_failure);
}

fn row(shared: &MappingState, instance: &RuleInstance) -> RuleRow {
    let rule = instance.rule();
    let current = Arc::clone(&shared.ingress_rules.current.read());
    let targets =
        current.ruleset.destinations.get(&*instance.id).into_iter().flatten().map(|destination| match destination {
            RuleDestination::Topic(topic) => topic.clone(),
            RuleDestination::Queue(queue) => queue_topic(queue),
        });
    let waiting = RuleQueue::of(&rule).and_then(|place| {
        let info = shared.node.find_queue(&place.queue)?.info();
        let group = info.groups.into_iter().find(|group| group.name == place.group)?;
        Some(group.stats.pending as u64)
    });
    RuleRow {
        id: rule.id().to_owned(),
        source: rule.source().to_string(),
        silence_ms: rule.silence().map(|silence| millis(silence.after)),
        stage: if rule.stage() == RuleStage::Ingress { "ingress" } else { "queued" }.to_owned(),
        script: rule.file().to_owned(),
        line: rule.line(),
        queue: queue_of(&rule),
        on_error: format!("{:?}", rule.options().on_error),
        timeout_ms: millis(rule.limits().timeout),
        targets: targets.collect(),
        status: RuleStatus {
            waiting,
            is_resting: instance.breaker.is_on(shared.node.backend().clock().now_ms()),
            stats: instance.stats.view(),
            last_failure: instance.last_failure.lock().clone(),
            missing_fields: rule.missing_fields(),
        },
    }
}
