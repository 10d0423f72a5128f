//! Refused publishes: their reason codes, incidents and log lines.

use std::fmt::Display;

use primer::drops::reason_of;
use primer_core::commit::Refused;
use primer_mqtt::ReasonCode;

use crate::{
    access::Identity,
    diagnostics::{Diagnostics, incidents::Event, model::Kind},
    publication::{Burst, Publication},
    settings::Settings,
    stats::Stats,
};

/// Returns the reason code for a refusal.
pub(crate) fn code_of(settings: &Settings, why: Refused) -> ReasonCode {
    match why {
        Refused::ByRule(code) | Refused::ByNode(code) => ReasonCode(code),
        Refused::NotAuthorized => settings.denial(),
        Refused::RecordTooLarge | Refused::InvalidProducer | Refused::InvalidAnswer => {
            ReasonCode::PAYLOAD_FORMAT_INVALID
        }
        Refused::InvalidTopic | Refused::Deleted | Refused::NoSuchLog | Refused::NoLease => {
            ReasonCode::TOPIC_NAME_INVALID
        }
        Refused::Stopping | Refused::DiskFailed => ReasonCode::IMPLEMENTATION_SPECIFIC,
        _ => ReasonCode::QUOTA_EXCEEDED,
    }
}

#[cold]
pub(super) fn note_refusal(
    diagnostics: &Diagnostics,
    identity: &Identity,
    burst: Burst<'_, '_>,
    why: Refused,
    count: usize,
) {
    let topic = burst.first().topic;
    let count = count.clamp(1, burst.len()) as u64;
    diagnostics.note(&Event { topic, count, ..Event::of(Kind::Refusal, identity, reason_of(why).name(), &why) });
}

/// Logs a refused publish in mosquitto's format, for tools that search for it.
pub(super) fn tell_denied(
    stats: &Stats,
    now_ms: u64,
    identity: &Identity,
    publication: &Publication<'_>,
    why: &dyn Display,
) {
    let Publication { topic, qos, retain, .. } = publication;
    let client = identity.client_id.escape_debug();
    let topic = topic.escape_debug();
    let qos = *qos as u8;
    let retain = u8::from(*retain);
    stats.denials.tell(now_ms, format_args!("PUBLISH from {client} (q{qos}, r{retain}, '{topic}'): {why}"));
}
