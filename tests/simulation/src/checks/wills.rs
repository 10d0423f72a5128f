//! When an accepted connection breaks, its will is published and reaches every destination that an acknowledged message
//! would.

use super::{Evidence, Verdict, acknowledged};
use crate::{exemptions::ExemptionReason, load::numbers::Sent};

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    let is_exempt = |will: &Sent| {
        let covers =
            |reason| will.acknowledged_at.is_some_and(|step| evidence.exemptions.covers(reason, will.node, step));
        // The node may have lost its disk, and the CONNECT with it, before the client noticed.
        let is_connect_lost = [ExemptionReason::OnlyCopy, ExemptionReason::ConnectUnwritten]
            .into_iter()
            .any(|reason| evidence.exemptions.covers(reason, will.node, will.sent_at));
        is_connect_lost || covers(ExemptionReason::WillInMemory) || covers(ExemptionReason::OnlyCopyOfWill)
    };
    let wills = acknowledged::owed(evidence).filter(|sent| sent.publisher.is_none() && !is_exempt(sent));
    acknowledged::check_delivered_everywhere(evidence, &wills.collect::<Vec<_>>())
}
