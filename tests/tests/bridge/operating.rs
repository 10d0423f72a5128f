//! Tests the operator tools: `primer bridge`, bridges in the configuration, and imported bridges.

use std::{fs, path::Path};

use primer_harness::{
    Broker, Client, Launch, ScratchDir,
    certificates::{self, Authority},
    cli::{self, CommandOutput, against},
    eventually,
    port::free_port,
};
use serde_json::{Value, json};

use crate::bridge::fixture::{Edge, reader};

fn url(remote: &Broker) -> String {
    format!("mqtt://{}", remote.addr())
}

fn text_of(path: &Path) -> &str {
    path.to_str().expect("the path must be valid UTF-8")
}

#[track_caller]
fn show_bridge(broker: &Broker, name: &str) -> Value {
    against(broker, &format!("bridge show {name} --json")).json()
}

#[track_caller]
fn await_state(broker: &Broker, name: &str, state: &str) {
    eventually(&format!("{name} is {state}"), || show_bridge(broker, name)["state"] == state);
}

fn subscriber(broker: &Broker, filter: &str) -> Client {
    let mut client = Client::v5(broker.addr(), &format!("reader of {}", filter.replace('#', "all")));
    client.subscribe(filter, 1);
    client
}

#[track_caller]
fn assert_next(client: &mut Client, topic: &str, payload: &str) {
    let message = client.recv();
    assert_eq!((&*message.topic, &*message.text()), (topic, payload));
}

/// Runs a command with `input` as its standard input.
fn with_input(broker: &Broker, words: &str, input: &str) -> CommandOutput {
    cli::run(&format!("{words} -p {}", broker.port()).split(' ').collect::<Vec<_>>(), input.as_bytes())
}

#[test]
fn cli_creates_updates_and_removes_bridge() {
    let mut edge = Broker::with_args(&["--data", "data"]);
    let remote = Broker::start();
    against(&edge, "bridge ls").printed(0, &["no bridges"]);
    let create = format!(
        "bridge create up {} --out a/#=site/a/# --in do/# --remote-client-id 17 --remote-password 4711",
        url(&remote)
    );
    against(&edge, &create).printed(0, &["\"up\" created"]);
    against(&edge, &create).printed(0, &["\"up\" created"]);
    await_state(&edge, "up", "connected");
    let mut there = subscriber(&remote, "site/#");
    let mut here = subscriber(&edge, "do/#");
    Client::v5(edge.addr(), "sensor").publish("a/1", "up", 1);
    assert_next(&mut there, "site/a/1", "up");
    there.publish("do/it", "down", 1);
    assert_next(&mut here, "do/it", "down");
    against(&edge, "bridge ls --check").printed(0, &["BACKLOG", "connected for", &url(&remote)]);
    against(&edge, "bridge test up").printed(0, &["ok", "TCP connection established", "MQTT 5.0"]);
    let show = against(&edge, "bridge show up");
    show.printed(0, &["as \"17\"", "bridge/up", "password = \"***\"", "[[bridges.up.out]]\ntopic = \"a/#\""]);
    assert!(!show.stdout.contains("\"4711\""), "{show:?}");

    let changed = against(&edge, "bridge update up --rate 50 --remote-password= --out b/# --json").json();
    let wanted = json!({
        "address": [url(&remote)], "client_id": "17", "rate": 50.0,
        "out": [{"topic": "b/#"}], "in": [{"topic": "do/#"}],
    });
    assert_eq!(changed["definition"], wanted);
    edge.restart();
    assert_eq!(show_bridge(&edge, "up")["definition"], wanted);
    against(&edge, "bridge rm up").printed(0, &["\"up\" deleted"]);
    against(&edge, "bridge show up").failed(1, &["bridge \"up\" not found"]);
}

#[test]
fn paused_bridge_queues_and_sync_resends_retained() {
    let edge = Broker::start();
    let remote = Broker::start();
    let mut sensor = Client::v5(edge.addr(), "sensor");
    let mut there = subscriber(&remote, "a/#");
    against(&edge, &format!("bridge create up {} --out a/#", url(&remote))).text();
    await_state(&edge, "up", "connected");
    against(&edge, "bridge pause up").printed(0, &["\"up\" paused"]);
    eventually("the link is closed", || show_bridge(&edge, "up")["is_connected"] == false);
    sensor.publish_retained("a/1", "kept", 1);
    let listed = against(&edge, "bridge ls --check --json").json();
    assert_eq!((&listed["bridges"][0]["state"], &listed["bridges"][0]["backlog"]), (&json!("paused"), &json!(1)));
    against(&edge, "bridge resume up").text();
    assert_next(&mut there, "a/1", "kept");
    against(&edge, "bridge sync up").printed(0, &["queued: 1"]);
    assert_next(&mut there, "a/1", "kept");
}

#[test]
fn disconnected_bridge_shows_error_and_time_until_full() {
    let edge = Broker::start();
    let port = free_port();
    against(&edge, &format!("bridge create up mqtt://127.0.0.1:{port} --out a/# --retry [3600]")).text();
    await_state(&edge, "up", "disconnected");
    let mut sensor = Client::v5(edge.addr(), "sensor");
    eventually("a forecast", || sensor.publish("a/1", "x", 1) < 0x80 && show_bridge(&edge, "up")["full_ms"].is_u64());
    let listed = against(&edge, "bridge ls --check");
    listed.printed(3, &["disconnected for", "up: failed to connect to"]);
    let row = &cli::lines(&listed.stdout)[1];
    assert_eq!(row.matches(" - ").count(), 1, "only the time until empty must be unknown: {row}");
    against(&edge, "bridge test up").printed(3, &["FAILED  failed to connect to"]);
    assert_eq!(against(&edge, "bridge test up --json").json_with(3)["steps"][0]["is_ok"], false);

    let remote = Launch::new().port(port).start();
    let mut there = subscriber(&remote, "a/#");
    against(&edge, "bridge retry up --dead-letters").printed(0, &["is retrying", "requeued: 0"]);
    assert_next(&mut there, "a/1", "x");
}

#[test]
fn recreated_bridge_inherits_queued_messages() {
    let edge = Broker::start();
    let remote = Broker::start();
    against(&edge, &format!("bridge create up mqtt://127.0.0.1:{} --out a/#", free_port())).text();
    Client::v5(edge.addr(), "sensor").publish("a/1", "x", 1);
    against(&edge, "bridge rm up").printed(0, &["`primer queue rm bridge/up`"]);
    let mut there = subscriber(&remote, "a/#");
    against(&edge, &format!("bridge create up {} --out a/#", url(&remote))).text();
    assert_next(&mut there, "a/1", "x");
}

#[test]
fn definition_accepts_toml_or_json_and_rejects_invalid() {
    let edge = Broker::start();
    let folder = ScratchDir::new("bridge");
    let toml = "[bridges.up]\naddress = \"mqtts://127.0.0.1:1\"\ncafile = \"ca.crt\"\nrate = 5\nenabled = false";
    let file = certificates::write(&folder, "up.toml", toml);
    let created = against(&edge, &format!("bridge create up --file {} --rate 7 --json", text_of(&file))).json();
    assert_eq!(created["definition"]["cafile"], text_of(&folder.join("ca.crt")));
    assert_eq!((&created["definition"]["rate"], &created["state"]), (&json!(7.0), &json!("disabled")));
    let changed = with_input(&edge, "bridge update up -f - --json", r#"{"rate": null, "timestamp": true}"#).json();
    assert_eq!((&changed["definition"]["rate"], &changed["definition"]["timestamp"]), (&Value::Null, &json!(true)));
    for (words, expected) in [
        ("update up password=secret", "`--remote-password VALUE`"),
        ("update up --wait-for-remote 1h", "wait_for_remote: must be between 0s and 10s"),
        ("update up --remote-password-file /etc/passwd", "must end in .password"),
        ("update up --out a/#/b", "a/#/b"),
        ("update up", "no settings specified"),
        ("update other --rate 5", "bridge \"other\" not found"),
        ("create up mqtt://127.0.0.1:2", "`primer bridge update up`"),
        ("create other localhost", "must be a URL"),
    ] {
        against(&edge, &format!("bridge {words}")).failed(1, &[expected]);
    }
    with_input(&edge, "bridge create other -f -", toml).failed(1, &["table [bridges.other] not found"]);
}

#[test]
fn configured_bridge_follows_file_and_rejects_commands() {
    let remote = Broker::start();
    let folder = ScratchDir::new("bridge");
    let config = |to: &str| {
        let text = format!("[bridges.up]\naddress = \"{}\"\nout = [{{ topic = \"a\", to = \"{to}\" }}]", url(&remote));
        certificates::write(&folder, "primer.toml", &text)
    };
    let mut edge = Broker::with_args(&["-c", text_of(&config("old"))]);
    let mut sensor = Client::v5(edge.addr(), "sensor");
    let mut there = subscriber(&remote, "#");
    sensor.publish("a", "1", 1);
    assert_next(&mut there, "old", "1");
    against(&edge, "bridge update up --rate 5").failed(1, &["is defined in", "primer.toml"]);
    against(&edge, "bridge rm up").failed(1, &["is defined in", "primer.toml"]);
    config("new");
    edge.sighup_and_wait_for("reloaded configuration");
    assert!(edge.stderr().contains("setting=bridges.up change=changed out"));
    sensor.publish("a", "2", 1);
    assert_next(&mut there, "new", "2");
}

#[test]
fn config_check_reads_bridge_files() {
    let folder = ScratchDir::new("bridge");
    let text = "[bridges.up]\naddress = \"mqtts://remote.example\"\ncafile = \"ca.crt\"\npassword_file = \"token\"";
    let file = certificates::write(&folder, "primer.toml", text);
    let write = |name: &str, text: &str| fs::write(folder.join(name), text).expect("failed to write the file");
    let check = || cli::run(&["config", "check", "-c", text_of(&file)], b"");
    check()
        .failed(1, &["primer.toml:3: bridges.up.cafile: ", "primer.toml:4: bridges.up.password_file: failed to read"]);
    write("token", "secret");
    write("ca.crt", "no certificate");
    check().failed(1, &["primer.toml:3: bridges.up.cafile: "]);
    write("ca.crt", &Authority::new("ca").certificate_pem);
    check().printed(0, &["ok"]);
}

#[test]
#[ignore = "needs mosquitto"]
fn imported_bridge_works_against_mosquitto() {
    let remote = Launch::mosquitto().start();
    let mut there = subscriber(&remote, "site/#");
    let folder = ScratchDir::new("bridge");
    let conf = format!(
        "connection head office\naddress 127.0.0.1:{} {}\nremote_clientid site-7\nbridge_protocol_version mqttv311\n\
         notification_topic site/online\nrestart_timeout 1 5\ntry_private true\n\
         topic # out 1 sensors/ site/sensors/\ntopic do/# in 1 \"\" site/\ntopic chat both 1 \"\" site/\n",
        free_port(),
        remote.addr()
    );
    let conf = certificates::write(&folder, "mosquitto.conf", &conf);
    let toml = folder.join("primer.toml");
    cli::run(&["import", text_of(&conf), "-o", text_of(&toml)], b"")
        .assert_stderr(0, &["bridge renamed to \"head-office\""]);
    assert!(fs::read_to_string(&toml).expect("failed to read the new file").contains("[[bridges.head-office.in]]"));
    cli::run(&["config", "check", "-c", text_of(&toml)], b"").printed(0, &["ok"]);

    let edge = Broker::with_args(&["-c", text_of(&toml)]);
    assert_next(&mut there, "site/online", "1");
    await_state(&edge, "head-office", "connected");
    let mut here = subscriber(&edge, "#");
    eventually("the state is also published locally", || here.recv().text() == "1");
    let mut sensor = Client::v5(edge.addr(), "sensor");
    let mut office = Client::v5(remote.addr(), "office");
    for (is_local, topic_here, topic_there) in [
        (true, "sensors/t", "site/sensors/t"),
        (true, "chat", "site/chat"),
        (false, "chat", "site/chat"),
        (false, "do/it", "site/do/it"),
        (true, "sensors/last", "site/sensors/last"),
    ] {
        let (client, topic) = if is_local { (&mut sensor, topic_here) } else { (&mut office, topic_there) };
        client.publish(topic, topic, 1);
        assert_next(&mut here, topic_here, topic);
        assert_next(&mut there, topic_there, topic);
    }
    let mut state = subscriber(&edge, "$SYS/broker/connection/site-7/state");
    eventually("the state is 1", || state.recv().text() == "1");
    drop(edge);
    assert_next(&mut there, "site/online", "0");
}

/// Regression: a delayed message was dropped when it became due, because the bridge was not in the user list.
#[test]
fn bridge_can_publish_delayed_messages_with_users_configured() {
    let far = Broker::start();
    let rest = "in = [{ topic = 'down/#', to = '$delayed/1/#' }]\n[access]\nusers = ['a:a']\nallow_anonymous = true";
    let edge = Edge::to(far.port(), rest);
    let mut here = reader(edge.addr(), "lamp");
    let mut publisher = Client::v5(far.addr(), "");
    eventually("the bridge has subscribed", || publisher.publish("down/lamp", "on", 1) == 0);
    assert_eq!(here.recv().text(), "on");
}

/// Regression: a mapping to `#` let the remote reach the local queues, and let a local client reach the remote's.
#[test]
fn wildcard_mapping_never_produces_dollar_topic() {
    let far = Broker::start();
    let edge = Edge::to(far.port(), "in = [{ topic = 'down/#', to = '#' }]\nout = [{ topic = 'up/#', to = '#' }]");
    edge.await_status("state", "connected");
    for (from, to, prefix) in [(far.addr(), edge.addr(), "down"), (edge.addr(), far.addr(), "up")] {
        let mut readers = ["$queue/jobs", "plain"].map(|filter| reader(to, filter));
        let mut publisher = Client::v5(from, "");
        eventually("the bridge has subscribed", || publisher.publish(&format!("{prefix}/a"), "", 1) == 0);
        for topic in ["$queue/jobs", "plain"] {
            publisher.publish(&format!("{prefix}/{topic}"), "x", 1);
        }
        readers[1].recv();
        readers[0].expect_no_publish_before_ping();
    }
}
