//! The acknowledged messages of each publisher arrive in their order. Repetitions do not count.
//!
//! That is promised to a subscriber that does not change its node, to the one consumer of a queue, and in a log. A
//! client that moves to the side of a cut without its copy gets newer messages first. A rule or a bridge
//! publishes anew, and does so on both sides of a cut.

use std::collections::{BTreeMap, BTreeSet};

use super::{Evidence, Verdict};
use crate::{
    load::numbers::{Number, Numbers},
    schedule::Workload,
};

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    let numbers = &evidence.load.numbers;
    for subscriber in &evidence.load.subscribers.all {
        let is_republished = matches!(subscriber.role.workload, Workload::Rule | Workload::Bridge);
        if !subscriber.has_moved && !is_republished {
            in_order(numbers, subscriber.role.name, subscriber.arrivals.iter().copied())?;
        }
    }
    for (at, state) in &evidence.survey.nodes {
        let mut seen = BTreeSet::new();
        let first_records = state.records.iter().map(|(_, number)| *number).filter(|number| seen.insert(*number));
        in_order(numbers, &format!("the log at node{at}"), first_records)?;
    }
    Ok(())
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
