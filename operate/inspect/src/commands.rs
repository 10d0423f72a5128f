//! Commands for inspecting a broker and its cluster: `$CONTROL/broker/v1`. The responses are defined in
//! [`model`](crate::model).

use std::sync::Arc;

use primer::frontend::{
    command::{CommandError, CommandRouter, within},
    system::random,
};
use primer_broker::diagnostics::model::{AuditKind, Incident, Kind, cut};
use serde::{Deserialize, Serialize};

use crate::{
    inspector::Inspector,
    model::{AuditPage, AuditSelection, ClientSort, Overview, OverviewSelection, TraceOutput, Why},
    queries,
};

/// Default and maximum number of rows in a list.
const ROWS: (usize, usize) = (100, 1_000);

primer::frontend::command::commands! {
    handler "broker";
    Reads "getOverview": GetOverview => Overview;
    Reads "why": AskWhy => Why;
    Reads "listIncidents": ListIncidents => IncidentList;
    Reads "listAudit": ListAudit => AuditPage;
    Reads "trace": Trace => TraceOutput;
    Changes "disconnect": Disconnect => DisconnectedClient;
}

primer::frontend::command::requests! {
    /// Returns statistics and the top rows for the cluster, or for one `node`. `filter` is a substring of a name.
    GetOverview { sort: Option<ClientSort>, filter: Option<String>, limit: Option<usize>, node: Option<String> }
    /// Diagnoses why a client cannot connect, publish or receive. `client` is a client ID or a user name.
    /// With `publish`, checks that the client can publish `topic` instead of receiving it.
    AskWhy { client: String, topic: Option<String>, publish: Option<bool> }
    /// Lists the latest incidents on all nodes, or on one `node`.
    ListIncidents { kind: Option<Kind>, client: Option<String>, node: Option<String>, limit: Option<usize> }
    /// Lists the audit trail, skipping the `skip` newest entries.
    ListAudit {
        kind: Option<AuditKind>, user: Option<String>, node: Option<String>, skip: Option<usize>, limit: Option<usize>
    }
    /// Starts tracing a client. Pass the `trace` ID from the first response to get further lines.
    Trace { client: String, topic: Option<String>, trace: Option<u64> }
    /// Closes a client's connection.
    Disconnect { client: String }
}

/// The latest incidents.
#[derive(Debug, Serialize, Deserialize)]
pub struct IncidentList {
    /// Incidents, newest first.
    pub incidents: Vec<Incident>,
    /// Nodes that did not respond and are not included.
    #[serde(default)]
    pub missing: Vec<String>,
}

/// The client that was disconnected.
#[derive(Debug, Serialize, Deserialize)]
pub struct DisconnectedClient {
    /// Client identifier.
    pub name: String,
}

pub(crate) fn router(inspector: Arc<Inspector>) -> CommandRouter<Arc<Inspector>> {
    CommandRouter::new(move || Some(inspector.clone()))
        .on(get_overview)
        .on(why)
        .on(list_incidents)
        .on(list_audit)
        .on(trace)
        .on(disconnect)
}

async fn get_overview(inspector: Arc<Inspector>, request: GetOverview) -> Result<Overview, CommandError> {
    let selection = OverviewSelection {
        sort: request.sort.unwrap_or_default(),
        filter: request.filter.unwrap_or_default(),
        limit: rows(request.limit)?,
        node: request.node,
    };
    inspector.overview(&selection).await
}

async fn why(inspector: Arc<Inspector>, AskWhy { client, topic, publish }: AskWhy) -> Result<Why, CommandError> {
    check_topic(topic.as_deref())?;
    inspector.why(queries::DiagnoseClient { client, topic, publishes: publish == Some(true) }).await
}

async fn list_incidents(inspector: Arc<Inspector>, request: ListIncidents) -> Result<IncidentList, CommandError> {
    let question = queries::ListIncidents { kind: request.kind, client: request.client, limit: rows(request.limit)? };
    let (incidents, missing) = inspector.incidents(question, request.node.as_deref()).await?;
    Ok(IncidentList { incidents, missing })
}

async fn list_audit(inspector: Arc<Inspector>, request: ListAudit) -> Result<AuditPage, CommandError> {
    let ListAudit { kind, user, node, skip, limit } = request;
    let skip = within("skip", skip, 0, 0..=u32::MAX as usize)?;
    inspector.audit(&AuditSelection { kind, user, node, skip, limit: rows(limit)? }).await
}

async fn trace(inspector: Arc<Inspector>, Trace { client, topic, trace }: Trace) -> Result<TraceOutput, CommandError> {
    check_topic(topic.as_deref())?;
    // The ID must be unique among viewers on all nodes, and exactly representable in JavaScript.
    let trace = within("trace", trace, 1 + (random() >> 16), 1..=u64::MAX)?;
    inspector.trace(queries::TraceRequest { trace, client, topic }).await
}

async fn disconnect(
    inspector: Arc<Inspector>,
    Disconnect { client }: Disconnect,
) -> Result<DisconnectedClient, CommandError> {
    inspector.disconnect(&client).await?;
    Ok(DisconnectedClient { name: client })
}

fn rows(limit: Option<usize>) -> Result<usize, CommandError> {
    within("limit", limit, ROWS.0, 1..=ROWS.1).map_err(CommandError::invalid)
}

fn check_topic(topic: Option<&str>) -> Result<(), CommandError> {
    let Some(topic) = topic else { return Ok(()) };
    primer_core::topic::check_topic(topic)
        .map_err(|error| CommandError::invalid(format!("invalid topic {:?}: {error}", cut(topic))))
        .map_err(|error| error.with_hint("specify the topic of a single message, not a filter"))
}
