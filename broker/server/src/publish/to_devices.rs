//! Handles publishes to the device service's topics, such as twin topics.

use primer::{drops::reason_of, internal::cluster::Receivers};
use primer_core::commit::Refused;

use super::{ack_collector::AckCollector, batch::Batch};
use crate::{
    access_control::AccessControl,
    blocking,
    device_service::PublishDecision,
    publication::{Burst, Publication},
    session::{
        delivery::DeliveryResult,
        hub::{Hub, Plane},
    },
};

/// Passes a burst to the service and then to `pass_on`, unless the service consumes or rejects it.
#[cold]
pub(super) fn serve(
    hub: &Hub,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    collector: &mut AckCollector<'_>,
    pass_on: fn(&Hub, &mut Batch<'_>, Burst<'_, '_>, &mut AckCollector<'_>),
) {
    let handled: Vec<_> = burst.iter().map(|publication| handle(&hub.plane, &hub.access, batch, publication)).collect();
    if handled.iter().all(Result::is_ok) {
        let both = burst.iter().zip(handled.iter().flatten());
        let changed: Vec<Publication<'_>> = both
            .map(|(publication, new)| Publication {
                payload: new.as_deref().unwrap_or(publication.payload),
                ..*publication
            })
            .collect();
        return Burst::new(&changed).into_iter().for_each(|burst| pass_on(hub, batch, burst, collector));
    }
    // Report to the publisher that the burst's other publications were not delivered.
    for (index, answer) in handled.into_iter().enumerate() {
        collector.count(index, answer.err().unwrap_or(DeliveryResult::Queued(Err(Refused::Overloaded))));
    }
}

/// Asks the service how to handle a publication. If it should be routed, returns its replacement payload, if any.
///
/// # Errors
/// If the publication goes no further, returns the result for the publisher.
fn handle(
    plane: &Plane,
    access: &AccessControl,
    batch: &mut Batch<'_>,
    one: &Publication<'_>,
) -> Result<Option<Vec<u8>>, DeliveryResult> {
    let Some(service) = access.devices.service() else { return Err(DeliveryResult::Queued(Err(Refused::Stopping))) };
    // A connection's batch can contain other clients' wills.
    let by = batch.client().filter(|by| one.publisher == Some(&by.client_id));
    match blocking::run(batch.is_overdue(plane), || service.handle_publish(by, one.topic, one.payload)) {
        PublishDecision::Pass(payload) => Ok(payload),
        PublishDecision::Taken(confirmation) => Err(batch.elsewhere(Receivers::Awaited(confirmation))),
        PublishDecision::Refused(why) => {
            plane.drops.add(reason_of(why), 1);
            Err(DeliveryResult::Queued(Err(why)))
        }
    }
}
