//! The will of each accepted connection that breaks is published, and reaches all that an acknowledged message reaches.

use super::{Evidence, Verdict, acknowledged};
use crate::{exemptions::Reason, load::numbers::Sent};

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    let is_exempt = |will: &Sent| {
        let covers =
            |reason| will.acknowledged_at.is_some_and(|step| evidence.exemptions.covers(reason, will.node, step));
        // The node may have lost its disk, with the CONNECT, before the client has noticed.
        let is_connect_lost = [Reason::OnlyCopy, Reason::ConnectUnwritten]
            .into_iter()
            .any(|reason| evidence.exemptions.covers(reason, will.node, will.sent_at));
        is_connect_lost || covers(Reason::WillInMemory) || covers(Reason::OnlyCopyOfWill)
    };
    let wills = acknowledged::owed(evidence).filter(|sent| sent.publisher.is_none() && !is_exempt(sent));
    acknowledged::has_arrived_everywhere(evidence, &wills.collect::<Vec<_>>())
}
