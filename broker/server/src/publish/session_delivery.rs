//! Delivers a burst to one session, under its lock. A replicated session's messages go through [`copies`], and all
//! others go straight to [`session_queue`](super::session_queue).

use primer_mqtt::codec::packet::QoS;
use primer_sessions::bundles::AddressedRange;

use super::{
    batch::PublishBatch,
    copies,
    session_queue::{enqueue, send_now},
};
use crate::{
    publication::Burst,
    session::{
        SharedSession,
        delivery::{DeliveryOptions, DeliveryResult, DeliverySource},
        hub::Hub,
    },
};

/// Delivers publications from a burst to a session's connection buffer or queue. `which` selects the publications in
/// ascending order. Calls `answer` with the result for each.
///
/// For a replicated session, returns the copies that the caller must [send](copies::send) to other nodes.
#[must_use]
pub(crate) fn deliver(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    session: &SharedSession,
    options: &DeliveryOptions<'_>,
    burst: Burst<'_, '_>,
    which: impl ExactSizeIterator<Item = usize> + Clone,
    mut answer: impl FnMut(usize, DeliveryResult),
) -> Option<Vec<AddressedRange>> {
    let mut guard = session.lock();
    guard.stay_awake();
    let state = &mut *guard;
    let is_subscriber = match options.source {
        DeliverySource::Direct => !state.has_ended(),
        DeliverySource::ThisNode | DeliverySource::OtherNode => state.takes(&hub.access, burst.first().topic),
    };
    if !is_subscriber {
        drop(guard);
        which.for_each(|index| answer(index, DeliveryResult::Gone)); // as if the client had not subscribed
        return None;
    }
    state.ensure_buffer();
    let mut copies = None;
    if state.replica.is_some() {
        copies = copies::address(hub, batch, state, options, burst, which.clone(), &mut answer);
    }
    if copies.is_none() {
        let qos = options.qos.min(burst.first().qos);
        // While QoS 0 messages are queued, new ones wait behind the queued ones.
        let waits = batch.options.queue_qos0 && (!state.is_connected() || state.active.queue.has_ready());
        if qos == QoS::AtMostOnce && !waits {
            send_now(hub, batch, state, options, burst, which.clone());
            which.for_each(|index| answer(index, DeliveryResult::Live));
        } else {
            enqueue(hub, batch, state, &DeliveryOptions { qos, ..*options }, burst, which, &mut answer);
        }
    }
    session.update_capacity(state);
    state.touch(&hub.plane, &mut batch.wakers);
    copies
}
