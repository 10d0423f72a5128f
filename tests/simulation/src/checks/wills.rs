//! The will of each accepted connection that breaks is published, and reaches all that an acknowledged message reaches.

use super::{Evidence, Verdict, acknowledged};
use crate::{exemptions::Reason, load::numbers::Sent};

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    let was_in_memory = |will: &Sent| {
        will.acknowledged_at.is_some_and(|step| evidence.exemptions.covers(Reason::WillInMemory, will.node, step))
    };
    let wills = acknowledged::owed(evidence).filter(|sent| sent.publisher.is_none() && !was_in_memory(sent));
    acknowledged::has_arrived_everywhere(evidence, &wills.collect::<Vec<_>>())
}
