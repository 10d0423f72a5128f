//! The last command that a valve receives from a remote is the newest one, and the valve can recognize commands that
//! arrive late. A valve with a persistent session receives every command.

use std::collections::BTreeSet;

use super::{Evidence, Verdict};
use crate::{
    exemptions::ExemptionReason,
    load::commands::{Kind, Received},
};

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    let Some(commands) = &evidence.load.commands else { return Ok(()) };
    let is_ordered = !evidence.exemptions.has(ExemptionReason::StampedWithWrongTime);
    let lost_correction = |node: &usize| evidence.exemptions.has_at(ExemptionReason::CorrectionLost, *node);
    for valve in
        commands.valves.iter().filter(|valve| valve.kind == Kind::Clean || !valve.nodes.iter().any(lost_correction))
    {
        for (topic, received) in &valve.received {
            let newest = received.iter().max_by_key(|command| command.number);
            let Some((newest, last)) = newest.zip(received.last()) else { continue };
            // The surviving disks have no record of what a node stored or delivered just before its disk was lost.
            let is_unrecorded =
                |command: &Received| evidence.exemptions.covers(ExemptionReason::DiskLost, command.node, command.step);
            let mut deciding = received.iter().filter(|command| command.number == newest.number).chain([last]);
            let is_last_exempt = |reason| evidence.exemptions.covers(reason, last.node, last.step);
            let is_forgotten = valve.kind != Kind::Clean
                && (deciding.any(is_unrecorded) || is_last_exempt(ExemptionReason::NewestCommandsDiscarded))
                || valve.kind == Kind::Moves && is_last_exempt(ExemptionReason::DeliveriesForgotten);
            if is_ordered && !is_forgotten && last.number != newest.number {
                return Err(format!("{} ends on an old command on {topic}: {received:?}", valve.name));
            }
        }
    }
    if evidence.exemptions.has(ExemptionReason::DiskLost) {
        return Ok(());
    }
    for valve in commands.valves.iter().filter(|valve| valve.kind != Kind::Clean && !valve.has_lost_session) {
        let numbers: BTreeSet<u16> = valve.received.values().flatten().map(|command| command.number).collect();
        if let Some((number, topic)) = commands.sent.iter().find(|(number, _)| !numbers.contains(number)) {
            return Err(format!("{} did not receive command {number} on {topic}", valve.name));
        }
        for (topic, received) in &valve.received {
            if is_ordered && !ends_on_newest_by_order(received) {
                return Err(format!("{} cannot recognize the late commands on {topic}: {received:?}", valve.name));
            }
        }
    }
    Ok(())
}

/// Returns true if a consumer that skips messages with a lower `primer-order` also ends up with the newest command.
/// Queue workers, rules and log readers rely on this, because nothing is resent to them.
fn ends_on_newest_by_order(received: &[Received]) -> bool {
    let by_order = received.iter().max_by_key(|command| &command.order);
    by_order.map(|command| command.number) == received.iter().map(|command| command.number).max()
}
