//! Reason codes, incidents and log lines for rejected publishes.

use primer::drops::reason_of;
use primer_core::commit::Refused;
use primer_diagnostic::Hint;
use primer_mqtt::ReasonCode;

use crate::{
    access::Identity,
    diagnostics::{Diagnostics, incidents::IncidentEvent, model::Kind},
    publication::{Burst, Publication},
    settings::BrokerSettings,
    stats::BrokerStats,
};

/// Returns the reason code for a rejection.
pub(crate) fn code_of(settings: &BrokerSettings, why: Refused) -> ReasonCode {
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
    diagnostics.note(&IncidentEvent {
        topic,
        count,
        ..IncidentEvent::of(Kind::Refusal, identity, reason_of(why).name(), &why)
    });
}

pub(super) fn log_rejected_publish(
    stats: &BrokerStats,
    now_ms: u64,
    identity: &Identity,
    publication: &Publication<'_>,
    why: Refused,
) {
    let Publication { topic, qos, retain, .. } = publication;
    stats.denials.log(now_ms, || {
        let _span = identity.span().entered();
        tracing::info!(topic, qos = *qos as u8, retain, error = %why, hint = why.hint(), "publish rejected");
    });
}
