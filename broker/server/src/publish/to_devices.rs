//! Publishes to the topics of the device service, such as those of twins.

use primer::{drops::reason_of, internal::cluster::Receivers};
use primer_core::commit::Refused;

use super::{ack_collector::AckCollector, batch::Batch};
use crate::{
    access_control::AccessControl,
    blocking,
    device_service::PublishDecision,
    publication::{Burst, Publication},
    session::{
        delivery::Delivered,
        hub::{Hub, Plane},
    },
};

/// Gives a burst to the service, and then to `pass_on`, unless the burst ends there.
#[cold]
pub(super) fn serve(
    hub: &Hub,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    collector: &mut AckCollector<'_>,
    pass_on: fn(&Hub, &mut Batch<'_>, Burst<'_, '_>, &mut AckCollector<'_>),
) {
    let handled: Vec<_> = burst.iter().map(|one| handle(&hub.plane, &hub.access, batch, one)).collect();
    if handled.iter().all(Result::is_ok) {
        let both = burst.iter().zip(handled.iter().flatten());
        let changed: Vec<Publication<'_>> =
            both.map(|(one, new)| Publication { payload: new.as_deref().unwrap_or(one.payload), ..*one }).collect();
        return Burst::new(&changed).into_iter().for_each(|burst| pass_on(hub, batch, burst, collector));
    }
    // The publisher learns that the other publications of the burst have gone nowhere.
    for (index, answer) in handled.into_iter().enumerate() {
        collector.count(index, answer.err().unwrap_or(Delivered::Queued(Err(Refused::Overloaded))));
    }
}

/// Lets the service decide about a publication. Returns the new payload, if any, of a publication that goes on.
///
/// # Errors
/// The publication ends here. Returns the answer for the publisher.
fn handle(
    plane: &Plane,
    access: &AccessControl,
    batch: &mut Batch<'_>,
    one: &Publication<'_>,
) -> Result<Option<Vec<u8>>, Delivered> {
    let Some(service) = access.devices.service() else { return Err(Delivered::Queued(Err(Refused::Stopping))) };
    // A batch of a connection can contain wills of other clients.
    let by = batch.client().filter(|by| one.publisher == Some(&by.client_id));
    match blocking::run(batch.is_overdue(plane), || service.handle_publish(by, one.topic, one.payload)) {
        PublishDecision::Pass(payload) => Ok(payload),
        PublishDecision::Taken(confirmation) => Err(batch.elsewhere(Receivers::Awaited(confirmation))),
        PublishDecision::Refused(why) => {
            plane.drops.add(reason_of(why), 1);
            Err(Delivered::Queued(Err(why)))
        }
    }
}
