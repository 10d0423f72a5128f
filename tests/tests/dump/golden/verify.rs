//! Reads back everything that `record` stored, through clients and commands.
//!
//! Nothing here depends on the date or on the machine. If the recorder gains a new kind of data, check that data only
//! in the archives whose facts mention it.

use std::{
    fs,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use gethostname::gethostname;
use primer_harness::{
    Broker, Client, ScratchDir, Version, cli, eventually,
    wire::{Ack, Publish, connect, prop, publish, pubrel},
};
use serde_json::{Value, json};

use super::site::{self, BULK_MESSAGES, FACTS, RECORDS, bulk, client, log_in, persistent, run};

const NOT_AUTHORIZED: u8 = 0x87;

/// Asserts that the broker has the data of the archive that was unpacked into `dir`.
pub(super) fn verify(broker: &Broker, dir: &ScratchDir) {
    let facts = fs::read(dir.join(FACTS)).expect("failed to read the facts");
    let facts: Value = serde_json::from_slice(&facts).expect("the facts must be valid JSON");
    let mut operator = client(broker, "verifier");
    verify_accounts(broker, &facts);
    verify_in_flight(broker, &facts);
    verify_sessions(broker, &mut operator);
    verify_queues(broker, &mut operator);
    verify_log_and_retained(&mut operator);
    verify_rules(broker, &mut operator);
    verify_bridge(broker, &facts);
    verify_timers(broker);
}

fn texts(messages: &[Publish]) -> Vec<String> {
    messages.iter().map(Publish::text).collect()
}

fn sorted_texts(client: &mut Client, count: usize) -> Vec<String> {
    let mut texts = texts(&client.recv_publishes(count));
    texts.sort();
    texts
}

fn verify_accounts(broker: &Broker, facts: &Value) {
    let anonymous = connect(Version::V5, "stranger");
    assert!(Client::try_open(broker.addr(), &anonymous).is_err(), "clients must still have to log in");
    let mut boiler = Client::v5_with(broker.addr(), "boiler", |connect| log_in(connect, "boiler"));
    assert!(boiler.publish("devices/boiler/t", "", 1) < 0x80);
    assert_eq!(boiler.publish("pumps/pump/t", "", 1), NOT_AUTHORIZED);

    let secret = facts["device_secret"].as_str().expect("the facts must include the secret");
    let mut pump = Client::v5_with(broker.addr(), "pump", |connect| connect.user("pump").password(secret.as_bytes()));
    assert!(pump.publish("pumps/pump/t", "", 1) < 0x80);
    assert_eq!(pump.publish("devices/boiler/t", "", 1), NOT_AUTHORIZED);
    assert_eq!(run(broker, "device show pump")["tags"], json!({ "hall": "north" }));
    assert_eq!(run(broker, "device twin pump")["state"]["desired"], json!({ "speed": 3 }));
    assert!(run(broker, "key ls").to_string().contains("monitoring"));
}

fn verify_in_flight(broker: &Broker, facts: &Value) {
    let ids: Vec<u16> = serde_json::from_value(facts["in_flight"].clone()).expect("the facts must include packet IDs");
    let mut receiver = persistent(broker, "in-flight");
    receiver.manual_ack();
    receiver.await_ack(Ack::Pubrel, ids[2]);
    let resent = receiver.recv_publishes(2);
    assert_eq!(texts(&resent), ["in flight 0", "in flight 1"]);
    let headers: Vec<_> = resent.iter().map(|message| (message.pid, message.dup, message.qos)).collect();
    assert_eq!(headers, [(Some(ids[0]), true, 1), (Some(ids[1]), true, 2)]);
    // `verify_sessions` checks that this retransmission is not delivered again.
    receiver.send(&publish(Version::V5, "offline/t", b"once").qos(2, 9).dup().build());
    assert_eq!(receiver.await_ack(Ack::Pubrec, 9), 0);
    receiver.send(&pubrel(9));
    assert_eq!(receiver.await_ack(Ack::Pubcomp, 9), 0);
}

fn verify_sessions(broker: &Broker, operator: &mut Client) {
    assert_eq!(operator.publish("offline/t", "new", 2), 0);
    let mut offline = persistent(broker, "offline");
    let (qos1, qos2): (Vec<_>, Vec<_>) = offline.recv_publishes(6).into_iter().partition(|message| message.qos == 1);
    assert_eq!(texts(&qos1), ["round 0 qos 1", "round 1 qos 1"]);
    assert_eq!(texts(&qos2), ["round 0 qos 2", "round 1 qos 2", "once", "new"]);
    for message in qos1.iter().chain(&qos2[..2]) {
        assert_eq!(prop::text(&message.props, prop::CONTENT_TYPE), Some("text/plain"));
        assert_eq!(prop::user_properties(&message.props), [("unit", "bar")]);
        assert!(prop::number(&message.props, prop::MESSAGE_EXPIRY_INTERVAL).is_some());
    }
    assert!(qos2.iter().all(|message| prop::number(&message.props, prop::SUBSCRIPTION_IDENTIFIER) == Some(7)));

    let mut backlog = persistent(broker, "backlog");
    for number in 0..BULK_MESSAGES {
        assert!(backlog.recv().payload == bulk(number).as_bytes(), "bulk message {number} differs");
    }
}

fn verify_queues(broker: &Broker, operator: &mut Client) {
    assert_eq!(run(broker, "queue show jobs")["definition"]["max_deliveries"], 7);
    let dead = run(broker, "queue browse $dead/jobs");
    assert_eq!(dead["messages"].as_array().map(Vec::len), Some(1), "{dead}");
    assert_eq!(dead["messages"][0]["text"], "job 1");
    assert_eq!(dead["messages"][0]["dead"]["reason"], "rejected");
    operator.subscribe("$queue/jobs", 1);
    assert_eq!(sorted_texts(operator, 2), ["job 2", "job 3"]);
    operator.subscribe("$share/audit/$queue/jobs", 1);
    assert_eq!(sorted_texts(operator, 4), ["job 0", "job 1", "job 2", "job 3"]);
}

fn verify_log_and_retained(operator: &mut Client) {
    operator.subscribe("$log/history/from/earliest/#", 1);
    for number in 0..RECORDS {
        let expected = if number < RECORDS / 2 { bulk(number) } else { number.to_string() };
        assert!(operator.recv().payload == expected.as_bytes(), "record {number} differs");
    }
    operator.publish("history/t", "new", 1);
    assert_eq!(operator.recv().text(), "new");
    operator.subscribe("retained/#", 1);
    assert_eq!(sorted_texts(operator, 2), ["retained 0", "retained 1"]);
}

fn verify_rules(broker: &Broker, operator: &mut Client) {
    operator.publish("meters/1", "12", 1);
    let entries = || run(broker, "rule state sum")["entries"].clone();
    eventually("the rule has counted a third reading", || entries()["readings"]["value"] == 3);
    // Start, count, late count, sum, minimum and maximum.
    assert_eq!(entries()["~window/031536000000000/watt"], json!([0, 3, 0, 33, 10, 12]));
}

fn verify_bridge(broker: &Broker, facts: &Value) {
    let definition = &run(broker, "bridge show uplink")["definition"];
    let expected = json!({
        "timestamp": true, "loop_detection": false, "tcp_user_timeout": "45s", "wait_for_remote": "1s",
    });
    for (setting, value) in expected.as_object().into_iter().flatten() {
        assert_eq!(&definition[setting], value, "{setting} in {definition}");
    }
    // The bridge is paused, so it has not tried the recorded port, which may now belong to another process.
    let remote = Broker::start();
    let mut subscriber = Client::v5(remote.addr(), "subscriber");
    subscriber.subscribe("up/#", 1);
    run(broker, &format!("bridge update uplink --address mqtt://{}", remote.addr()));
    run(broker, "bridge resume uplink");
    assert_eq!(texts(&subscriber.recv_publishes(2)), ["outbox 0", "outbox 1"]);

    // A new client ID would abandon the session on the remote. Store format 5 derives it from the hostname.
    let expected = match facts["bridge_client_id"].as_str().expect("the facts must include the client ID") {
        "gateway.uplink" if cfg!(target_os = "linux") => format!("{}.uplink", gethostname().display()),
        "gateway.uplink" => "localhost.uplink".to_owned(),
        stored => stored.to_owned(),
    };
    assert_eq!(site::bridge_client_id(&remote), expected);
}

/// A backup has due times by the wall clock, so the date decides whether a delayed message is delivered or still waits.
fn verify_timers(broker: &Broker) {
    let delayed = cli::against(broker, "queue browse $delayed --json").stdout;
    let delayed: Value = serde_json::from_str(&delayed).expect("stdout must be valid JSON");
    let soon = SystemTime::now() + Duration::from_secs(3);
    let is_waiting = |text: &str| {
        let message = delayed["messages"].as_array().into_iter().flatten().find(|message| message["text"] == text);
        let due_unix_ms = message.and_then(|message| message["due_unix_ms"].as_u64());
        due_unix_ms.is_some_and(|due| UNIX_EPOCH + Duration::from_millis(due) > soon)
    };
    let expected: &[&str] = if is_waiting("delayed") { &["silence", "will"] } else { &["delayed", "silence", "will"] };
    assert_eq!(sorted_texts(&mut persistent(broker, "watcher"), expected.len()), expected);
    if !is_waiting("distant") {
        assert_eq!(persistent(broker, "distant").recv().text(), "distant");
    }
}
