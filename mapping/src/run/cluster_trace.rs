//! Traces of rule calls in the whole cluster (docs/design/operation.md#cluster-wide-queries). A rule runs at the leader
//! of its queue, or at the node of each publisher, and so rarely at the node that is asked.
//!
//! A call to another node is short. A trace is therefore a series of rounds, and misses the calls between two rounds.

use std::{sync::Arc, time::Duration};

use primer::internal::{cluster::Call, frontend::CommandError};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use super::{Shared, trace::Wanted};
use crate::commands::{RuleCall, RuleCalls};

/// Length of a round.
const ROUND: Duration = Duration::from_secs(1);

/// Maximum size in bytes of the calls that one node sends in a round. They share a link with the messages of devices.
const ROUND_BYTES_MAX: usize = 256 << 10;

/// Asks a node for the calls of one round.
#[derive(Clone, Serialize, Deserialize)]
struct AskTrace(Wanted);

impl Call for AskTrace {
    const CHANNEL: &'static str = "$cluster/rules/trace";
    type State = Shared;
    type Reply = Vec<RuleCall>;

    async fn answer(self, shared: &Arc<Shared>) -> Option<Self::Reply> {
        shared.tracers.watch(self.0, ROUND).await.ok()
    }
}

/// Lets this node answer the other nodes.
pub(super) fn serve(shared: &Arc<Shared>) {
    shared.node.backend().channels().serve_call::<AskTrace>(shared);
}

/// Records calls at all nodes until the trace is full or the time is over.
pub(super) async fn watch(shared: &Shared, mut wanted: Wanted, patience: Duration) -> Result<RuleCalls, CommandError> {
    let backend = shared.node.backend();
    if shared.node.cluster().is_none() {
        return Ok(RuleCalls { calls: shared.tracers.watch(wanted, patience).await?, missing: Vec::new() });
    }
    let end = Instant::now() + patience;
    let mut all = RuleCalls { calls: Vec::new(), missing: Vec::new() };
    while Instant::now() < end {
        let round_end = Instant::now() + ROUND;
        let question = AskTrace(Wanted { bytes_max: wanted.bytes_max.min(ROUND_BYTES_MAX), ..wanted.clone() });
        let own = shared.tracers.watch(wanted.clone(), ROUND);
        let (own, others) = tokio::join!(biased; own, backend.call_others(&question, |_| true));
        all.missing = others.missing;
        for call in own?.into_iter().chain(others.by_node.into_iter().flat_map(|(_, calls)| calls)) {
            let bytes = serde_json::to_vec(&call).map_or(0, |json| json.len());
            let Some(room) = wanted.bytes_max.checked_sub(bytes) else { return Ok(all) };
            all.calls.push(call);
            wanted.bytes_max = room;
            wanted.calls_max -= 1;
            if wanted.calls_max == 0 {
                return Ok(all);
            }
        }
        sleep_until(round_end).await; // a call that is too large ends a round at once
    }
    Ok(all)
}
