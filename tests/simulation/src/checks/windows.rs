//! A window closes once, and each reading is counted once in a window and once in the rule's counter.

use std::collections::BTreeMap;

use super::{Evidence, Verdict};
use crate::{exemptions::ExemptionReason, load::meters::Output, world::seconds};

pub(super) fn check_once(Evidence { load, exemptions, .. }: &Evidence<'_>) -> Verdict {
    let mut closed_at: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for (output, step) in load.meters.iter().flat_map(|meters| &meters.outputs) {
        if let Output::Window { start_unix_ms, .. } = output {
            closed_at.entry(*start_unix_ms).or_default().push(*step);
        }
    }
    let may_repeat = |step: &u64| {
        let reasons = [ExemptionReason::RuleRunsTwice, ExemptionReason::Unwritten];
        reasons.into_iter().any(|reason| exemptions.covers(reason, 0, *step))
    };
    let is_exempt = |steps: &[u64]| steps.iter().any(may_repeat);
    let Some((start, steps)) = closed_at.iter().find(|(_, steps)| steps.len() > 1 && !is_exempt(steps)) else {
        return Ok(());
    };
    let times: Vec<String> = steps.iter().copied().map(seconds).collect();
    Err(format!("the window that starts at {start} closed {} times: at {}", steps.len(), times.join(", ")))
}

pub(super) fn check_counts(Evidence { load, exemptions, .. }: &Evidence<'_>) -> Verdict {
    let Some(meters) = &load.meters else { return Ok(()) };
    let count = |output: &Output| if let Output::Window { count, .. } = output { *count } else { 0 };
    let in_windows: u64 = meters.outputs.keys().map(count).sum();
    let (acknowledged, counter) = (meters.acknowledged(), meters.counter);
    let is_correct = if exemptions.has(ExemptionReason::RuleStateOverwritten) {
        true
    } else if exemptions.has(ExemptionReason::RuleRunsTwice) {
        counter >= acknowledged
    } else {
        counter == acknowledged && in_windows == acknowledged
    };
    if is_correct {
        return Ok(());
    }
    Err(format!("{acknowledged} readings were acknowledged; the counter has {counter}, and the windows {in_windows}"))
}
