//! `primer why` identifies each cause of a missing message.

use primer_harness::{
    Broker, Client,
    wire::{self, Version, Will},
};

use crate::inspect::fixture::{primer, subscriber, with_acl, with_files};

#[test]
fn why_detects_typos_in_client_ids_and_filters() {
    let broker = Broker::start();
    let _client = subscriber(&broker, "panel", "plant/+/Temp");
    primer(&broker, "why panel plant/7/Temp").printed(0, &["panel on plant/7/Temp: no problems found"]);
    primer(&broker, "why panel plant/7/temp").printed(1, &["no subscription", "similar filters: \"plant/+/Temp\""]);
    primer(&broker, "why Panel").printed(1, &["similar client IDs: panel"]);
    primer(&broker, "why panel plant/#").failed(1, &["invalid topic", "hint: specify the topic of a single message"]);
}

#[test]
fn why_cites_acl_line_of_denial() {
    let broker = with_acl("topic readwrite #\ntopic deny secret\ntopic readwrite $CONTROL/#\ntopic read $SYS/#\n");
    let _clients = [subscriber(&broker, "wide", "#"), subscriber(&broker, "exact", "secret")];
    primer(&broker, "why wide secret").printed(1, &["not authorized to read", "line 2"]);
    primer(&broker, "why exact secret").printed(1, &["line 2"]);
}

#[test]
fn inspection_requires_operator_permissions() {
    let broker = with_acl("topic readwrite #\n");
    for command in ["why a", "top", "trace a"] {
        primer(&broker, &format!("{command} -h 127.0.0.1")).failed(1, &["$CONTROL/#"]);
    }
}

#[test]
fn why_reports_rule_that_redirects_topic() {
    let broker = with_files(
        ["--rules", "."],
        &[("a.rhai", r#"rule("move", "old", #{ stage: "ingress" }, |msg| { msg.topic = "new"; });"#)],
    );
    let mut client = subscriber(&broker, "panel", "old");
    client.publish("old", "x", 1);
    primer(&broker, "why panel old").printed(1, &["a.rhai:1", "redirect the most recent message to \"new\""]);
    primer(&broker, "top rules").printed(0, &["move"]);
}

#[test]
fn why_command_reports_duplicate_client_id() {
    let broker = Broker::start();
    let mut last = subscriber(&broker, "esp", "a");
    for _ in 0..5 {
        std::mem::replace(&mut last, subscriber(&broker, "esp", "a")).expect_closed();
    }
    primer(&broker, "top").printed(0, &["! two devices"]);
    primer(&broker, "why esp a").printed(1, &["two devices"]);
}

#[test]
fn why_reports_share_groups_and_paused_queues() {
    let broker = Broker::start();
    let _clients = [("one", "$share/g/a"), ("two", "$share/g/a"), ("worker", "$queue/jobs")]
        .map(|(id, filter)| subscriber(&broker, id, filter));
    primer(&broker, "why one a").printed(0, &["see the notes", "messages are shared with two"]);
    for command in ["queue create jobs", "queue pause jobs"] {
        primer(&broker, command).printed(0, &[]);
    }
    primer(&broker, "why worker $queue/jobs").printed(1, &["queue \"jobs\" is paused"]);
}

#[test]
fn why_reports_worker_at_prefetch_limit() {
    let broker = Broker::start();
    let mut worker = subscriber(&broker, "worker", "$ack/+/$queue/jobs");
    for _ in 0..3 {
        primer(&broker, "queue put jobs -m job").printed(0, &[]);
    }
    worker.recv();
    primer(&broker, "why worker $queue/jobs").printed(0, &["prefetch limit reached; 2 waiting"]);
}

#[test]
fn why_reports_client_at_receive_maximum() {
    let broker = Broker::with_args(&["--set", "mqtt.max_inflight=2", "--set", "sessions.max_queued_messages=5"]);
    let _stuck = subscriber(&broker, "stuck", "a");
    let mut publisher = Client::v5(broker.addr(), "plc");
    for _ in 0..4 {
        publisher.publish("a", "x", 1);
    }
    assert_eq!(primer(&broker, "top --sort wait --json").json()["clients"][0]["waiting"], 4);
    assert!(primer(&broker, "why stuck a").stdout.contains("Receive Maximum reached: 2 unacknowledged"));
}

/// Lets everyone use `tele/#`, and lets the tests run commands.
const TELEMETRY_ACL: &str = "pattern readwrite tele/#\ntopic readwrite $CONTROL/#\ntopic read $SYS/#\n";

fn alarms(broker: &Broker) -> Vec<String> {
    let overview = primer(broker, "top --json").json();
    overview["alarms"].as_array().unwrap().iter().map(|alarm| alarm["text"].as_str().unwrap().to_owned()).collect()
}

/// Regression: every reading was rejected, yet `why` reported that the plug would receive messages.
#[test]
fn why_reports_rejected_publishes_by_client_id_or_user() {
    let broker = with_acl(TELEMETRY_ACL);
    let mut healthy = Client::v5_with(broker.addr(), "DVES_2", |connect| connect.user("plug"));
    healthy.publish("tele/2", "1", 1);
    let mut plug = Client::v5_with(broker.addr(), "DVES_1", |connect| connect.user("plug"));
    plug.subscribe("tele/cmnd", 1);
    assert_eq!(plug.publish("tasmota/power", "1", 1), 0x87);

    for name in ["DVES_1", "plug", "DVES_1 tasmota/power"] {
        primer(&broker, &format!("why {name}")).printed(1, &["DVES_1", "publish to \"tasmota/power\" was rejected"]);
    }
    primer(&broker, "why plug tele/2 --publish").printed(1, &["checking \"DVES_2\"", "authorized to publish"]);
    primer(&broker, "why DVES_2").printed(0, &["no problems found", "published 1 message"]);
}

/// An MQTT 3.1.1 client is disconnected when a publish is denied.
#[test]
fn why_reports_rejected_publish_after_disconnect() {
    let broker = with_acl(TELEMETRY_ACL);
    let mut plug = Client::v311(broker.addr(), "plug");
    plug.send(&wire::publish(Version::V311, "tasmota/power", b"1").qos(1, 1).build());
    plug.expect_closed();
    primer(&broker, "why plug").printed(1, &["plug: publish to \"tasmota/power\" was rejected"]);
}

/// `mosquitto_sub` disconnects when its only subscription is denied.
#[test]
fn why_reports_denied_subscription_after_disconnect() {
    let broker = with_acl(TELEMETRY_ACL);
    subscriber(&broker, "panel", "cmnd/plug").disconnect();
    primer(&broker, "why panel").printed(1, &["panel: subscription to \"cmnd/plug\" was rejected"]);
}

#[test]
fn why_suggests_similar_filters_and_topics() {
    let broker = Broker::start();
    let _panel = subscriber(&broker, "panel", "plant/+/temp");
    let mut sensor = Client::v5(broker.addr(), "sensor");
    sensor.publish_retained("plant/7/Temp", "21", 1);

    primer(&broker, "why sensor plant/8/Temp --publish").printed(1, &["bridge matches", "filters: \"plant/+/temp\""]);
    primer(&broker, "why sensor plant/7/temp --publish").printed(0, &["authorized to publish"]);
    primer(&broker, "why sensor plant/7/temp").printed(1, &["no subscription matches", "add `--publish`"]);
    primer(&broker, "why panel plant/7/temp").printed(0, &["similar topics: \"plant/7/Temp\""]);
}

/// Regression: a single alarm listed both clients with the first one's cause, and nothing mentioned the will topic.
#[test]
fn alarms_and_why_name_each_rejected_will_topic() {
    let broker = with_acl(TELEMETRY_ACL);
    let clients = [("plug", "lwt/plug"), ("lamp", "status/lamp")];
    for (client, topic) in clients.repeat(3) {
        let connect = wire::connect(Version::V5, client).will(Will::new(topic, b"offline"));
        assert!(Client::try_open(broker.addr(), &connect).is_err());
    }

    let alarms = alarms(&broker);
    for (client, topic) in clients {
        let names_own_cause = |text: &String| {
            text.starts_with(&format!("3 connections rejected from {client} in")) && text.contains(topic)
        };
        assert!(alarms.iter().any(names_own_cause), "{alarms:?}");
        primer(&broker, &format!("why {client}")).printed(1, &[&format!("will topic \"{topic}\"")]);
    }
}

#[test]
fn failing_rule_raises_alarm_without_payload() {
    let script = r#"rule("parse", "in", #{ stage: "ingress" }, |msg| { throw msg.text; });"#;
    let broker = with_files(["--rules", "."], &[("a.rhai", script)]);
    let mut client = Client::v5(broker.addr(), "sensor");
    for _ in 0..3 {
        client.publish("in", "secret", 1);
    }
    let alarms = alarms(&broker);
    assert!(alarms.iter().any(|text| text == "rule \"parse\" is failing: its last 3 calls failed"), "{alarms:?}");
}

/// Regression: only a listener's own certificate raised an alarm.
#[test]
fn every_expired_certificate_raises_alarm() {
    let mut broker = Broker::start();
    let mut ca = primer_harness::certificates::Authority::new("test");
    let _files = [
        ca.server(&["localhost"]).write(broker.dir(), "server"),
        ca.expired_server(&["other.example"]).write(broker.dir(), "old"),
    ];
    let config = "[listeners.tcp.default]\n\
        [listeners.ssl.safe]\nbind = '127.0.0.1:0'\ncertfile = 'server.pem'\nkeyfile = 'server.key'\n\
        cafile = 'old.pem'\ncertificates = [{ certfile = 'old.pem', keyfile = 'old.key' }]\n\
        [devices]\nca_certfile = 'old.pem'\nca_keyfile = 'old.key'\n\
        [bridges.up]\naddress = 'mqtts://127.0.0.1:1'\nout = [{ topic = 'a' }]\ncertfile = 'old.pem'\nkeyfile = 'old.key'\n";
    std::fs::write(broker.dir().join("a.toml"), config).unwrap();
    broker.add_args(&["--config", "a.toml"]);
    broker.restart();

    let alarms = alarms(&broker);
    for file in [
        "listener ssl:safe: certificate",
        "listener ssl:safe: CA certificate",
        "device registry: CA certificate",
        "bridge \"up\": certificate",
    ] {
        let is_reported = alarms.iter().any(|text| text.starts_with(file) && text.ends_with("old.pem has expired"));
        assert!(is_reported, "{file}: {alarms:?}");
    }
}

#[test]
fn why_reports_whether_user_exists() {
    let config = "[access]\nusers = ['ann:secret']\nallow_anonymous = true\n";
    let broker = with_files(["--config", "a.toml"], &[("a.toml", config)]);
    primer(&broker, "why ann").printed(1, &["user \"ann\" exists, but has no session"]);
    primer(&broker, "why bob").printed(1, &["user \"bob\" does not exist"]);
    primer(&broker, "why ann a --publish").printed(1, &["permissions of user \"ann\"", "authorized to publish"]);

    let login = wire::connect(Version::V5, "phone").user("bob").password(b"secret");
    assert!(Client::try_open(broker.addr(), &login).is_err());
    primer(&broker, "why bob").printed(1, &["attempt was rejected", "user \"bob\" does not exist"]);
}

#[test]
fn why_checks_publish_of_offline_client() {
    let broker = with_acl(TELEMETRY_ACL);
    let _panel = subscriber(&broker, "panel", "tele/#");
    for (client, expiry_s) in [("with-session", 600), ("without-session", 0)] {
        Client::v5_with(broker.addr(), client, |connect| connect.user("plug").session_expiry(expiry_s)).disconnect();
        let _line = broker.wait_for_line(&format!("Client {client} disconnected"));
        primer(&broker, &format!("why {client} tele/1 --publish")).printed(0, &["not connected", "user \"plug\""]);
        primer(&broker, &format!("why {client} other --publish")).printed(1, &["not authorized to publish"]);
    }
    primer(&broker, "why stranger tele/1 --publish").printed(1, &["no session", "pass its user name"]);
}

#[test]
fn dead_letter_table_shows_rule_error() {
    let script = r#"rule("parse", "in", |msg| dead_letter("missing unit"));"#;
    let broker = with_files(["--rules", "."], &[("a.rhai", script)]);
    Client::v5(broker.addr(), "sensor").publish("in", "21", 1);
    let deadline = std::time::Instant::now() + primer_harness::TIMEOUT;
    while primer(&broker, "queue browse rules/parse --dead").code != Some(0) {
        assert!(std::time::Instant::now() < deadline, "the message was not dead-lettered");
    }
    primer(&broker, "queue browse rules/parse --dead").printed(0, &["ERROR", "missing unit"]);
    primer(&broker, "top queues --once").printed(0, &["FULL IN"]);
}
