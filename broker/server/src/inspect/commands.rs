//! Commands that look into a broker and its cluster: `$CONTROL/broker/v1`. [`model`](super::model) has the answers.
//!
//! ```text
//! {"command":"getOverview","sort":"in","filter":"plc","limit":100,"node":"gate-2"}   all fields are optional
//! {"command":"why","client":"ID","topic":"TOPIC"}                    the topic is optional
//! {"command":"listIncidents","client":"ID","kind":"drop","limit":9}  all fields are optional
//! {"command":"listAudit","user":"NAME","kind":"change","skip":0,"limit":9}   all fields are optional
//! {"command":"trace","client":"ID","topic":"TOPIC","trace":7}        repeat with the number from the first answer
//! {"command":"disconnect","client":"ID"}
//! ```

use primer::{
    face::{Carrying, CommandError, Commands, Fields},
    system::random,
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{
    inspector::Inspector,
    model::{AuditSelection, Selection, cut},
    questions::{AskWhy, ListIncidents, Trace},
};

const COMMANDS: &str = "getOverview, why, listIncidents, listAudit, trace, disconnect";
/// Default and maximum number of rows of a list.
const ROWS: (usize, usize) = (100, 1_000);

/// Handler of the commands.
#[derive(Debug)]
pub(crate) struct BrokerCommands(pub(crate) Inspector);

impl Commands for BrokerCommands {
    fn unaudited(&self) -> &'static [&'static str] {
        &["getOverview", "why", "listIncidents", "listAudit", "trace"]
    }

    fn carry_out<'c>(&'c self, command: &'c str, mut fields: Fields, _room: usize) -> Carrying<'c> {
        Box::pin(async move {
            let inspector = &self.0;
            match command {
                "getOverview" => {
                    let selection = Selection {
                        sort: choice(&mut fields, "sort")?.unwrap_or_default(),
                        filter: fields.text_if_any("filter")?.unwrap_or_default(),
                        limit: fields.count("limit", ROWS.0, ROWS.1)?,
                        node: fields.text_if_any("node")?,
                    };
                    fields.finish()?;
                    Ok(json!(inspector.overview(&selection).await?))
                }
                "trace" => {
                    let client = fields.text("client")?;
                    let topic = topic(&mut fields)?;
                    // The number has to be unique among the viewers at all nodes, and exact in JavaScript.
                    let trace = fields.number_if_any("trace", &(1..=u64::MAX))?.unwrap_or_else(|| 1 + (random() >> 16));
                    fields.finish()?;
                    Ok(json!(inspector.trace(Trace { trace, client, topic }).await?))
                }
                "why" => {
                    let question = AskWhy { client: fields.text("client")?, topic: topic(&mut fields)? };
                    fields.finish()?;
                    Ok(json!(inspector.why(question).await?))
                }
                "listIncidents" => {
                    let question = ListIncidents {
                        kind: choice(&mut fields, "kind")?,
                        client: fields.text_if_any("client")?,
                        limit: fields.count("limit", ROWS.0, ROWS.1)?,
                    };
                    let node = fields.text_if_any("node")?;
                    fields.finish()?;
                    let (incidents, missing) = inspector.incidents(question, node.as_deref()).await?;
                    Ok(json!({"incidents": incidents, "missing": missing}))
                }
                "listAudit" => list_audit(inspector, fields).await,
                "disconnect" => {
                    let client = fields.text("client")?;
                    fields.finish()?;
                    inspector.disconnect(&client).await?;
                    Ok(json!({"name": client}))
                }
                other => Err(format!("there is no command `{other}`: use one of {COMMANDS}").into()),
            }
        })
    }
}

async fn list_audit(inspector: &Inspector, mut fields: Fields) -> Result<Value, CommandError> {
    let selection = AuditSelection {
        kind: choice(&mut fields, "kind")?,
        user: fields.text_if_any("user")?,
        node: fields.text_if_any("node")?,
        skip: fields.number_if_any("skip", &(0..=u32::MAX.into()))?.unwrap_or(0) as usize,
        limit: fields.count("limit", ROWS.0, ROWS.1)?,
    };
    fields.finish()?;
    Ok(json!(inspector.audit(&selection).await?))
}

fn topic(fields: &mut Fields) -> Result<Option<String>, String> {
    let Some(topic) = fields.text_if_any("topic")? else { return Ok(None) };
    primer_core::topic::check_topic(&topic)
        .map_err(|error| format!("{:?} {error}: give the topic of one message", cut(&topic)))?;
    Ok(Some(topic))
}

/// Takes an optional field whose value is one of some words.
fn choice<T: DeserializeOwned>(fields: &mut Fields, name: &'static str) -> Result<Option<T>, String> {
    fields.any(name).map(serde_json::from_value).transpose().map_err(|error| format!("`{name}`: {error}"))
}
