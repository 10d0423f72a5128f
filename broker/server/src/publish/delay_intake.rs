//! Intake of publishes to `$delayed/SECONDS/TOPIC`.

use std::sync::Arc;

use primer::internal::frontend::OfferOptions;
use primer_core::commit::Refused;

use super::{batch::Batch, to_queue};
use crate::{
    access::Identity,
    publication::Publication,
    schema,
    session::{
        hub::Hub,
        user_budget::kept_messages::{KeptAccount, Pool},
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
) -> to_queue::Answers {
    hold_within_share(hub, batch, publication, delay).unwrap_or_else(|why| to_queue::refusal(&hub.plane, why))
}

fn hold_within_share(
    hub: &Hub,
    batch: &mut Batch<'_>,
    publication: &Publication<'_>,
    delay: Delay<'_>,
) -> Result<to_queue::Answers, Refused> {
    let account = KeptAccount::of(&hub.tenants, delay.by.map(|by| &**by));
    let pool =
        account.as_ref().map_or(Ok(Pool::Share), |account| account.find_pool_to_delay(hub, publication.len()))?;
    let delay_ms = u64::from(delay.seconds) * 1000;
    let note = schema::delayed_note(publication.qos, publication.retain, delay.by.map(|by| &**by));
    // The other holders of the queue know no reserve, and would refuse their copies.
    let has_reserve = pool == Pool::Reserve && hub.plane.node.cluster().is_none();
    let how = OfferOptions { delay_ms: Some(delay_ms), note: Some(note), has_reserve, ..OfferOptions::default() };
    let answers = to_queue::enqueue_delayed(hub, batch, publication, how)?;
    if let Some(account) = account {
        account.add_delayed(&hub.tenants, pool, batch.now_ms + delay_ms, publication.len());
    }
    Ok(answers)
}
