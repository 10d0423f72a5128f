//! Dry-run message source: the queued and retained messages in a dump, in commit order.

use std::{fs::File, io, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, bail};
use primer_diagnostic::Diagnostic;
use primer_dump::{ScannedMessage, ScannedPlace};
use primer_mapping::{
    MessageContent, MessageOrigin, Msg,
    dry_run::{DryRunInput, DryRunTarget},
    record,
};

pub(super) fn feed(
    file: &Path,
    queue: Option<&str>,
    take: &mut dyn FnMut(DryRunInput<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let name = file.display().to_string();
    let opened = if file == Path::new("-") {
        primer_dump::unpack(io::stdin().lock())
    } else {
        File::open(file).and_then(primer_dump::unpack)
    };
    let input = opened.with_context(|| format!("failed to open dump {name}"))?;
    let mut failed = None;
    let mut last_unix_ms = 0;
    let mut is_found = false;
    let read = primer_dump::scan(input, &mut |message| {
        for given in given(&message, queue, &mut last_unix_ms) {
            is_found = true;
            if let Err(error) = given.and_then(&mut *take) {
                failed = Some(error);
                return false;
            }
        }
        true
    });
    if let Some(error) = failed {
        return Err(error);
    }
    read.with_context(|| format!("failed to read dump {name}"))?;
    match queue {
        Some(queue) if !is_found => {
            bail!(
                Diagnostic::new(format!("dump {name} contains no messages for queue {queue:?}"))
                    .with_hint("check the queue name with `primer queue ls`")
            )
        }
        _ => Ok(()),
    }
}

/// Returns the message once for all rules, then once for queue rules for each additional queue that holds it. Retained
/// messages have no timestamp in a dump, so they use that of the preceding message.
fn given(
    message: &ScannedMessage<'_>,
    queue: Option<&str>,
    last_unix_ms: &mut u64,
) -> Vec<anyhow::Result<DryRunInput<'static>>> {
    let is_wanted = |place: &&ScannedPlace| queue.is_none_or(|queue| queue == place.queue);
    let mut all: Vec<anyhow::Result<DryRunInput<'static>>> = Vec::new();
    for place in message.places.iter().filter(is_wanted) {
        *last_unix_ms = place.published_unix_ms;
        let to = if all.is_empty() { DryRunTarget::All } else { DryRunTarget::Queue };
        all.push(queued_message_from_dump(message, place).map(|message| DryRunInput { message, to }));
    }
    if let (true, None, Some(qos)) = (all.is_empty(), queue, message.retained) {
        let origin = MessageOrigin { time_unix_ms: *last_unix_ms, attempt: 1, ..MessageOrigin::default() };
        let ttl = ttl(message.expires_unix_ms, *last_unix_ms);
        let message = Msg::new(MessageContent { qos, retain: true, ttl, ..content(message, origin) });
        all.push(Ok(DryRunInput { message, to: DryRunTarget::All }));
    }
    all
}

fn queued_message_from_dump(message: &ScannedMessage<'_>, place: &ScannedPlace) -> anyhow::Result<Msg> {
    let dead = match &place.dead {
        None => None,
        Some((queue, reason, deliveries)) => {
            let known = record::REASONS.iter().find(|known| *known == reason);
            let Some(known) = known else { bail!("unknown dead-letter reason {reason:?}") };
            Some((Arc::from(&**queue), *known, *deliveries))
        }
    };
    let origin = MessageOrigin {
        client: place.publisher.as_deref().map(Into::into),
        user: place.user.as_deref().map(Into::into),
        time_unix_ms: place.published_unix_ms,
        queue: Some((&*place.queue).into()),
        position: place.position,
        attempt: 1,
        hops: place.hops,
        dead,
        ..MessageOrigin::default()
    };
    let expires = message.expires_unix_ms.into_iter().chain(place.expires_unix_ms).min();
    Ok(Msg::new(MessageContent {
        qos: place.qos,
        retain: place.retain,
        ttl: ttl(expires, place.published_unix_ms),
        priority: Some(place.priority),
        key: place.key.as_deref().map(Into::into),
        id: place.id.as_deref().map(Into::into),
        ..content(message, origin)
    }))
}

fn content(message: &ScannedMessage<'_>, origin: MessageOrigin) -> MessageContent {
    MessageContent {
        topic: message.topic.into(),
        payload: message.payload.into(),
        properties: message.properties.into(),
        origin: Arc::new(origin),
        ..MessageContent::default()
    }
}

fn ttl(expires_unix_ms: Option<u64>, now_unix_ms: u64) -> Option<Duration> {
    expires_unix_ms.map(|expires| Duration::from_millis(expires.saturating_sub(now_unix_ms)))
}
