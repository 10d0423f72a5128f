//! Intake of publishes to `$delayed/SECONDS/TOPIC`.

use std::sync::Arc;

use primer::journal::StoredMessage;
use primer_core::commit::Refused;

use crate::{
    access::Identity,
    hub::{Hub, Later},
    publish::{
        batch::{Batch, Burst, Publication},
        enqueue,
    },
    schema,
    session::{
        delivery::Delivered,
        party::kept::{Keeper, Pool},
    },
};

/// Delay of a publish, and the identity whose rights are checked when the publish is due. Messages created by a rule
/// have no such identity.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Delay<'p> {
    pub(crate) seconds: u32,
    pub(crate) by: Option<&'p Arc<Identity>>,
}

/// Keeps a publication until it is due, if its publisher has not used up its share.
pub(super) fn hold(
    hub: &Hub,
    batch: &mut Batch<'_>,
    publication: &Publication<'_>,
    delay: Delay<'_>,
) -> enqueue::Answers {
    hold_within_share(hub, batch, publication, delay).unwrap_or_else(|why| enqueue::refusal(hub, why))
}

fn hold_within_share(
    hub: &Hub,
    batch: &mut Batch<'_>,
    publication: &Publication<'_>,
    delay: Delay<'_>,
) -> Result<enqueue::Answers, Refused> {
    let keeper = Keeper::of(hub, delay.by.map(|by| &**by));
    let pool = keeper.as_ref().map_or(Ok(Pool::Share), |keeper| keeper.find_pool_to_delay(hub, publication.len()))?;
    let delay_ms = u64::from(delay.seconds) * 1000;
    let answers = if hub.replication.is_on() {
        let note = schema::delayed_note(publication.qos, publication.retain, 0, delay.by.map(|by| &**by));
        enqueue::enqueue_delayed(hub, batch, publication, delay_ms, note)?
    } else {
        [try_to_hold(hub, batch, publication, delay, pool)?, Delivered::Gone]
    };
    if let Some(keeper) = keeper {
        keeper.add_delayed(hub, pool, batch.now_ms + delay_ms, publication.len());
    }
    Ok(answers)
}

fn try_to_hold(
    hub: &Hub,
    batch: &mut Batch<'_>,
    publication: &Publication<'_>,
    Delay { seconds, by }: Delay<'_>,
    pool: Pool,
) -> Result<Delivered, Refused> {
    batch.next_burst();
    let message = batch.message(publication).compact();
    let due_ms = batch.now_ms + u64::from(seconds) * 1000;
    let Publication { qos, retain, .. } = *publication;
    let has_room = pool == Pool::Reserve;
    let Some(journal) = hub.plane.journal() else {
        let accepted = hub.hold(due_ms, Later { message, qos, retain, kept: None, by: by.cloned() }, has_room)?;
        return Ok(Delivered::Queued(Ok(accepted)));
    };
    journal.admits_kept(&hub.plane.budget)?;
    let kept = StoredMessage::with(journal.delayed.next(), &batch.ticket(0));
    let position = kept.position;
    // The store gives the proof.
    let _ = hub.hold(due_ms, Later { message, qos, retain, kept: Some(kept), by: by.cloned() }, has_room)?;
    let due_steady_ms = journal.to_steady_ms(due_ms).unwrap_or(0);
    let note = schema::delayed_note(qos, retain, due_steady_ms, by.map(|by| &**by));
    batch.own_destination(0, journal.delayed.id, position, &note);
    batch.store(hub, Burst::one(publication));
    Ok(Delivered::Stored)
}
