//! Commands that look into the broker: `$CONTROL/broker/v1`. [`model`](super::model) has the answers.
//!
//! ```text
//! {"command":"getOverview","sort":"in","filter":"plc","limit":100}   all fields are optional
//! {"command":"why","client":"ID","topic":"TOPIC"}                    the topic is optional
//! {"command":"listIncidents","client":"ID","kind":"drop","limit":9}  all fields are optional
//! {"command":"listAudit","user":"NAME","kind":"change","skip":0,"limit":9}   all fields are optional
//! {"command":"trace","client":"ID","topic":"TOPIC","trace":7}        repeat with the number from the first answer
//! {"command":"disconnect","client":"ID"}
//! ```

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use primer::{
    face::{Carrying, Commands, Fields},
    system::spawn_blocking,
};
use primer_mqtt::ReasonCode;
use serde_json::{Value, json};

use super::{
    model::{AuditEntry, AuditKind, Kind, Sort, Traced, cut},
    overview::Observer,
    why,
};
use crate::{hub::Hub, limits::TRACES_MAX};

const COMMANDS: &str = "getOverview, why, listIncidents, listAudit, trace, disconnect";
/// Default and maximum number of rows of a list.
const ROWS: (usize, usize) = (100, 1_000);
/// Maximum number of similar topics in an answer.
const SIMILAR_MAX: usize = 8;

/// Handler of the commands.
#[derive(Debug)]
pub(crate) struct BrokerCommands {
    hub: Weak<Hub>,
    observer: Observer,
    last_trace: AtomicU64,
}

impl Commands for BrokerCommands {
    fn unaudited(&self) -> &'static [&'static str] {
        &["getOverview", "why", "listIncidents", "listAudit", "trace"]
    }

    fn carry_out<'c>(&'c self, command: &'c str, mut fields: Fields, _room: usize) -> Carrying<'c> {
        Box::pin(async move {
            let hub = self.hub.upgrade().ok_or("the broker is stopping")?;
            match command {
                "getOverview" => self.overview(&hub, fields).await,
                "trace" => self.trace(&hub, fields),
                "why" => {
                    let client = fields.text("client")?;
                    let topic = topic(&mut fields)?;
                    fields.finish()?;
                    spawn_blocking(move || json!(why::why(&hub, &client, topic.as_deref())))
                        .await
                        .map_err(|error| error.to_string())
                }
                "listIncidents" => {
                    let kind: Option<Kind> = fields
                        .any("kind")
                        .map(serde_json::from_value)
                        .transpose()
                        .map_err(|error| format!("`kind`: {error}"))?;
                    let client = fields.text_if_any("client")?;
                    let limit = fields.count("limit", ROWS.0, ROWS.1)?;
                    fields.finish()?;
                    let last = hub.incidents.last(limit, |one| {
                        kind.is_none_or(|kind| kind == one.incident.kind)
                            && client.as_ref().is_none_or(|client| one.incident.client == cut(client))
                    });
                    Ok(json!({"incidents": last.iter().take(limit).map(|one| &one.incident).collect::<Vec<_>>()}))
                }
                "listAudit" => list_audit(hub, fields).await,
                "disconnect" => {
                    let client = fields.text("client")?;
                    fields.finish()?;
                    disconnect(&hub, &client)
                }
                other => Err(format!("there is no command `{other}`: use one of {COMMANDS}")),
            }
        })
    }
}

impl BrokerCommands {
    pub(crate) fn new(hub: &Arc<Hub>, observer: Observer) -> Self {
        Self { hub: Arc::downgrade(hub), observer, last_trace: AtomicU64::new(1) }
    }

    async fn overview(&self, hub: &Hub, mut fields: Fields) -> Result<Value, String> {
        let sort = fields
            .any("sort")
            .map_or(Ok(Sort::In), serde_json::from_value)
            .map_err(|error| format!("`sort`: {error}"))?;
        let filter = fields.text_if_any("filter")?.unwrap_or_default();
        let limit = fields.count("limit", ROWS.0, ROWS.1)?;
        fields.finish()?;
        let all = self.observer.overview(hub).await;
        spawn_blocking(move || json!(all.page(sort, &filter, limit))).await.map_err(|error| error.to_string())
    }

    fn trace(&self, hub: &Hub, mut fields: Fields) -> Result<Value, String> {
        let client = fields.text("client")?;
        let topic = topic(&mut fields)?;
        let trace = fields
            .number_if_any("trace", &(1..=u64::MAX))?
            .unwrap_or_else(|| self.last_trace.fetch_add(1, Ordering::Relaxed));
        fields.finish()?;
        let now_ms = hub.plane.clock.now_ms();
        let unix_ms = hub.plane.clock.unix_ms();
        let taken = hub.watch.take_lines(now_ms, trace, &client, topic.as_deref());
        let taken = taken.ok_or_else(|| format!("{TRACES_MAX} traces are running: end one, and wait 10 seconds"))?;
        let mut similar = Vec::new();
        if let Some(topic) = topic.filter(|_| !taken.has_met) {
            let used: BTreeSet<String> = hub.watch.samples(now_ms).0.iter().map(|one| one.topic.clone()).collect();
            similar
                .extend(used.into_iter().filter(|used| *used != topic && why::is_near(used, &topic)).take(SIMILAR_MAX));
        }
        let lines =
            taken.all.into_iter().map(|(at_ms, line)| ((unix_ms + at_ms).saturating_sub(now_ms), line)).collect();
        Ok(json!(Traced { trace, lines, left_out: taken.left_out, similar }))
    }
}

async fn list_audit(hub: Arc<Hub>, mut fields: Fields) -> Result<Value, String> {
    let kind = fields.any("kind").map(serde_json::from_value::<AuditKind>);
    let kind = kind.transpose().map_err(|error| format!("`kind`: {error}"))?;
    let user = fields.text_if_any("user")?;
    let skip = fields.number_if_any("skip", &(0..=u32::MAX.into()))?.unwrap_or(0);
    let limit = fields.count("limit", ROWS.0, ROWS.1)?;
    fields.finish()?;
    let list = move || {
        let all = hub.audit.entries(&hub.plane.node, |entry| entry.matches(kind, user.as_deref()));
        let page: Vec<&AuditEntry> = all.iter().skip(usize::try_from(skip).unwrap_or(usize::MAX)).take(limit).collect();
        json!({"entries": page, "count": all.len()})
    };
    spawn_blocking(list).await.map_err(|error| error.to_string())
}

fn topic(fields: &mut Fields) -> Result<Option<String>, String> {
    let Some(topic) = fields.text_if_any("topic")? else { return Ok(None) };
    primer_core::topic::check_topic(&topic)
        .map_err(|error| format!("{:?} {error}: give the topic of one message", cut(&topic)))?;
    Ok(Some(topic))
}

fn disconnect(hub: &Hub, client: &str) -> Result<Value, String> {
    let session = hub.registry.get(client);
    let state = session.as_ref().map(|session| session.lock()).filter(|state| state.is_connected());
    let mut state = state.ok_or_else(|| format!("the client {:?} is not connected to this node", cut(client)))?;
    state.attachment.request_close(ReasonCode::ADMINISTRATIVE_ACTION);
    state.wake();
    Ok(json!({"name": client}))
}
