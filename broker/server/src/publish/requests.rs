//! Publishes addressed to the broker rather than to subscribers: commands and worker responses.

use primer::drops::reason_of;
use primer_mqtt::Version;

use super::{
    ack_collector::AckCollector,
    arrival::PublishingClient,
    control,
    refusal::{log_rejected_publish, note_refusal},
};
use crate::{
    publication::{Burst, Publication},
    session::{SharedSession, consume, delivery::DeliveryResult, hub::Hub},
};

pub(super) fn handle_control_requests(
    hub: &Hub,
    from: &PublishingClient<'_>,
    requests: &[Publication<'_>],
    collector: &mut AckCollector<'_>,
) {
    for (index, request) in requests.iter().enumerate() {
        let taken = control::take_in(hub, from.session, from.identity, request);
        if let Err(why) = taken {
            hub.plane.drops.add(reason_of(why), 1);
        }
        collector.count(index, taken.map_or_else(|why| DeliveryResult::Queued(Err(why)), |()| DeliveryResult::Live));
    }
}

/// Applies a worker's responses to one of its deliveries.
#[inline(never)]
pub(super) fn take_answers(
    hub: &Hub,
    from: &PublishingClient<'_>,
    token: &str,
    burst: Burst<'_, '_>,
    collector: &mut AckCollector<'_>,
) {
    for index in 0..burst.len() {
        let answered = consume::answer(&mut from.session.lock(), token, burst.get(index).payload);
        let Err(why) = answered else {
            collector.count(index, DeliveryResult::Live);
            continue;
        };
        hub.plane.drops.add(reason_of(why), 1);
        log_rejected_publish(&hub.stats, hub.plane.clock.now_ms(), from.identity, burst.first(), why);
        // Before MQTT 5.0 a rejection closes the connection, and the client would resend the response on every
        // reconnect.
        if is_v5(from.session) {
            collector.count(index, DeliveryResult::Queued(Err(why)));
        } else {
            note_refusal(&hub.diagnostics, from.identity, burst, why, 1);
        }
    }
}

pub(super) fn is_v5(session: &SharedSession) -> bool {
    session.lock().active.machine.inspect().version().is_some_and(Version::is_v5)
}
