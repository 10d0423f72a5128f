//! When two operations on a register are more than a second apart, the later one wins on every node, regardless of the
//! wall clocks. The `deleted` checker covers the cases where the later one is a deletion.

use super::{Evidence, Verdict};
use crate::{
    exemptions::ExemptionReason,
    load::registers::Operation,
    world::{SECOND, seconds},
};

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    check_none_reverted(evidence, |operation| operation.value.is_some())?;
    let mut nodes = evidence.survey.nodes.iter();
    let Some((one, first)) = nodes.next() else { return Ok(()) };
    match nodes.find(|(_, state)| state.registers != first.registers) {
        Some((other, state)) => {
            Err(format!("node{one} has {:?}, and node{other} {:?}", first.registers, state.registers))
        }
        None => Ok(()),
    }
}

/// Checks that no node has an older value, for each register whose last acknowledged operation matches
/// `is_of_interest`.
pub(super) fn check_none_reverted(evidence: &Evidence<'_>, is_of_interest: fn(&Operation) -> bool) -> Verdict {
    let operations = &evidence.load.registers.operations;
    for register in evidence.load.registers.used() {
        let history = || operations.iter().filter(move |operation| operation.register == register);
        let last = history().rfind(|operation| must_supersede_older(evidence, operation));
        let Some(last) = last.filter(|last| is_of_interest(last)) else { continue };
        for (at, state) in &evidence.survey.nodes {
            let found = state.registers.get(&register).copied();
            if !history().any(|operation| operation.value == found && may_win(evidence, operation, last)) {
                let name = register.name();
                let when = seconds(last.sent_at);
                return Err(format!(
                    "{name} is {found:?} at node{at}, after {:?} at node{} at {when}",
                    last.value, last.node
                ));
            }
        }
    }
    Ok(())
}

/// Returns true if an operation must supersede all older ones.
fn must_supersede_older(evidence: &Evidence<'_>, operation: &Operation) -> bool {
    let is_exempt = |reason| {
        let mut steps = [Some(operation.sent_at), operation.ended_at].into_iter().flatten();
        steps.any(|step| evidence.exemptions.covers(reason, operation.node, step))
    };
    let may_be_lost = is_exempt(ExemptionReason::OnlyCopy) || is_exempt(ExemptionReason::Unwritten);
    operation.is_acknowledged && !may_be_lost && !is_exempt(ExemptionReason::TimeNeverLearnt)
}

/// Returns true unless the operation is known to have taken effect well before the last one.
fn may_win(evidence: &Evidence<'_>, operation: &Operation, last: &Operation) -> bool {
    let is_older = operation.ended_at.is_some_and(|ended_at| ended_at + SECOND < last.sent_at);
    !is_older || evidence.exemptions.covers(ExemptionReason::TimeNeverLearnt, operation.node, operation.sent_at)
}
