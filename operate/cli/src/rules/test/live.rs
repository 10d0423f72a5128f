//! Dry-run message source: live messages from a broker. The command subscribes to the rules' filters at QoS 0.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::bail;
use primer_core::properties::{MessageProperty, put};
use primer_diagnostic::Diagnostic;
use primer_mapping::{
    MessageContent, MessageOrigin, Msg, RuleSource, Ruleset,
    dry_run::{DryRunInput, DryRunTarget},
};
use primer_mqtt::codec::packet::{QoS, RetainHandling, SubscribeOptions};

use crate::{
    control::{
        TargetArgs,
        client::{ControlClient, ReceivedMessage},
    },
    units,
};

/// Subscription options that mirror what a rule receives: no stored retained messages, and the RETAIN flag as
/// published.
const OPTIONS: SubscribeOptions = SubscribeOptions {
    qos: QoS::AtMostOnce,
    no_local: false,
    retain_as_published: true,
    retain_handling: RetainHandling::Never,
};

pub(super) fn feed(
    target: &TargetArgs,
    set: &Ruleset,
    only: Option<&str>,
    time: Duration,
    take: &mut dyn FnMut(DryRunInput<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut filters = BTreeSet::new();
    for rule in set.rules().iter().filter(|rule| only.is_none_or(|only| only == rule.id())) {
        match rule.source() {
            RuleSource::Topics(own) => filters.extend(own.iter().cloned()),
            RuleSource::Queue(queue) => {
                let warning = format!("skipping rule {:?}: `--live` cannot read from queue {queue:?}", rule.id());
                crate::report::warning(Diagnostic::new(warning).with_hint("use `--last` or `--dump` instead"));
            }
        }
    }
    if filters.is_empty() {
        bail!("`--live` requires at least one rule with a topic filter as its source");
    }
    let mut client = ControlClient::connect(target, None)?;
    for filter in &filters {
        client.subscribe(filter, OPTIONS)?;
    }
    let end = Instant::now() + time;
    while Instant::now() < end {
        let Some(arrived) = client.next(end)? else { break };
        take(DryRunInput { message: message(&arrived), to: DryRunTarget::All })?;
    }
    client.disconnect()
}

fn message(arrived: &ReceivedMessage) -> Msg {
    let mut properties = Vec::new();
    let all = arrived.is_text.map(MessageProperty::IsText).into_iter();
    let all = all.chain(arrived.content_type.as_deref().map(MessageProperty::ContentType));
    let all = all.chain(arrived.response_topic.as_deref().map(MessageProperty::ResponseTopic));
    let all = all.chain(arrived.correlation.as_deref().map(MessageProperty::CorrelationData));
    let all = all.chain(arrived.headers.iter().map(|(name, value)| MessageProperty::User(name, value)));
    for property in all {
        // Cannot fail: a property that arrived in a packet fits in a packet.
        let _ = put(&mut properties, property);
    }
    let origin = MessageOrigin { time_unix_ms: units::now_unix_ms(), attempt: 1, ..MessageOrigin::default() };
    Msg::new(MessageContent {
        topic: arrived.topic.as_str().into(),
        payload: arrived.payload.as_slice().into(),
        qos: arrived.qos as u8,
        retain: arrived.retain,
        properties: properties.into(),
        origin: Arc::new(origin),
        ..MessageContent::default()
    })
}
