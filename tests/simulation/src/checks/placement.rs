//! Once the cluster has settled, every zone has a complete copy of each log and a holder of each queue.
//!
//! Sessions do not expose their holders, so `stories::routine` tests them by taking a zone down instead.

use std::collections::BTreeSet;

use super::{Evidence, Verdict};
use crate::{
    schedule::Workload,
    survey::NodeState,
    world::software::{LOG, QUEUES},
};

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    let nodes = || evidence.survey.nodes.values();
    let zones: BTreeSet<usize> = nodes().map(|state| state.zone).collect();
    if zones.len() < 2 {
        return Ok(());
    }
    let queues = QUEUES.into_iter().filter(|_| evidence.workloads.contains(&Workload::Queues));
    let log = evidence.workloads.contains(&Workload::Log).then_some(LOG);
    // A replica's record count excludes records that have reappeared.
    let has_log = |state: &NodeState| {
        let counted = state.records.iter().filter(|(_, number)| !evidence.may_reappear(*number));
        state.replica_records >= Some(counted.count() as u64)
    };
    for name in queues.chain(log) {
        let holds = |state: &NodeState| if name == LOG { has_log(state) } else { state.held.contains(name) };
        let has_copy = |zone: usize| nodes().any(|state| state.zone == zone && holds(state));
        if let Some(zone) = zones.iter().find(|zone| !has_copy(**zone)) {
            return Err(format!("zone{zone} has no copy of {name}"));
        }
    }
    Ok(())
}
