//! The last step of a publish: writes the acknowledgements whose outcomes the notifier has released.

use primer::drops::reason_of;
use primer_core::commit::CommitOutcome;
use primer_mqtt::Violation;

use super::{ack_collector::Acks, refusal::code_of};
use crate::{
    schema,
    session::{SessionState, hub::Hub},
};

/// Writes acknowledgements for completed publishes. This is the only function that turns a proof into an
/// acknowledgement.
///
/// # Errors
/// Fails if the client's protocol version cannot express a rejection, so the connection must close. All outcomes are
/// still processed.
pub(crate) fn write_acks(hub: &Hub, acks: &mut Acks, state: &mut SessionState) -> Result<(), Violation> {
    let before = acks.len();
    let mut result = Ok(());
    while let Some(outcome) = acks.release() {
        let active = &mut *state.active;
        active.settle_mark(&outcome);
        match outcome {
            CommitOutcome::Committed(proof) => active.machine.acknowledge(proof, &mut active.outbox),
            CommitOutcome::Refused { token, why } => {
                if let Some(timer) = state.attachment.connected_mut().and_then(|connected| connected.ack_timer.as_mut())
                {
                    timer.refuse(before - acks.len(), reason_of(why));
                }
                if let (Some(durable), Some(packet_id)) = (&mut state.durable, token.exactly_once()) {
                    durable.remove(schema::by_packet_id(schema::INBOUND, packet_id));
                }
                let reason = primer_diagnostic::with_inline_hint(&why.into());
                let refused = active.machine.refuse(token, code_of(&hub.settings, why), &reason, &mut active.outbox);
                result = result.and(refused);
            }
        }
    }
    hub.stats.counters.totals.packets_sent.add((before - acks.len()) as u64);
    if let Some(connected) = state.attachment.connected_mut() {
        connected.ack_timer.take_if(|timer| timer.advance(&hub.stats.counters, before - acks.len()));
    }
    state.count_dropped(hub);
    result
}
