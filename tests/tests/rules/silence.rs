//! Rules that report a silent sensor, in a dry run and on a broker that is killed during the silence.

use primer_harness::{Client, Launch};
use serde_json::{Value, json};

use crate::rules::{
    fixture::{TestDir, rules},
    serving::{drain, stats, until},
};

const RULE: &str = r#"silence("quiet", "sensors/+/temp", "10m", |msg| {
    enqueue("alarms", `${msg.level(1)} after ${msg.text}`);
    ok
});
"#;

/// A dry run takes the time as input, so hours pass instantly.
#[test]
fn dry_run_advances_time_between_and_after_messages() {
    let dir = TestDir::new();
    let file = dir.file("quiet.rhai", RULE);
    let line = |sensor: &str, minute: u64| {
        let topic = format!("sensors/{sensor}/temp");
        json!({"topic": topic, "payload": minute.to_string(), "time": minute * 60_000})
    };
    let input = format!("{}\n{}\n{}\n", line("a", 0), line("b", 5), line("b", 14));
    let run_cases = |then: &[&str]| {
        let data = rules(&[&["test", &file, "--stdin", "--json"], then].concat(), &input).json_with(0);
        let cases = data["cases"].as_array().expect("cases").clone();
        let made = |case: &Value| case["outputs"][0]["message"]["payload"].as_str().unwrap_or_default().to_owned();
        cases.iter().map(made).collect::<Vec<String>>()
    };
    assert_eq!(run_cases(&[]), ["a after 0"], "the timer must fire before the message at minute 14");
    assert_eq!(run_cases(&["--then", "9m"]), ["a after 0"]);
    assert_eq!(run_cases(&["--then", "10m"]), ["a after 0", "b after 14"]);
    let listed = rules(&["check", &file], "");
    assert!(listed.text().contains("sensors/+/temp silent for 10 m"), "{listed:?}");
}

/// The gateway loses power right after the sensor does, and the alarm still fires.
#[test]
#[ignore = "slow"]
fn silence_is_reported_after_broker_kill() {
    let dir = TestDir::new();
    let data = TestDir::new();
    dir.put("quiet.rhai", &RULE.replace("10m", "3s"));
    let mut broker = Launch::new().args(&["--rules", dir.path(), "--data", data.path()]).start();
    let mut client = Client::v5(broker.addr(), "sensor");
    assert_eq!(client.publish("sensors/fridge/temp", "4.5", 1), 0);
    let mut asking = Client::v5(broker.addr(), "asking");
    until("it is heard", || stats(&mut asking, "quiet")["stats"]["calls"] == 1);
    broker.kill9();
    broker.start_again();
    let mut worker = Client::v5(broker.addr(), "worker");
    assert!(worker.subscribe("$queue/alarms", 1) < 0x80);
    assert_eq!(worker.recv().text(), "fridge after 4.5");
    worker.disconnect();
    assert_eq!(drain(&broker, "alarms"), Vec::<String>::new(), "once");
}
