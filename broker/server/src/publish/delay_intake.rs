//! Accepts publishes to `$delayed/SECONDS/TOPIC`.

use std::sync::Arc;

use primer::frontend::publish::OfferOptions;
use primer_core::commit::Refused;

use super::{batch::PublishBatch, to_queue};
use crate::{
    access::Identity,
    publication::Publication,
    schema,
    session::{
        hub::Hub,
        kept_messages::{KeptAccount, KeptPool},
    },
};

/// A publish's delay, and the identity whose permissions are checked when it is due. Messages created by a rule have no
/// such identity.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PublishDelay<'p> {
    pub(crate) seconds: u32,
    pub(crate) by: Option<&'p Arc<Identity>>,
}

/// Holds a publication until it is due, unless its publisher has exhausted its share.
pub(super) fn hold(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    publication: &Publication<'_>,
    delay: PublishDelay<'_>,
) -> to_queue::DeliveryResults {
    hold_within_share(hub, batch, publication, delay).unwrap_or_else(|why| to_queue::refusal(&hub.plane, why))
}

fn hold_within_share(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    publication: &Publication<'_>,
    delay: PublishDelay<'_>,
) -> Result<to_queue::DeliveryResults, Refused> {
    let account = KeptAccount::of(&hub.tenants, delay.by.map(|by| &**by));
    let pool =
        account.as_ref().map_or(Ok(KeptPool::Share), |account| account.find_pool_to_delay(hub, publication.len()))?;
    let delay_ms = u64::from(delay.seconds) * 1000;
    let note = schema::delayed_note(publication.qos, publication.retain, delay.by.map(|by| &**by));
    // The queue's other holders don't know about the reserve, and would reject their copies.
    let has_reserve = pool == KeptPool::Reserve && hub.plane.node.cluster().is_none();
    let how = OfferOptions { delay_ms: Some(delay_ms), note: Some(note), has_reserve, ..OfferOptions::default() };
    let answers = to_queue::enqueue_delayed(hub, batch, publication, how)?;
    if let Some(account) = account {
        account.add_delayed(&hub.tenants, pool, batch.now_ms + delay_ms, publication.len());
    }
    Ok(answers)
}
