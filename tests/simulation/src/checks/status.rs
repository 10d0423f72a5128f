//! The cluster status is accurate. While it reports `connected`, messages get through. Anything that blocks publishers
//! shows up within 10 s. No member disappears from it.

use std::ops::RangeInclusive;

use super::{Evidence, Verdict};
use crate::{
    exemptions::ExemptionReason,
    load::watchers::{ReportedPeerState, SAMPLE_INTERVAL, StatusSample, Watcher},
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
fn samples_in(watcher: &Watcher, steps: RangeInclusive<u64>) -> Option<&[StatusSample]> {
    let first = watcher.samples.partition_point(|sample| sample.step < *steps.start());
    let end = watcher.samples.partition_point(|sample| sample.step <= *steps.end());
    let expected = steps.filter(|step| step.is_multiple_of(SAMPLE_INTERVAL)).count();
    (end - first == expected).then(|| &watcher.samples[first..end])
}

fn check_beats_delivered(watchers: &[Watcher], from: usize, to: usize) -> Verdict {
    let present = watchers[to].subscribed_at.map(|start| start..u64::MAX);
    let subscriptions = || watchers[to].earlier_subscriptions.iter().chain(&present);
    let has_listened = |beat: u64| subscriptions().any(|steps| steps.start + SECOND < beat && beat + DELAY < steps.end);
    let undelivered = watchers[from].beats.iter().filter(|beat| !watchers[to].heard.contains(&(from, **beat)));
    for &beat in undelivered.filter(|beat| has_listened(**beat)) {
        let reports_connected = |at: usize, other| {
            let is_connected = |sample: &StatusSample| {
                sample.listed.get(&other).is_some_and(|state| *state != ReportedPeerState::Unreachable)
            };
            // A beat may be delayed for as long as the link is reported as slow.
            let is_slow = |sample: &&StatusSample| sample.listed.get(&other) == Some(&ReportedPeerState::Slow);
            let later = watchers[at].samples.iter().filter(|sample| sample.step >= beat);
            let slow = later.skip_while(|sample| !is_slow(sample) && sample.step < beat + DELAY).take_while(is_slow);
            let until = slow.last().map_or(beat, |sample| sample.step) + UNDISTURBED;
            samples_in(&watchers[at], beat - SECOND..=until).is_some_and(|all| all.iter().all(is_connected))
        };
        if reports_connected(from, to) && reports_connected(to, from) {
            let when = seconds(beat);
            return Err(format!("node{from} and node{to} say `connected`, and a message of {when} does not pass"));
        }
    }
    Ok(())
}

fn check_stays_listed(evidence: &Evidence<'_>, at: usize, other: usize) -> Verdict {
    let watcher = &evidence.load.watchers[at];
    let is_member =
        |node, sample: &StatusSample| !evidence.exemptions.covers(ExemptionReason::NoMember, node, sample.step);
    let lacks = |sample: &StatusSample| {
        !sample.listed.contains_key(&other) && is_member(at, sample) && is_member(other, sample)
    };
    for StatusSample { step, .. } in watcher.samples.iter().filter(|sample| lacks(sample)) {
        if samples_in(watcher, *step..=step + DELAY).is_some_and(|all| all.iter().all(lacks)) {
            return Err(format!("the status at node{at} does not list node{other} for 10 s from {}", seconds(*step)));
        }
    }
    Ok(())
}

fn check_long_waits_reported(evidence: &Evidence<'_>) -> Verdict {
    let is_all_healthy =
        |sample: &StatusSample| sample.listed.values().all(|state| *state == ReportedPeerState::Healthy);
    for sent in evidence.load.numbers.all().iter().filter(|sent| sent.publisher.is_some()) {
        let deadline = sent.sent_at + DELAY;
        let has_waited = sent.ended_at.is_none_or(|ended_at| ended_at > deadline);
        let samples = || samples_in(&evidence.load.watchers[sent.node], sent.sent_at..=deadline);
        if has_waited && samples().is_some_and(|all| all.iter().all(is_all_healthy)) {
            let when = seconds(sent.sent_at);
            return Err(format!("node{} reports no problems, but a publish of {when} waited for 10 s", sent.node));
        }
    }
    Ok(())
}
