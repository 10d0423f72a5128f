//! No session and no message outlives its expiry, and a session that has not expired still works.

use super::{Evidence, Verdict};
use crate::schedule::Workload;

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    if let Some((at, _)) = evidence.survey.nodes.iter().find(|(_, state)| state.has_visitors) {
        return Err(format!("node{at} has a subscription of a session that has expired"));
    }
    let late = &evidence.survey.late_messages;
    if evidence.workloads.contains(&Workload::Expiry) && *late != ["fresh"] {
        return Err(format!("a session that was away gets {late:?}, and not the one fresh message"));
    }
    Ok(())
}
