//! No session or message outlives its expiry, and a session that has not expired still works.

use super::{Evidence, Verdict};
use crate::{exemptions::ExemptionReason, load::expiry::FRESH, schedule::Workload};

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    let may_have_clients =
        |node| evidence.exemptions.covers(ExemptionReason::MayHaveClients, node, evidence.survey.step);
    let is_exempt = (0..evidence.load.watchers.len()).any(may_have_clients);
    if let Some((at, _)) = evidence.survey.nodes.iter().find(|(_, state)| state.has_visitors && !is_exempt) {
        return Err(format!("node{at} has a subscription of a session that has expired"));
    }
    let late = &evidence.load.late_messages;
    if let Some(expired) = late.iter().find(|text| *text != FRESH) {
        return Err(format!("a session that was away has got {expired:?}"));
    }
    if evidence.workloads.contains(&Workload::Expiry) && late.is_empty() {
        return Err("a session that was away does not get a fresh message".to_owned());
    }
    Ok(())
}
