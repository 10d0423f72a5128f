//! Delivery of messages from other nodes to the subscribers of this one.

use std::sync::Arc;

use primer::{
    cluster::{
        Arrived, Audience, Cluster, Confirmation, Forwarded, Reply, ReplyTo, Short, last_values::Recipient,
        replica::intake::NOT_HELD,
    },
    journal::CommitId,
};
use primer_core::commit::{Durable, Refused};
use primer_mqtt::{ReasonCode, codec::packet::QoS};

use super::{retained, sessions::copies};
use crate::{
    hub::Hub,
    publish::{
        batch::{Batch, Burst, Publication, qos_of},
        fanout, refusal,
    },
    session::delivery::Delivered,
};

/// Delivers messages, and answers those that need an answer: at once, or when they are durable.
pub(crate) fn deliver(hub: &Arc<Hub>, messages: &[Arrived]) {
    let Some(cluster) = hub.plane.node.cluster() else { return };
    let mut batch = Batch::of_task(hub);
    batch.is_foreign = true;
    let mut answers = Vec::new();
    let mut waiting = Vec::new();
    for same in messages.chunk_by(is_burst) {
        let taken = match same.first() {
            Some(Arrived { audience: Audience { addressees: Some(_), .. }, .. }) => {
                same.iter().map(|one| hold(hub, &mut batch, one)).collect()
            }
            _ => deliver_burst(hub, &mut batch, same),
        };
        for (to, taken) in same.iter().zip(taken).filter_map(|(arrived, taken)| Some((arrived.reply_to?, taken))) {
            if taken.awaits_store || !taken.elsewhere.is_empty() {
                let topic = same.first().map_or("", |first| first.forwarded.message.topic());
                let needs_all_copies = hub.options.cluster.short(topic) != Short::Accept;
                waiting.push((to, Taken { needs_all_copies, ..taken }));
            } else {
                answers.push((to, taken.reply(Ok(()))));
            }
        }
    }
    let mut commit = None;
    if waiting.iter().any(|(_, taken)| taken.awaits_store) {
        commit = batch.submit_awaited(hub);
    } else if let Some(journal) = hub.plane.journal().filter(|_| !batch.draft.is_empty() && batch.moved.is_empty()) {
        // A copy that is done before the next commit never touches the flash.
        journal.store().note(std::mem::take(&mut batch.draft));
    }
    batch.finish(hub);
    cluster.answer(&answers);
    let (patient, others): (Vec<_>, _) = waiting.into_iter().partition(|(_, taken)| taken.needs_all_copies);
    for waiting in [patient, others].into_iter().filter(|waiting| !waiting.is_empty()) {
        tokio::spawn(answer_later(Arc::clone(hub), cluster.clone(), commit, waiting));
    }
}

/// Returns true if two messages are routed together, like consecutive publishes of one client.
fn is_burst(one: &Arrived, next: &Arrived) -> bool {
    let key = |arrived: &Arrived| (arrived.forwarded.qos, arrived.forwarded.retain);
    !one.forwarded.retain
        && key(one) == key(next)
        && one.audience == next.audience
        && one.forwarded.message.topic() == next.forwarded.message.topic()
}

/// Result of a delivery.
#[derive(Debug, Clone)]
struct Taken {
    /// Answer for all but the share groups.
    answer: Result<(), u8>,
    /// Audience of a message for share groups.
    audience: Option<Arc<Audience>>,
    /// Result for each of these groups.
    groups: Vec<GroupResult>,
    /// True if the answer waits until the message is durable.
    awaits_store: bool,
    /// True if the sender holds the message itself when this node cannot store it.
    has_stand_in: bool,
    /// True if the answer waits for a disk that hangs, because no copy may be missing.
    needs_all_copies: bool,
    /// Answers of further nodes that the answer waits for.
    elsewhere: Vec<Arc<Confirmation>>,
}

/// Result of a delivery to a share group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GroupResult {
    /// The reason code says why another node has to serve the group.
    Refused(u8),
    Accepted,
    /// The member has the message only if the store and the further nodes accept it.
    Pending,
}

impl Taken {
    const fn new(answer: Result<(), u8>) -> Self {
        Self {
            answer,
            audience: None,
            groups: Vec::new(),
            awaits_store: false,
            has_stand_in: false,
            needs_all_copies: false,
            elsewhere: Vec::new(),
        }
    }

    /// Returns the reply, given the result of what it has waited for. Only members of share groups wait in a message
    /// that is for such groups, because other persistent sessions get copies that name them.
    fn reply(&self, awaited: Result<(), u8>) -> Reply {
        let Some(audience) = self.audience.as_ref().filter(|_| awaited.is_ok() || self.has_pending_group()) else {
            return self.answer.and(awaited).into();
        };
        let answer_of = |group: &GroupResult| match *group {
            GroupResult::Refused(code) => Err(code),
            GroupResult::Accepted => Ok(()),
            GroupResult::Pending => awaited,
        };
        Reply::new(audience, self.answer, self.groups.iter().map(answer_of))
    }

    fn has_pending_group(&self) -> bool {
        self.groups.contains(&GroupResult::Pending)
    }
}

/// Holds a message for the sessions that its sender has named.
fn hold(hub: &Hub, batch: &mut Batch<'_>, arrived: &Arrived) -> Taken {
    let addressees = arrived.audience.addressees.as_deref().unwrap_or_default();
    let holding = copies::receive(hub, batch, &arrived.forwarded.message, addressees);
    let answer = holding.answer().map(drop).map_err(|why| refusal::code_of(hub, why).0);
    Taken { awaits_store: holding.awaits_store, has_stand_in: true, ..Taken::new(answer) }
}

fn deliver_burst(hub: &Hub, batch: &mut Batch<'_>, messages: &[Arrived]) -> Vec<Taken> {
    let now_ms = batch.now_ms;
    let publications = messages.iter().map(|Arrived { forwarded: Forwarded { message, qos, retain }, .. }| {
        Publication::of_message(message, qos_of(*qos), *retain, now_ms)
    });
    let publications: Vec<Publication<'_>> = publications.collect();
    let (Some(burst), Some(first)) = (Burst::new(&publications), messages.first()) else { return Vec::new() };
    batch.next_burst();
    let audience = (!first.audience.groups.is_empty()).then(|| Arc::new(first.audience.clone()));
    // Another node may have members of a share group that has none here.
    let groups = vec![GroupResult::Refused(ReasonCode::NO_MATCHING_SUBSCRIBERS.0); first.audience.groups.len()];
    let mut taken = vec![Taken { audience, groups, ..Taken::new(Ok(())) }; messages.len()];
    let mut elsewhere = Vec::new();
    let Publication { topic, payload, qos, retain, .. } = *burst.first();
    let is_retained = retain && first.audience.has_subscribers;
    // At a higher QoS, persistent sessions get a copy that names them.
    let recipients = if qos == QoS::AtMostOnce { Recipient::LIVE } else { &[Recipient::Transient] };
    if is_retained {
        hub.replication.before_retained(recipients, topic);
    }
    fanout::route(hub, batch, burst, Some(&first.audience), |index, places, delivered| {
        let taken = &mut taken[index];
        let mut result = GroupResult::Pending;
        match delivered {
            Delivered::Gone => return,
            Delivered::Queued(Ok(_)) => result = GroupResult::Accepted,
            Delivered::Queued(Err(why)) => result = GroupResult::Refused(refusal::code_of(hub, why).0),
            Delivered::Stored => taken.awaits_store = true,
            Delivered::Elsewhere(Some(number)) => elsewhere.push((index, number)),
            _ => {}
        }
        if let (GroupResult::Refused(code), []) = (result, places) {
            taken.answer = taken.answer.and(Err(code));
        }
        places.iter().for_each(|place| taken.groups[*place] = result);
    });
    if is_retained {
        retained::after_arrival(hub, now_ms, recipients, topic, payload);
    }
    for (index, number) in elsewhere {
        taken[index].elsewhere.extend(batch.confirmation(number));
    }
    if first.audience.has_subscribers && hub.plane.node.backend().has_subscribers() {
        for index in 0..burst.len() {
            let message = batch.own_message(burst, index);
            hub.plane.node.backend().deliver(&message);
        }
    }
    batch.store(hub, burst);
    taken
}

/// Answers messages once they are durable, and once all further nodes have answered.
async fn answer_later(hub: Arc<Hub>, cluster: Cluster, commit: Option<CommitId>, messages: Vec<(ReplyTo, Taken)>) {
    let mut stored = Ok(());
    let mut answers = Vec::new();
    if let Some((journal, commit)) = hub.plane.journal().zip(commit) {
        let may_give_up = messages.iter().all(|(_, taken)| !taken.needs_all_copies);
        tokio::select! {
            biased;
            _ = journal.store().ended(commit) => {}
            () = journal.hung(), if may_give_up => {}
        }
        stored = journal.outcome(commit).unwrap_or(Err(Refused::DiskFailed));
    }
    let code = |why| refusal::code_of(&hub, why).0;
    let (here, further): (Vec<_>, Vec<_>) = messages.into_iter().partition(|(_, taken)| taken.elsewhere.is_empty());
    let answer_here = |taken: &Taken| match stored {
        Err(why) if taken.awaits_store => Err(code(if taken.has_stand_in { NOT_HELD } else { why })),
        _ => Ok(()),
    };
    answers.extend(here.iter().map(|(to, taken)| (*to, taken.reply(answer_here(taken)))));
    cluster.answer(&answers);
    for (to, taken) in further {
        let mut answer = answer_here(&taken);
        for confirmation in &taken.elsewhere {
            answer = answer.and(confirmation.wait().await.map_err(code));
        }
        cluster.answer(&[(to, taken.reply(answer))]);
    }
}
