//! Brokers and helpers for this suite.

use std::process::Command;

use primer_harness::{Broker, Client, certificates::write, http::Http};
use serde_json::json;

/// Configuration that enables twins.
pub(crate) const TWINS: &str = "[devices]\ntwin = true";

/// Starts a broker with a data directory. Also returns an HTTP client with the administrator role.
pub(crate) fn start() -> (Broker, Http) {
    let broker = Broker::with_args(&["--data", "data", "--set", "sys.interval=1"]);
    let http = Http::as_role(&broker, "administrator");
    (broker, http)
}

/// Like [`start`], but with twins enabled. Device `x` has a twin with a payload.
pub(crate) fn start_with_twin() -> (Broker, Http) {
    let broker = configured(&format!("[storage]\ndirectory = 'data'\n{TWINS}"), &[]);
    let http = Http::as_role(&broker, "administrator");
    for query in ["", "?name=x"] {
        http.expect(&format!(r#"POST /things/x/shadow{query} {{"state":{{"desired":{{"a":"secret"}}}}}}"#), 200, &[]);
    }
    (broker, http)
}

/// Starts a broker with the given configuration and extra files.
pub(crate) fn configured(config: &str, files: &[(&str, &str)]) -> Broker {
    let mut broker = Broker::start();
    for (name, text) in files.iter().chain(&[("primer.toml", config)]) {
        let _path = write(broker.dir(), name, text);
    }
    broker.add_args(&["-c", "primer.toml"]);
    broker.restart();
    broker
}

pub(crate) fn resume(broker: &Broker, id: &str) -> Client {
    Client::v5_with(broker.addr(), id, |connect| connect.clean(false).session_expiry(3600))
}

#[track_caller]
pub(crate) fn apply(http: &Http, script: &str) {
    http.expect(&format!("PUT scripts/x {}", json!({"text": script})), 200, &[]);
}

/// Creates a client, a subscription, a retained message, a queue, a script and a rule, all named `x`.
pub(crate) fn fill(broker: &Broker, http: &Http) -> Client {
    apply(http, r#"rule("x", "x", |msg| { state.set("last", msg.text); enqueue("x", msg); ok });"#);
    let mut client = resume(broker, "x");
    client.manual_ack();
    client.subscribe("x", 1);
    client.publish_retained("x", "secret", 1);
    http.poll_until_body_contains("queues/x", &[r#""messages":1"#]);
    client
}

/// Creates bridge `x`, which forwards topic `x` to an unreachable port.
pub(crate) fn bridge_to_nowhere(http: &Http) {
    let definition = json!({"address": "mqtt://127.0.0.1:1", "out": [{"topic": "x"}]});
    http.expect(&format!("POST bridges {}", json!({"name": "x", "definition": definition})), 201, &[]);
}

#[track_caller]
pub(crate) fn succeed(command: &mut Command) {
    let output = command.output().expect("failed to start the tool");
    println!("{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    assert!(output.status.success(), "{command:?}");
}
