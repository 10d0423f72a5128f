//! Brokers and tools of the suite.

use std::process::Command;

use primer_harness::{Broker, Client, certificates::write, http::Http};
use serde_json::json;

/// Configuration that turns twins on.
pub(crate) const TWINS: &str = "[devices]\ntwin = true";

/// Starts a broker with a data directory, and returns an administrator.
pub(crate) fn start() -> (Broker, Http) {
    let broker = Broker::with_args(&["--data", "data", "--set", "sys.interval=1"]);
    let http = Http::as_role(&broker, "administrator");
    (broker, http)
}

/// Starts a broker as [`start`] does, with twins. The device `x` has a twin with a payload.
pub(crate) fn start_with_twin() -> (Broker, Http) {
    let broker = configured(&format!("[storage]\ndirectory = 'data'\n{TWINS}"), &[]);
    let http = Http::as_role(&broker, "administrator");
    for query in ["", "?name=x"] {
        http.expect(&format!(r#"POST /things/x/shadow{query} {{"state":{{"desired":{{"a":"secret"}}}}}}"#), 200, &[]);
    }
    (broker, http)
}

/// Starts a broker with a configuration and further files.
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

/// Makes a client, a subscription, a retained message, a queue, a script and a rule, each with the name `x`.
pub(crate) fn fill(broker: &Broker, http: &Http) -> Client {
    apply(http, r#"rule("x", "x", |msg| { state.set("last", msg.text); enqueue("x", msg); ok });"#);
    let mut client = resume(broker, "x");
    client.manual_ack();
    client.subscribe("x", 1);
    client.publish_retained("x", "secret", 1);
    http.await_words("queues/x", &[r#""messages":1"#]);
    client
}

/// Creates the bridge `x`, which sends the topic `x` to a port that never answers.
pub(crate) fn bridge_to_nowhere(http: &Http) {
    let definition = json!({"address": "mqtt://127.0.0.1:1", "out": [{"topic": "x"}]});
    http.expect(&format!("POST bridges {}", json!({"name": "x", "definition": definition})), 201, &[]);
}

#[track_caller]
pub(crate) fn succeed(command: &mut Command) {
    let output = command.output().expect("the tool starts");
    println!("{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    assert!(output.status.success(), "{command:?}");
}
