//! Cluster-wide bridge statistics (docs/design/operation.md#cluster-wide-queries). The state comes from the node
//! running the bridge, and the counters are summed over all nodes.

use std::{collections::BTreeMap, sync::Arc};

use primer::frontend::{
    cluster::{Call, Replies},
    command::CommandError,
};
use primer_broker::bridging::DuplicateReason;
use serde::{Deserialize, Serialize};

use crate::{
    commands::BridgeList,
    registry::BridgeRegistry,
    status::{BridgeCounters, BridgeStatus, Phase},
};

/// Asks a node for the bridge `name`, or for all bridges.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct BridgeStatusQuery {
    pub(crate) name: Option<String>,
}

impl Call for BridgeStatusQuery {
    const CHANNEL: &'static str = "$cluster/bridges/figures";
    type State = BridgeRegistry;
    type Reply = BridgeList;

    async fn answer(self, registry: &Arc<BridgeRegistry>) -> Option<Self::Reply> {
        // The caller may have just changed a definition, and treats the reply as proof that the change has taken
        // effect.
        registry.tick(&mut registry.state.lock());
        Some(self.at_this_node(registry).await)
    }
}

/// Registers the handler for queries from other nodes.
pub(crate) fn serve(registry: &Arc<BridgeRegistry>) {
    registry.node().backend().channels().serve_call::<BridgeStatusQuery>(registry);
}

impl BridgeStatusQuery {
    pub(crate) async fn at_this_node(&self, registry: &BridgeRegistry) -> BridgeList {
        let name = self.name.as_deref();
        let bridges = registry.statuses(|running| name.is_none_or(|name| running.supervisor.bridge.name == name)).await;
        let reasons =
            [("looped", DuplicateReason::Looped), ("seen", DuplicateReason::Seen), ("ring", DuplicateReason::Ring)];
        let repeats = reasons.map(|(reason, repeat)| (reason.to_owned(), registry.around.broker.repeats(repeat)));
        BridgeList { bridges, repeats: repeats.into(), missing: Vec::new() }
    }

    /// Returns statistics for all nodes, or just for the node `only`.
    pub(crate) async fn in_cluster(
        self,
        registry: &Arc<BridgeRegistry>,
        only: Option<&str>,
    ) -> Result<BridgeList, CommandError> {
        let Replies { by_node, missing } = registry.node().backend().gather(self, registry, only).await?;
        let mut repeats = BTreeMap::new();
        let mut statuses = Vec::new();
        for (node, part) in by_node {
            add_by_reason(&mut repeats, part.repeats);
            statuses.extend(part.bridges.into_iter().map(|status| (is_running_on(&status, &node), status)));
        }
        // The first status for each name supplies the state. The sort is stable, so the local status wins ties.
        statuses.sort_by_key(|(is_running, _)| !is_running);
        let mut bridges = BTreeMap::<String, BridgeStatus>::new();
        for (_, status) in statuses {
            match bridges.get_mut(&status.name) {
                Some(first) => add_counters(&mut first.counters, status.counters),
                None => drop(bridges.insert(status.name.clone(), status)),
            }
        }
        Ok(BridgeList { bridges: bridges.into_values().collect(), repeats, missing })
    }
}

/// Returns true if the node that reported `status` is running the bridge. A node that ran it earlier may still report
/// its own name.
fn is_running_on(status: &BridgeStatus, node: &str) -> bool {
    status.node.as_deref() == Some(node) && status.state != Phase::Standby
}

fn add_counters(all: &mut BridgeCounters, more: BridgeCounters) {
    for (sum, count) in [
        (&mut all.connects, more.connects),
        (&mut all.sent, more.sent),
        (&mut all.acknowledged, more.acknowledged),
        (&mut all.again, more.again),
        (&mut all.received, more.received),
        (&mut all.looped, more.looped),
        (&mut all.seen, more.seen),
        (&mut all.ring, more.ring),
        (&mut all.echo, more.echo),
        (&mut all.unchanged, more.unchanged),
        (&mut all.unwanted, more.unwanted),
        (&mut all.superseded, more.superseded),
        (&mut all.denied, more.denied),
    ] {
        *sum = sum.saturating_add(count);
    }
    all.held_s += more.held_s;
    add_by_reason(&mut all.refused, more.refused);
    add_by_reason(&mut all.refused_here, more.refused_here);
}

fn add_by_reason(all: &mut BTreeMap<String, u64>, more: BTreeMap<String, u64>) {
    for (reason, count) in more {
        let sum = all.entry(reason).or_default();
        *sum = sum.saturating_add(count);
    }
}
