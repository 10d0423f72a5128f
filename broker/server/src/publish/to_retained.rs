//! The retained store as a publish destination.

use primer::frontend::cluster::Receivers;
use primer_core::{address::DEVICE, commit::Refused};

use super::{
    ack_collector::AckCollector,
    batch::PublishBatch,
    retained_in_cluster::{self, RetainResult},
    retained_store::{self, RetainTerms},
};
use crate::{
    access,
    publication::{Burst, RetainedChange},
    session::{delivery::DeliveryResult, hub::Hub},
};

/// How the retained store's result affects the other destinations.
pub(crate) enum RetainedOutcome {
    /// They receive the message.
    Done,
    /// They receive nothing, because the publish is rejected for lack of space.
    NoRoom,
    /// The cluster doesn't retain the message, and keeps an older value or deletion.
    OlderStays,
}

/// Stores a retained publication locally and on the other nodes.
pub(crate) fn deliver_to_retained(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    collector: &mut AckCollector<'_>,
    change: RetainedChange,
) -> RetainedOutcome {
    let publication = burst.first();
    if publication.topic.starts_with(DEVICE) && hub.access.devices.serves(DEVICE) {
        return RetainedOutcome::Done; // the registry has the presence of devices
    }
    let is_sys = access::is_sys(publication.topic);
    let cluster = hub.plane.node.cluster().filter(|_| !access::is_node_local_sys_topic(publication.topic));
    let RetainResult { kept, has_row, confirmation } = match cluster {
        Some(cluster) => retained_in_cluster::retain(hub, cluster, batch, publication, change),
        None => {
            let kept =
                retained_store::keep(hub, batch, publication, RetainTerms { ignores_budget: is_sys, stamp: None });
            RetainResult { kept, has_row: false, confirmation: None }
        }
    };
    let lacks_capacity =
        matches!(kept, DeliveryResult::Queued(Err(Refused::MemoryFull | Refused::StoreFull | Refused::DiskLimit)));
    let is_refused = !has_row && matches!(kept, DeliveryResult::Queued(Err(_)));
    collector.store(kept);
    if let Some(confirmation) = confirmation {
        collector.store(batch.elsewhere(Receivers::Awaited(confirmation)));
    }
    if is_refused && lacks_capacity && collector.is_awaited() {
        RetainedOutcome::NoRoom
    } else if is_refused && cluster.is_some_and(|cluster| cluster.retained().get(publication.topic).is_some()) {
        RetainedOutcome::OlderStays
    } else {
        RetainedOutcome::Done
    }
}
