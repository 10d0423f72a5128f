//! The cluster status is accurate. While it reports `connected`, messages get through. Anything that blocks publishers
//! shows up within 10 s. No member disappears from it.

use std::ops::RangeInclusive;

use super::{Evidence, Verdict};
use crate::{
    exemptions::ExemptionReason,
    load::watchers::{LOOK, ReportedPeerState, StatusSample, Watcher},
    world::{SECOND, seconds},
};

/// Time within which the status must report a problem.
const DELAY: u64 = 10 * SECOND;

/// How long after a beat both nodes must keep reporting `connected`, to rule out that a later fault lost it.
const UNDISTURBED: u64 = 3 * SECOND;

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    let watchers = &evidence.load.watchers;
    for from in 0..watchers.len() {
        for to in (0..watchers.len()).filter(|to| *to != from) {
            check_beats_delivered(watchers, from, to)?;
            check_stays_listed(evidence, from, to)?;
        }
    }
    check_long_waits_reported(evidence)
}

/// Returns the status samples in a range of steps, or `None` if the node was down or asleep for any of them.
fn looks(watcher: &Watcher, steps: RangeInclusive<u64>) -> Option<&[StatusSample]> {
    let first = watcher.looks.partition_point(|look| look.step < *steps.start());
    let end = watcher.looks.partition_point(|look| look.step <= *steps.end());
    let expected = steps.filter(|step| step.is_multiple_of(LOOK)).count();
    (end - first == expected).then(|| &watcher.looks[first..end])
}

fn check_beats_delivered(watchers: &[Watcher], from: usize, to: usize) -> Verdict {
    let present = watchers[to].subscribed_at.map(|start| start..u64::MAX);
    let subscriptions = || watchers[to].earlier_subscriptions.iter().chain(&present);
    let has_listened = |beat: u64| subscriptions().any(|steps| steps.start + SECOND < beat && beat + DELAY < steps.end);
    let unheard = watchers[from].beats.iter().filter(|beat| !watchers[to].heard.contains(&(from, **beat)));
    for &beat in unheard.filter(|beat| has_listened(**beat)) {
        let says_connected = |at: usize, other| {
            let is_connected =
                |look: &StatusSample| look.listed.get(&other).is_some_and(|said| *said != ReportedPeerState::Away);
            // A beat may be delayed for as long as the link is reported as slow.
            let is_slow = |look: &&StatusSample| look.listed.get(&other) == Some(&ReportedPeerState::Slow);
            let later = watchers[at].looks.iter().filter(|look| look.step >= beat);
            let slow = later.skip_while(|look| !is_slow(look) && look.step < beat + DELAY).take_while(is_slow);
            let until = slow.last().map_or(beat, |look| look.step) + UNDISTURBED;
            looks(&watchers[at], beat - SECOND..=until).is_some_and(|all| all.iter().all(is_connected))
        };
        if says_connected(from, to) && says_connected(to, from) {
            let when = seconds(beat);
            return Err(format!("node{from} and node{to} say `connected`, and a message of {when} does not pass"));
        }
    }
    Ok(())
}

fn check_stays_listed(evidence: &Evidence<'_>, at: usize, other: usize) -> Verdict {
    let watcher = &evidence.load.watchers[at];
    let is_member = |node, look: &StatusSample| !evidence.exemptions.covers(ExemptionReason::NoMember, node, look.step);
    let lacks =
        |look: &StatusSample| !look.listed.contains_key(&other) && is_member(at, look) && is_member(other, look);
    for StatusSample { step, .. } in watcher.looks.iter().filter(|look| lacks(look)) {
        if looks(watcher, *step..=step + DELAY).is_some_and(|all| all.iter().all(lacks)) {
            return Err(format!("the status at node{at} does not list node{other} for 10 s from {}", seconds(*step)));
        }
    }
    Ok(())
}

fn check_long_waits_reported(evidence: &Evidence<'_>) -> Verdict {
    let is_all_well = |look: &StatusSample| look.listed.values().all(|said| *said == ReportedPeerState::Well);
    for sent in evidence.load.numbers.all().iter().filter(|sent| sent.publisher.is_some()) {
        let deadline = sent.sent_at + DELAY;
        let has_waited = sent.ended_at.is_none_or(|ended_at| ended_at > deadline);
        let looks = || looks(&evidence.load.watchers[sent.node], sent.sent_at..=deadline);
        if has_waited && looks().is_some_and(|all| all.iter().all(is_all_well)) {
            let when = seconds(sent.sent_at);
            return Err(format!("node{} says that all is well, and a publish of {when} waits for 10 s", sent.node));
        }
    }
    Ok(())
}
