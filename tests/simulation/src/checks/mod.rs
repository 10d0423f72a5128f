//! Cluster invariants. Each has a checker in its own file, which examines what the clients observed.

mod acknowledged;
mod commands;
mod deleted;
mod drained;
mod expiry;
mod ghosts;
mod last_value;
mod later_wins;
mod log_once;
mod log_replicas;
mod order;
mod placement;
mod presence;
mod silence;
mod status;
mod stream;
mod wills;
mod windows;

use crate::{
    exemptions::{ExemptionReason, Exemptions},
    load::{Load, numbers::Number},
    run::Violations,
    schedule::Workloads,
    survey::Survey,
};

/// Everything known about a run.
pub(crate) struct Evidence<'r> {
    pub(crate) workloads: &'r Workloads,
    pub(crate) load: &'r Load,
    pub(crate) survey: &'r Survey,
    pub(crate) exemptions: &'r Exemptions,
}

impl Evidence<'_> {
    /// Returns true if a message was in flight at the step that [`ExemptionReason::RecordsReappear`] covers.
    fn may_reappear(&self, number: Number) -> bool {
        self.load.numbers.get(number).is_some_and(|sent| {
            let mut in_flight = sent.sent_at..=sent.acknowledged_at.or(sent.ended_at).unwrap_or(self.survey.step);
            in_flight.any(|step| self.exemptions.covers(ExemptionReason::RecordsReappear, sent.node, step))
        })
    }
}

/// A checker's result. The error describes the first violation.
type Verdict = Result<(), String>;

type Checker = fn(&Evidence<'_>) -> Verdict;

/// Invariants that must hold eventually. A cluster that is still merging may violate them.
const EVENTUAL: [(&str, Checker); 15] = [
    ("acknowledged", acknowledged::check),
    ("wills", wills::check),
    ("drained", drained::check),
    ("log_replicas", log_replicas::check),
    ("deleted", deleted::check),
    ("later_wins", later_wins::check),
    ("last_value", last_value::check),
    ("commands", commands::check),
    ("presence", presence::check),
    ("expiry", expiry::check),
    ("status", status::check),
    ("placement", placement::check),
    ("stream", stream::check),
    ("rule_counts", windows::check_counts),
    ("silence_reported", silence::check_reported),
];

/// Invariants whose violations are permanent.
const PERMANENT: [(&str, Checker); 5] = [
    ("order", order::check),
    ("log_once", log_once::check),
    ("ghosts", ghosts::check),
    ("window_once", windows::check_once),
    ("false_silence", silence::check_no_false_report),
];

/// Returns the violations that may still resolve with time.
pub(crate) fn eventual(evidence: &Evidence<'_>) -> Violations {
    violations(evidence, &EVENTUAL)
}

pub(crate) fn permanent(evidence: &Evidence<'_>) -> Violations {
    violations(evidence, &PERMANENT)
}

fn violations(evidence: &Evidence<'_>, checkers: &[(&'static str, Checker)]) -> Violations {
    checkers.iter().filter_map(|(name, check)| Some((*name, check(evidence).err()?))).collect()
}
