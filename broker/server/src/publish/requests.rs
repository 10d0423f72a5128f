//! Publishes that address the broker and reach no subscriber: commands, and the answers of workers.

use primer::drops::reason_of;
use primer_mqtt::Version;

use super::control;
use crate::{
    publication::{Burst, Publication},
    publish::{
        ack_collector::AckCollector,
        pipeline::Publisher,
        refusal::{note_refusal, tell_denied},
    },
    session::{SharedSession, consume, delivery::Delivered, hub::Hub},
};

pub(super) fn take_commands(
    hub: &Hub,
    from: &Publisher<'_>,
    requests: &[Publication<'_>],
    collector: &mut AckCollector<'_>,
) {
    for (index, request) in requests.iter().enumerate() {
        let taken = control::take_in(hub, from.session, from.identity, request);
        if let Err(why) = taken {
            hub.plane.drops.add(reason_of(why), 1);
        }
        collector.count(index, taken.map_or_else(|why| Delivered::Queued(Err(why)), |()| Delivered::Live));
    }
}

/// Carries out the answers of a worker to one of its deliveries.
#[inline(never)]
pub(super) fn take_answers(
    hub: &Hub,
    from: &Publisher<'_>,
    token: &str,
    burst: Burst<'_, '_>,
    collector: &mut AckCollector<'_>,
) {
    for index in 0..burst.len() {
        let answered = consume::answer(&mut from.session.lock(), token, burst.get(index).payload);
        let Err(why) = answered else {
            collector.count(index, Delivered::Live);
            continue;
        };
        hub.plane.drops.add(reason_of(why), 1);
        tell_denied(&hub.stats, hub.plane.clock.now_ms(), from.identity, burst.first(), why);
        // Before 5.0 a refusal ends the connection, and the client would repeat the answer on each new one.
        if is_v5(from.session) {
            collector.count(index, Delivered::Queued(Err(why)));
        } else {
            note_refusal(&hub.diagnostics, from.identity, burst, why, 1);
        }
    }
}

pub(super) fn is_v5(session: &SharedSession) -> bool {
    session.lock().active.machine.version().is_some_and(Version::is_v5)
}
