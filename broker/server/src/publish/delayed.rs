//! Publication of the delayed messages of a cluster, which wait in the queue `$delayed`. One node publishes them.
//! Programs without a broker put their publishes into the same queue, without a delay.

use std::{sync::Arc, time::Duration};

use primer::{ConsumeOptions, Delivery, Transaction, frontend::name};

use crate::{
    hub::{Hub, Later},
    publish::{batch::Batch, recovery},
    schema,
};

/// Maximum number of messages in one commit.
const BATCH_MAX: u32 = 256;
/// Pause after a failure, or after the deletion of the queue.
const AGAIN: Duration = Duration::from_secs(1);

/// Runs until the broker stops.
pub(crate) async fn run(hub: Arc<Hub>) {
    let options = ConsumeOptions { keeps_leases: true, is_exclusive: true, ..ConsumeOptions::prefetch(BATCH_MAX) };
    while !hub.is_stopping() {
        let mut consumer = hub
            .plane
            .node
            .backend()
            .delayed_queue()
            .and_then(|queue| queue.group(name::DEFAULT_GROUP)?.consume_with(options));
        while let Ok(consumer) = &mut consumer {
            let due = consumer.next_batch(BATCH_MAX as usize).await;
            if due.is_empty()
                || hub.is_stopping()
                || !recovery::may_publish(&hub)
                || publish(&hub, due).commit().await.is_err()
            {
                break;
            }
        }
        drop(consumer); // another node takes over meanwhile
        tokio::time::sleep(AGAIN).await;
    }
}

fn publish(hub: &Arc<Hub>, due: Vec<Delivery>) -> Transaction {
    let mut transaction = hub.plane.node.transaction();
    let mut batch = Batch::of_task(hub);
    for delivery in due {
        if let Some((qos, retain, _, by)) = delivery.key().and_then(schema::read_delayed_note) {
            let later = Later {
                message: delivery.message().clone(),
                qos,
                retain,
                kept: None,
                by: schema::read_identity(by).map(Arc::new),
            };
            recovery::publish_later(hub, &mut batch, &later);
        }
        transaction.ack(delivery);
    }
    batch.join(hub, transaction.along());
    batch.finish(hub);
    transaction
}
