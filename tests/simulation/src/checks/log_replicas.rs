//! All replicas of a log are identical. A node with a replica reads from its own copy, so each replica is read once.

use super::{Evidence, Verdict};

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    let mut readable = evidence.survey.nodes.iter().filter(|(_, state)| state.log_error.is_none());
    let Some((one, first)) = readable.next() else { return Ok(()) };
    for (other, state) in readable {
        let longest = first.records.len().max(state.records.len());
        if let Some(index) = (0..longest).find(|index| first.records.get(*index) != state.records.get(*index)) {
            let [here, there] = [first, state].map(|state| state.records.get(index));
            return Err(format!("node{one} has the offset and number {here:?} where node{other} has {there:?}"));
        }
    }
    Ok(())
}
