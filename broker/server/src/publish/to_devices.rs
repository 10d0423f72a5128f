//! Asks the device service how to handle publishes to its topics, such as twin topics.

use primer::{drops::reason_of, frontend::cluster::Receivers};
use primer_core::commit::Refused;

use super::batch::PublishBatch;
use crate::{
    access_control::AccessControl,
    blocking,
    device_service::PublishDecision,
    publication::Publication,
    session::{delivery::DeliveryResult, hub::Plane},
};

/// Asks the service how to handle a publication. If it should be routed, returns its replacement payload, if any.
///
/// # Errors
/// If the publication goes no further, returns the result for the publisher.
pub(super) fn handle(
    plane: &Plane,
    access: &AccessControl,
    batch: &mut PublishBatch<'_>,
    publication: &Publication<'_>,
) -> Result<Option<Vec<u8>>, DeliveryResult> {
    let Some(service) = access.devices.service() else { return Err(DeliveryResult::Queued(Err(Refused::Stopping))) };
    // A connection's batch can contain other clients' wills.
    let by = batch.client().filter(|by| publication.publisher == Some(&by.client_id));
    match blocking::run(batch.is_overdue(plane), || service.handle_publish(by, publication.topic, publication.payload))
    {
        PublishDecision::Pass(payload) => Ok(payload),
        PublishDecision::Taken(confirmation) => Err(batch.elsewhere(Receivers::Awaited(confirmation))),
        PublishDecision::Refused(why) => {
            plane.drops.add(reason_of(why), 1);
            Err(DeliveryResult::Queued(Err(why)))
        }
    }
}
