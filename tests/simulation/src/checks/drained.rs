//! Once its consumers have acknowledged a message, it is removed from the queue on every node.

use super::{Evidence, Verdict};

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    for (at, state) in &evidence.survey.nodes {
        if let Some((queue, left)) = state.queued.iter().find(|(_, left)| **left > 0) {
            return Err(format!("{left} messages stay in {queue} at node{at}"));
        }
    }
    Ok(())
}
