//! Publishes delayed messages from the `$delayed` queue. In a cluster, a single node publishes them, and applications
//! without a broker put their publishes in the same queue with no delay.
//!
//! Like any queue, `$delayed` is neither listed nor stored before its first message.

use std::{sync::Arc, time::Duration};

use primer::{
    ConsumeOptions, Consumer, Delivery, Queue, Transaction,
    drops::{Reason, reason_of},
    error::QueueError,
    frontend::cluster::Cluster,
};
use primer_core::{commit::Refused, queue::name, time::SteadyTime};
use tokio::time::{sleep, timeout};

use super::{
    batch::PublishBatch,
    pipeline::{self, PublishRoute},
};
use crate::{
    accounts::new_node,
    publication::Publication,
    schema,
    session::hub::{Hub, Plane},
};

/// Maximum number of messages in one commit.
const BATCH_MAX: usize = 256;

/// Maximum number of overdue messages that are sorted together. Each out-of-order acknowledgement takes time
/// proportional to the number of leases.
const SORTED_MAX: usize = 65_536;

/// The messages being sorted may use up to the free memory divided by this.
const SORTED_MEMORY_PART: usize = 4;

/// How long due messages wait for more to be read from disk.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Retry delay after a failure, or after the queue is deleted.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs until the broker stops.
pub(crate) async fn run(hub: Arc<Hub>) {
    while !hub.shutdown.is_stopping() {
        if let Err(error) = serve(&hub).await {
            tracing::debug!(%error, "failed to consume delayed messages; retrying");
        }
        sleep(RETRY_DELAY).await; // in a cluster, another node takes over meanwhile
    }
}

/// Publishes due messages until a commit fails, the queue is deleted, or the broker stops.
async fn serve(hub: &Arc<Hub>) -> Result<(), QueueError> {
    let options =
        ConsumeOptions { keeps_leases: true, is_exclusive: true, ..ConsumeOptions::prefetch(BATCH_MAX as u32) };
    let may_publish = || !hub.shutdown.is_stopping() && pipeline::may_publish(&hub.plane);
    if !may_publish() {
        return Ok(());
    }
    let queue = hub.plane.node.backend().delayed_queue()?;
    let mut consumer = queue.group(name::DEFAULT_GROUP)?.consume_with(options)?;
    loop {
        let mut due = consumer.next_batch(BATCH_MAX).await;
        if due.is_empty() {
            return Ok(());
        }
        add_overdue(&hub.plane, &queue, &mut consumer, &mut due).await;
        let mut due = by_due_time(due).into_iter();
        while due.len() > 0 {
            // Without the accounts, every publisher would appear to have been removed.
            let has_accounts = !new_node::is_waiting(&hub.plane, &hub.access);
            let is_published = has_accounts && may_publish() && publish_turn(hub, &mut due).commit().await.is_ok();
            // The next leader has the remaining messages as well.
            if !is_published || due.len() > 0 && !consumer.is_active() {
                drop(consumer);
                // The lease may already have ended.
                due.for_each(|delivery| drop(delivery.release()));
                return Ok(());
            }
        }
    }
}

/// Adds all other due messages, because the queue delivers a backlog in arrival order.
async fn add_overdue(plane: &Plane, queue: &Queue, consumer: &mut Consumer, due: &mut Vec<Delivery>) {
    if count_due(queue) <= due.len() {
        return;
    }
    let bytes_max = plane.budget.free() / SORTED_MEMORY_PART;
    let mut bytes = total_bytes(due);
    while due.len() < SORTED_MAX && bytes < bytes_max {
        // With more credit, the queue also discovers which of the following messages are not due yet.
        consumer.set_prefetch((due.len() + BATCH_MAX) as u32);
        if count_due(queue) <= due.len() {
            break;
        }
        let more = timeout(READ_TIMEOUT, consumer.next_batch(BATCH_MAX)).await.unwrap_or_default();
        if more.is_empty() {
            break;
        }
        bytes += total_bytes(&more);
        due.extend(more);
    }
    consumer.set_prefetch(BATCH_MAX as u32);
}

/// Returns the number of messages that are no longer delayed. Only the queue's leader knows this; other nodes return 0.
fn count_due(queue: &Queue) -> usize {
    let info = queue.info();
    if info.leader != queue.node().cluster().map(Cluster::node) {
        return 0;
    }
    let group = info.groups.iter().find(|group| group.name == name::DEFAULT_GROUP);
    group.map_or(0, |group| group.stats.pending.saturating_sub(group.stats.waiting))
}

fn total_bytes(deliveries: &[Delivery]) -> usize {
    deliveries.iter().map(|delivery| delivery.message().len()).sum()
}

/// Sorts messages by due time. A message that was already due on arrival has no due time, and never overtakes an
/// earlier one.
fn by_due_time(due: Vec<Delivery>) -> Vec<Delivery> {
    let mut latest = SteadyTime::ZERO;
    let mut timed = Vec::with_capacity(due.len());
    for delivery in due {
        let due_at = delivery.due_at().unwrap_or(latest);
        latest = latest.max(due_at);
        timed.push((due_at, delivery));
    }
    timed.sort_by_key(|(due_at, _)| *due_at);
    timed.into_iter().map(|(_, delivery)| delivery).collect()
}

/// Publishes up to one turn's worth of messages. The returned transaction removes them from the queue.
pub(crate) fn publish_turn(hub: &Arc<Hub>, due: impl Iterator<Item = Delivery>) -> Transaction {
    let mut transaction = hub.plane.node.transaction();
    let mut batch = PublishBatch::for_task(hub);
    for delivery in due.take(BATCH_MAX) {
        publish(hub, &mut batch, &delivery);
        transaction.ack(delivery);
        if batch.is_heavy() {
            break;
        }
    }
    batch.join(hub, transaction.joint());
    batch.finish(hub);
    transaction
}

/// Publishes a message, unless it has expired or its publisher is no longer authorized.
fn publish(hub: &Hub, batch: &mut PublishBatch<'_>, delivery: &Delivery) {
    let Some((qos, retain, by)) = delivery.key().and_then(schema::read_delayed_note) else {
        return hub.plane.drops.add(Reason::Damaged, 1);
    };
    let message = delivery.message();
    if message.is_expired(batch.now_ms) {
        return hub.plane.drops.add(Reason::Expired, 1);
    }
    if let Some(by) = by.as_ref().filter(|by| !hub.access.may_still_publish(by, message.topic(), qos, retain)) {
        hub.stats.denials.log(batch.now_ms, || {
            let (client, topic) = (&*by.client_id, message.topic());
            tracing::info!(client, topic, "client is no longer authorized to publish; dropping delayed message");
        });
        return hub.plane.drops.add(reason_of(Refused::NotAuthorized), 1);
    }
    let user = by.as_ref().and_then(|by| by.username.as_ref());
    let publication = Publication { user, ..Publication::from_message(message, qos, retain, batch.now_ms) };
    pipeline::publish_unacknowledged(hub, batch, &publication, PublishRoute::Destinations);
}
