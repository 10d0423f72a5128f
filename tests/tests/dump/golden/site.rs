//! Names, contents and clients that the recorder and the verifier share. The archives depend on these values.

use std::path::Path;

use primer_harness::{Broker, Client, Launch, cli, wire::Connect};
use serde_json::Value;

/// File in every archive with the values that differ between recordings.
pub(super) const FACTS: &str = "facts.json";

/// File in a backup's archive.
pub(super) const BACKUP: &str = "backup.jsonl";

/// Password of the users `operator` and `boiler`.
pub(super) const PASSWORD: &str = "golden";

/// Number of [`bulk`] messages, which is enough to seal a segment.
pub(super) const BULK_MESSAGES: usize = 90;

/// Number of records in the log `history`.
pub(super) const RECORDS: usize = 50;

/// Returns a 50 kB payload that compresses well.
pub(super) fn bulk(number: usize) -> String {
    format!("{number:04} ").repeat(10_000)
}

/// Returns the options for a broker with the configuration that `primer init` wrote, but on free local ports.
pub(super) fn launch(site: &Path) -> Launch {
    let settings = ["listeners.ssl.default.bind=127.0.0.1:0", "node.drain_timeout=0", "devices.twin=true"];
    let launch = Launch::new().args(&["--config", &site.join("primer.toml").to_string_lossy()]);
    settings.iter().fold(launch, |launch, setting| launch.args(&["--set", setting]))
}

pub(super) fn log_in(connect: Connect, user: &str) -> Connect {
    connect.user(user).password(PASSWORD.as_bytes())
}

/// Connects as `operator`, with a clean session.
pub(super) fn client(broker: &Broker, id: &str) -> Client {
    Client::v5_with(broker.addr(), id, |connect| log_in(connect, "operator"))
}

/// Connects as `operator`, with a session that never expires.
pub(super) fn persistent(broker: &Broker, id: &str) -> Client {
    Client::v5_with(broker.addr(), id, |connect| log_in(connect, "operator").clean(false).session_expiry(u32::MAX))
}

/// Runs a command through the operator socket, and returns its JSON output.
#[track_caller]
pub(super) fn run(broker: &Broker, command: &str) -> Value {
    cli::against(broker, &format!("{command} --json")).json_with(0)
}

/// Returns the client ID with which the bridge `uplink` has connected to `remote`.
pub(super) fn bridge_client_id(remote: &Broker) -> String {
    let listed = run(remote, "client ls");
    let ids = listed["clients"].as_array().into_iter().flatten().filter_map(|client| client["id"].as_str());
    let ids: Vec<&str> = ids.filter(|id| id.ends_with(".uplink")).collect();
    assert_eq!(ids.len(), 1, "{listed}");
    ids[0].to_owned()
}
