//! A `silence` rule reports the meters that have stopped, and no others.

use super::{Evidence, Verdict};
use crate::{
    exemptions::ExemptionReason,
    load::meters::{Output, SILENCE},
    world::seconds,
};

/// Checks that no meter was reported silent when the cluster had acknowledged a later reading in time.
pub(super) fn check_no_false_report(Evidence { load, exemptions, .. }: &Evidence<'_>) -> Verdict {
    let Some(meters) = load.meters.as_ref().filter(|_| !exemptions.has(ExemptionReason::RuleStateRestored)) else {
        return Ok(());
    };
    for (output, reported_at) in &meters.outputs {
        let Output::Silent { meter, last_reading_at, .. } = *output else { continue };
        // After a partition, the rule may remember an older reading of a meter that really has stopped.
        let newest_at = meters.by_node[meter].readings.keys().next_back();
        let has_stopped = newest_at.is_some_and(|newest_at| newest_at + SILENCE <= *reported_at);
        if has_stopped && exemptions.has(ExemptionReason::RuleStateOverwritten) {
            continue;
        }
        let later = meters.by_node[meter].readings.range(last_reading_at + 1..);
        let acknowledged = later.filter_map(|(_, acknowledged_at)| *acknowledged_at);
        // Require a steady stream, because individual readings may have been in flight at the time of the report.
        let in_time = acknowledged.filter(|step| *step < last_reading_at + SILENCE).count();
        if in_time >= 12 && !exemptions.covers(ExemptionReason::SlowLinkUndetected, 0, *reported_at) {
            let [reported_at, last] = [*reported_at, last_reading_at].map(seconds);
            return Err(format!("at {reported_at}, the working meter of node{meter} was reported silent since {last}"));
        }
    }
    Ok(())
}

/// Checks that each meter on a running node is reported after the load has ended.
pub(super) fn check_reported(Evidence { load, survey, exemptions, .. }: &Evidence<'_>) -> Verdict {
    let Some(meters) = load.meters.as_ref().filter(|_| !exemptions.has(ExemptionReason::RuleStateRestored)) else {
        return Ok(());
    };
    for at in survey.nodes.keys() {
        let mut readings = meters.by_node[*at].readings.iter();
        let Some((last, _)) = readings.rfind(|(_, acknowledged_at)| acknowledged_at.is_some()) else { continue };
        let is_report = |(output, step): (&Output, &u64)| {
            matches!(output, Output::Silent { meter, .. } if meter == at) && step > last
        };
        // The report for a meter that stopped during a fault may have found no subscriber.
        let is_exempt = exemptions.covers(ExemptionReason::ConnectionsEnded, *at, *last + SILENCE);
        if !is_exempt && !meters.outputs.iter().any(is_report) {
            return Err(format!("the meter of node{at} stopped at {}, and was never reported", seconds(*last)));
        }
    }
    Ok(())
}
