//! A log contains each publish exactly once. Wills are appended at least once.

use std::collections::BTreeMap;

use primer::frontend::delivery::PROVISIONAL_OFFSETS_FROM;

use super::{Evidence, Verdict};
use crate::exemptions::ExemptionReason;

/// A log that loses all its replicas continues at the next multiple of this offset.
const FORCED_RANGE: u64 = 1_000_000_000_000;

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    let is_publish = |number| evidence.load.numbers.get(number).is_some_and(|sent| sent.publisher.is_some());
    let has_two_histories = |number| {
        let sent = evidence.load.numbers.get(number);
        sent.is_some_and(|sent| evidence.exemptions.covers(ExemptionReason::TwoHistories, sent.node, sent.sent_at))
    };
    for (at, state) in &evidence.survey.nodes {
        let mut offsets = BTreeMap::new();
        // A provisional record is not part of the log yet. If the log already has it, it will be dropped.
        let in_log = state.records.iter().filter(|(offset, _)| *offset < PROVISIONAL_OFFSETS_FROM);
        for (offset, number) in in_log.filter(|(_, number)| is_publish(*number)) {
            let Some(first) = offsets.insert(number, offset) else { continue };
            let may_reappear = evidence.may_reappear(*number) || has_two_histories(*number);
            let has_reappeared = first / FORCED_RANGE < offset / FORCED_RANGE && may_reappear;
            if !has_reappeared {
                return Err(format!(
                    "the log at node{at} has the message {number} at the offsets {first} and {offset}"
                ));
            }
        }
    }
    Ok(())
}
