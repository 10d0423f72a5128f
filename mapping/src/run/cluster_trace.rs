//! Cluster-wide tracing of rule calls (docs/design/operation.md#cluster-wide-queries). A rule runs on its queue's
//! leader or on each publisher's node, so it rarely runs on the node that receives the request.
//!
//! Requests between nodes are short-lived, so a trace is a series of rounds and misses any calls in between.

use std::{sync::Arc, time::Duration};

use primer::frontend::{cluster::Call, command::CommandError};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use super::{MappingState, trace::TraceFilter};
use crate::commands::{RuleCall, RuleCalls};

/// Duration of a round.
const ROUND: Duration = Duration::from_secs(1);

/// Maximum total size in bytes of the calls that one node sends per round. They share a link with device traffic.
const ROUND_BYTES_MAX: usize = 256 << 10;

/// Requests one round of calls from a node.
#[derive(Clone, Serialize, Deserialize)]
struct TraceRoundRequest(TraceFilter);

impl Call for TraceRoundRequest {
    const CHANNEL: &'static str = "$cluster/rules/trace";
    type State = MappingState;
    type Reply = Vec<RuleCall>;

    async fn answer(self, shared: &Arc<MappingState>) -> Option<Self::Reply> {
        shared.tracers.watch(self.0, ROUND).await.ok()
    }
}

/// Registers the handler for requests from other nodes.
pub(super) fn serve(shared: &Arc<MappingState>) {
    shared.node.backend().channels().serve_call::<TraceRoundRequest>(shared);
}

/// Records calls on all nodes until the trace is full or times out.
pub(super) async fn watch(
    shared: &MappingState,
    mut wanted: TraceFilter,
    patience: Duration,
) -> Result<RuleCalls, CommandError> {
    let backend = shared.node.backend();
    if shared.node.cluster().is_none() {
        return Ok(RuleCalls { calls: shared.tracers.watch(wanted, patience).await?, missing: Vec::new() });
    }
    let end = Instant::now() + patience;
    let mut all = RuleCalls { calls: Vec::new(), missing: Vec::new() };
    while Instant::now() < end {
        let round_end = Instant::now() + ROUND;
        let question =
            TraceRoundRequest(TraceFilter { bytes_max: wanted.bytes_max.min(ROUND_BYTES_MAX), ..wanted.clone() });
        let own = shared.tracers.watch(wanted.clone(), ROUND);
        let (own, others) = tokio::join!(biased; own, backend.call_others(&question, |_| true));
        all.missing = others.missing;
        for call in own?.into_iter().chain(others.by_node.into_iter().flat_map(|(_, calls)| calls)) {
            let bytes = serde_json::to_vec(&call).map_or(0, |json| json.len());
            let Some(bytes_left) = wanted.bytes_max.checked_sub(bytes) else { return Ok(all) };
            all.calls.push(call);
            wanted.bytes_max = bytes_left;
            wanted.calls_max -= 1;
            if wanted.calls_max == 0 {
                return Ok(all);
            }
        }
        sleep_until(round_end).await; // a call that is too large ends a round at once
    }
    Ok(all)
}
