//! Each publisher's acknowledged messages arrive in order. Duplicates are ignored.
//!
//! This is guaranteed for sessions, logs and single-consumer queues. It is not guaranteed for the members of a share
//! group, or downstream of a rule or bridge, which republish on both sides of a partition.

use std::collections::{BTreeMap, BTreeSet};

use super::{Evidence, Verdict};
use crate::{
    exemptions::ExemptionReason,
    load::numbers::{Number, Numbers},
    load::subscribers::Subscriber,
    schedule::Workload,
};

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    let numbers = &evidence.load.numbers;
    for subscriber in &evidence.load.subscribers.all {
        let role = subscriber.role;
        let is_republished = matches!(role.workload, Workload::Rule | Workload::Bridge);
        if !is_republished && !role.filter.starts_with("$share/") {
            let arrivals = before_exempt_move(evidence, subscriber).iter().copied();
            let is_moved = |number| role.workload == Workload::Log && is_in_diverged_history(evidence, number);
            let arrivals = arrivals.filter(|number| !may_arrive_late(evidence, *number) && !is_moved(*number));
            in_order(numbers, role.name, arrivals)?;
        }
    }
    for (at, state) in &evidence.survey.nodes {
        let mut seen = BTreeSet::new();
        let first_records = state.records.iter().map(|(_, number)| *number).filter(|number| seen.insert(*number));
        let first_records = first_records.filter(|number| !is_in_diverged_history(evidence, *number));
        in_order(numbers, &format!("the log at node{at}"), first_records)?;
    }
    Ok(())
}

/// Returns the messages that arrived before the subscriber moved to a node that may have been missing older ones.
fn before_exempt_move<'s>(evidence: &Evidence<'_>, subscriber: &'s Subscriber) -> &'s [Number] {
    let exempt = subscriber.moves.iter().find(|moved| {
        let reason = if moved.is_return { ExemptionReason::CutOff } else { ExemptionReason::Behind };
        moved.steps.clone().any(|step| evidence.exemptions.covers(reason, moved.node, step))
    });
    &subscriber.arrivals[..exempt.map_or(subscriber.arrivals.len(), |moved| moved.arrivals)]
}

fn may_arrive_late(evidence: &Evidence<'_>, number: Number) -> bool {
    let sent = evidence.load.numbers.get(number);
    sent.is_some_and(|sent| evidence.exemptions.covers(ExemptionReason::OwnMessagesElsewhere, sent.node, sent.sent_at))
}

fn is_in_diverged_history(evidence: &Evidence<'_>, number: Number) -> bool {
    let sent = evidence.load.numbers.get(number);
    sent.is_some_and(|sent| evidence.exemptions.covers(ExemptionReason::TwoHistories, sent.node, sent.sent_at))
}

fn in_order(numbers: &Numbers, who: &str, arrivals: impl Iterator<Item = Number>) -> Verdict {
    let mut last_by_publisher = BTreeMap::new();
    for sent in arrivals.filter_map(|number| numbers.get(number)).filter(|sent| sent.acknowledged_at.is_some()) {
        let Some(publisher) = sent.publisher else { continue };
        if let Some(later) = last_by_publisher.insert(publisher, sent.number).filter(|last| *last > sent.number) {
            return Err(format!(
                "{who} has {later} before {}, both of one publisher at node{}",
                sent.number, sent.node
            ));
        }
    }
    Ok(())
}
