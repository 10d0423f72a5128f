//! The last value that a subscriber received on a retained topic matches the stored value.

use super::{Evidence, Verdict};
use crate::load::registers::{Kind, Register};

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    for (at, state) in &evidence.survey.nodes {
        let watcher = &evidence.load.watchers[*at];
        if watcher.subscribed_at.is_none() {
            return Err(format!("node{at} takes no subscription"));
        }
        for register in evidence.load.registers.used().into_iter().filter(|register| register.kind == Kind::Retained) {
            let topic = register.name();
            let seen = watcher.last_values.get(&topic).filter(|payload| !payload.is_empty());
            let stored = state.retained.get(&topic);
            if seen != stored && !was_refused(evidence, register, seen) {
                return Err(format!("a subscriber at node{at} has {seen:?} for {topic}, and the store {stored:?}"));
            }
        }
    }
    Ok(())
}

/// Returns true if the payload belongs to a publish after the last acknowledged one. Subscribers may receive a message
/// that the disk then rejects.
fn was_refused(evidence: &Evidence<'_>, register: Register, payload: Option<&String>) -> bool {
    let value = payload.map(|text| text.parse().unwrap());
    let operations = &evidence.load.registers.operations;
    let latest_first = operations.iter().rev().filter(|operation| operation.register == register);
    latest_first.take_while(|operation| !operation.is_acknowledged).any(|operation| operation.value == value)
}
