//! No acknowledged message is lost. Each one reaches every session, the share group, every queue, the rule's queue, the
//! log, the far end of the bridge and, if retained, every node's retained store.

use std::collections::BTreeSet;

use super::{Evidence, Verdict};
use crate::{
    exemptions::ExemptionReason,
    load::{
        numbers::{Number, Sent, parse_message_number},
        subscribers::{ConnectionPattern, GROUP},
    },
    schedule::Workload,
    world::seconds,
};

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    for subscriber in &evidence.load.subscribers.all {
        let is_brief = subscriber.role.pattern == ConnectionPattern::Brief;
        let is_exempt =
            |node, step| is_brief && evidence.exemptions.covers(ExemptionReason::ExpiredBeforeMerge, node, step);
        if let Some(&(node, step)) = subscriber.lost_sessions.iter().find(|(node, step)| !is_exempt(*node, *step)) {
            return Err(format!("{} has no session at node{node} at {}", subscriber.role.name, seconds(step)));
        }
    }
    let published: Vec<&Sent> = owed(evidence).filter(|sent| sent.publisher.is_some()).collect();
    if published.is_empty() {
        return Err("no message was acknowledged, so the run has shown nothing".to_owned());
    }
    check_delivered_everywhere(evidence, &published)?;
    for (at, state) in &evidence.survey.nodes {
        let stored = |sent: &Sent| {
            state.retained.get(&format!("n/{}", sent.number)).map(|text| parse_message_number(text.as_bytes()))
        };
        let is_stored = |sent: &Sent| !sent.is_retained() || stored(sent) == Some(sent.number);
        check_none_missing(&format!("the retained store of node{at}"), &published, is_stored)?;
    }
    Ok(())
}

/// Returns the acknowledged messages and wills that must have survived on some disk.
pub(super) fn owed<'r>(evidence: &Evidence<'r>) -> impl Iterator<Item = &'r Sent> {
    let exemptions = evidence.exemptions;
    evidence.load.numbers.all().iter().filter(move |sent| {
        sent.acknowledged_at.is_some_and(|step| !exemptions.covers(ExemptionReason::OnlyCopy, sent.node, step))
            && !exemptions.covers(ExemptionReason::OnlyCopyElsewhere, sent.node, sent.sent_at)
    })
}

/// Checks that the messages have reached all subscribers and the log.
pub(super) fn check_delivered_everywhere(evidence: &Evidence<'_>, owed: &[&Sent]) -> Verdict {
    let subscribers = &evidence.load.subscribers.all;
    let is_with_group =
        |sent: &Sent| subscribers.iter().any(|member| member.role.filter == GROUP && member.got.contains(&sent.number));
    let owed_to_log = &without(evidence, owed, ExemptionReason::OnlyReplica);
    let owed_to_reader = &without(evidence, owed_to_log, ExemptionReason::ImageUnnoticed);
    for subscriber in subscribers {
        let owed = if subscriber.role.workload == Workload::Log { owed_to_reader } else { owed };
        let was_ended = |(node, step)| evidence.exemptions.covers(ExemptionReason::ConnectionsEnded, node, step);
        // A brief session expires once its connection closes.
        if subscriber.role.pattern == ConnectionPattern::Brief && subscriber.first_close.is_some_and(was_ended) {
            continue;
        }
        if subscriber.role.filter == GROUP {
            // As with a log, the node that chooses the holders may not be the publisher's node.
            check_none_missing("the share group", owed_to_log, is_with_group)?;
        } else {
            // The client has the message, but its PUBREL was lost along with a leader whose followers were unreachable.
            let lacks_only_release = |number| {
                let mut interrupted = subscriber.interrupted.iter().filter(|exchange| exchange.number == number);
                interrupted
                    .any(|exchange| evidence.exemptions.covers(ExemptionReason::DiskLost, exchange.node, exchange.step))
            };
            let has = |sent: &Sent| subscriber.got.contains(&sent.number) || lacks_only_release(sent.number);
            check_none_missing(&format!("the client `{}`", subscriber.role.name), owed, has)?;
        }
    }
    if !evidence.workloads.contains(&Workload::Log) {
        return Ok(());
    }
    for (at, state) in &evidence.survey.nodes {
        let logged: BTreeSet<Number> = state.records.iter().map(|(_, number)| *number).collect();
        let error = state.log_error.as_ref().map(|error| format!(" ({error})")).unwrap_or_default();
        check_none_missing(&format!("the log at node{at}{error}"), owed_to_log, |sent| logged.contains(&sent.number))?;
    }
    Ok(())
}

/// Returns the messages that were not in flight while the exemption applied. One destination can accept a message long
/// before the last one releases the acknowledgment.
fn without<'s>(evidence: &Evidence<'_>, owed: &[&'s Sent], reason: ExemptionReason) -> Vec<&'s Sent> {
    let is_exempt = |sent: &Sent| {
        let Some(acknowledged_at) = sent.acknowledged_at else { return false };
        // A will is sent with its CONNECT, but is only in flight once the connection ends.
        let since = if sent.publisher.is_some() { sent.sent_at } else { acknowledged_at };
        (since..=acknowledged_at).any(|step| evidence.exemptions.covers(reason, sent.node, step))
    };
    owed.iter().copied().filter(|sent| !is_exempt(sent)).collect()
}

fn check_none_missing(who: &str, owed: &[&Sent], has: impl Fn(&Sent) -> bool) -> Verdict {
    let lost: Vec<&Sent> = owed.iter().copied().filter(|sent| !has(sent)).collect();
    let (Some(first), Some(last)) = (lost.first(), lost.last()) else { return Ok(()) };
    let describe = |sent: &Sent| {
        format!(
            "message {} (acknowledged by node{} at {})",
            sent.number,
            sent.node,
            seconds(sent.acknowledged_at.unwrap_or_default())
        )
    };
    Err(format!("{who} lacks {} of {}, from {} to {}", lost.len(), owed.len(), describe(first), describe(last)))
}
