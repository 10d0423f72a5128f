//! Delivers messages from other nodes to local subscribers.

use std::sync::Arc;

use primer::{
    UnderReplicated,
    frontend::{
        cluster::{
            self, Audience, Cluster, Confirmation, DeliveryOutcome, ForwardedMessage, InboundMessage, ReplyTo,
            retained::Recipient,
        },
        storage::CommitId,
    },
};
use primer_core::commit::{DurableStore, Refused};
use primer_mqtt::{ReasonCode, codec::packet::QoS};

use crate::{
    publication::{Burst, Publication, qos_of},
    publish::{batch::PublishBatch, holder, refusal, retained_in_cluster, to_subscribers},
    session::{delivery::DeliveryResult, hub::Hub},
};

/// Delivers messages and replies to those that require it, either immediately or once they are durable.
pub(crate) fn deliver(hub: &Arc<Hub>, messages: &[InboundMessage]) {
    let Some(cluster) = hub.plane.node.cluster() else { return };
    let marked = mark_stale(hub, messages);
    let messages = marked.as_deref().unwrap_or(messages);
    let mut batch = PublishBatch::for_peer_node(hub);
    let mut answers = Vec::new();
    let mut waiting = Vec::new();
    // These replies wait even if the disk hangs, because every copy is required.
    let mut needing_all_copies = Vec::new();
    for same in messages.chunk_by(is_burst) {
        let taken = match same.first() {
            Some(InboundMessage { audience: Audience { addressees: Some(_), .. }, .. }) => {
                same.iter().map(|arrived| hold(hub, &mut batch, arrived)).collect()
            }
            _ => deliver_burst(hub, &mut batch, same),
        };
        for (to, taken) in same.iter().zip(taken).filter_map(|(arrived, taken)| Some((arrived.reply_to?, taken))) {
            if taken.must_wait() {
                let topic = same.first().map_or("", |first| first.forwarded.message.topic());
                let list = if hub.settings.options().cluster.under_replicated(topic) == UnderReplicated::Accept {
                    &mut waiting
                } else {
                    &mut needing_all_copies
                };
                list.push((to, taken));
            } else {
                answers.push((to, taken.reply(Ok(()))));
            }
        }
    }
    let mut commit = None;
    if waiting.iter().chain(&needing_all_copies).any(|(_, taken)| taken.awaits_store) {
        commit = batch.submit_awaited(hub);
    } else if let Some(storage) = hub.plane.storage().filter(|_| !batch.draft.is_empty() && batch.moved.is_empty()) {
        // A copy that is completed before the next commit is never written to flash.
        storage.store().note(std::mem::take(&mut batch.draft));
    }
    batch.finish(hub);
    cluster.answer(&answers);
    for (messages, may_give_up) in [(needing_all_copies, false), (waiting, true)] {
        if !messages.is_empty() {
            primer::frontend::system::spawn(reply_when_durable(
                Arc::clone(hub),
                cluster.clone(),
                commit,
                messages,
                may_give_up,
            ));
        }
    }
}

/// Returns a copy of `messages` with stale bridge messages marked, or `None` if none are stale.
fn mark_stale(hub: &Hub, messages: &[InboundMessage]) -> Option<Vec<InboundMessage>> {
    let copy = |arrived: &InboundMessage| InboundMessage {
        forwarded: arrived.forwarded.clone(),
        audience: arrived.audience.clone(),
        ..*arrived
    };
    let mut marked: Option<Vec<InboundMessage>> = None;
    for (index, arrived) in messages.iter().enumerate() {
        if let Some(stale) = hub.replication.inbound_order.handle_arrival(&hub.plane.node, &arrived.forwarded.message) {
            hub.stats.counters.totals.inbound_stale.add(1);
            marked.get_or_insert_with(|| messages.iter().map(copy).collect())[index].forwarded.message = stale;
        }
    }
    marked
}

/// Returns true if two messages can be routed together, like consecutive publishes from one client.
fn is_burst(first: &InboundMessage, next: &InboundMessage) -> bool {
    let key = |arrived: &InboundMessage| (arrived.forwarded.qos, arrived.forwarded.retain);
    !first.forwarded.retain
        && key(first) == key(next)
        && first.audience == next.audience
        && first.forwarded.message.topic() == next.forwarded.message.topic()
}

/// The result of a delivery, along with the confirmations it still needs from other nodes.
type Taken = cluster::Taken<Arc<Confirmation>>;

/// Holds a message for the sessions named by its sender.
fn hold(hub: &Hub, batch: &mut PublishBatch<'_>, arrived: &InboundMessage) -> Taken {
    let addressees = arrived.audience.addressees.as_deref().unwrap_or_default();
    let holding = holder::receive(hub, batch, &arrived.forwarded.message, addressees);
    let answer = holding.answer().map(drop).map_err(|why| refusal::code_of(&hub.settings, why).0);
    Taken::for_copy(answer, holding.awaits_store)
}

fn deliver_burst(hub: &Hub, batch: &mut PublishBatch<'_>, messages: &[InboundMessage]) -> Vec<Taken> {
    let now_ms = batch.now_ms;
    let publications =
        messages.iter().map(|InboundMessage { forwarded: ForwardedMessage { message, qos, retain }, .. }| {
            Publication::from_message(message, qos_of(*qos), *retain, now_ms)
        });
    let publications: Vec<Publication<'_>> = publications.collect();
    let (Some(burst), Some(first)) = (Burst::new(&publications), messages.first()) else { return Vec::new() };
    batch.next_burst();
    let mut taken = vec![Taken::for_audience(&first.audience, ReasonCode::NO_MATCHING_SUBSCRIBERS.0); messages.len()];
    let mut elsewhere = Vec::new();
    let Publication { topic, payload, qos, retain, .. } = *burst.first();
    let is_retained = retain && first.audience.has_subscribers;
    // At QoS 1 and 2, persistent sessions get a separate copy addressed to them.
    let recipients = if qos == QoS::AtMostOnce { Recipient::LIVE } else { &[Recipient::Transient] };
    if is_retained {
        hub.replication.before_retained(recipients, topic);
    }
    to_subscribers::route_from_peer(hub, batch, burst, &first.audience, |index, places, delivered| {
        let taken = &mut taken[index];
        let mut result = DeliveryOutcome::Pending;
        match delivered {
            DeliveryResult::Gone => return,
            DeliveryResult::Queued(Ok(_)) => result = DeliveryOutcome::Accepted,
            DeliveryResult::Queued(Err(why)) => {
                result = DeliveryOutcome::Refused(refusal::code_of(&hub.settings, why).0);
            }
            DeliveryResult::Stored => taken.awaits_store = true,
            DeliveryResult::Elsewhere(Some(number)) => elsewhere.push((index, number)),
            _ => {}
        }
        taken.handle_outcome(places, result);
    });
    if is_retained {
        retained_in_cluster::after_arrival(&hub.plane, &hub.replication, now_ms, recipients, topic, payload);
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
    batch.store(&hub.plane, burst);
    taken
}

/// Replies to messages once they are durable and all downstream nodes have confirmed. If `may_give_up` is set, a hung
/// disk is treated as failed.
async fn reply_when_durable(
    hub: Arc<Hub>,
    cluster: Cluster,
    commit: Option<CommitId>,
    messages: Vec<(ReplyTo, Taken)>,
    may_give_up: bool,
) {
    let mut stored = Ok(());
    let mut answers = Vec::new();
    if let Some((storage, commit)) = hub.plane.storage().zip(commit) {
        tokio::select! {
            biased;
            _ = storage.store().ended(commit) => {}
            () = storage.hung(), if may_give_up => {}
        }
        stored = storage.outcome(commit).unwrap_or(Err(Refused::DiskFailed));
    }
    let code = |why| refusal::code_of(&hub.settings, why).0;
    let (here, further): (Vec<_>, Vec<_>) = messages.into_iter().partition(|(_, taken)| taken.elsewhere.is_empty());
    let stored = stored.map_err(code);
    answers.extend(here.iter().map(|(to, taken)| (*to, taken.reply(taken.after_commit(stored)))));
    cluster.answer(&answers);
    for (to, taken) in further {
        let mut answer = taken.after_commit(stored);
        for confirmation in &taken.elsewhere {
            answer = answer.and(confirmation.wait().await.map_err(code));
        }
        cluster.answer(&[(to, taken.reply(answer))]);
    }
}
