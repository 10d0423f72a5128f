//! Tests mosquitto and rumqttd as remotes, and mosquitto's own bridge in a ring with Primer's.

use std::{fs, net::SocketAddr};

use primer_harness::{Broker, Client, Launch, SILENCE, ScratchDir, cli::against, eventually, port::free_port};
use serde_json::json;

use crate::bridge::fixture::{Edge, expect_numbers, publish_numbers, reader};

/// Starts mosquitto with additional configuration lines.
fn mosquitto(port: u16, lines: &str) -> Broker {
    let files = ScratchDir::new("mosquitto");
    let head = "allow_anonymous true\nmax_queued_messages 100000";
    let path = files.join("mosquitto.conf");
    fs::write(&path, format!("{head}\n{lines}\n")).expect("a file");
    Launch::mosquitto().port(port).args(&["-c", &path.display().to_string()]).start()
}

fn v311_reader(address: SocketAddr, id: &str, filter: &str) -> Client {
    let mut client = Client::v311(address, id);
    client.subscribe(filter, 1);
    client
}

#[test]
#[ignore = "needs mosquitto"]
fn mosquitto_bridge_delivers_once_at_each_version_and_qos() {
    for (version, qos) in [("5.0", 0), ("5.0", 1), ("5.0", 2), ("3.1.1", 1), ("3.1.1", 2), ("3.1", 1)] {
        let far = mosquitto(free_port(), "");
        let out = format!("out = [{{ topic = \"a/#\", to = \"site/a/#\", except = [\"a/debug\"], qos = {qos} }}]");
        let inward = format!("in = [{{ topic = \"site/a/#\", to = \"a/#\", qos = {qos} }}]");
        let edge = Edge::to(far.port(), &format!("version = \"{version}\"\n{out}\n{inward}"));
        edge.await_status("state", "connected");
        let mut here = reader(edge.addr(), "a/#");
        let mut there = v311_reader(far.addr(), "reader", "site/#");
        publish_numbers(edge.addr(), "a/debug", 0..1, 1);
        expect_numbers(&mut here, "a/debug", 0..1);
        for (address, topic, numbers) in [(edge.addr(), "a", 0..100), (far.addr(), "site/a", 100..200)] {
            publish_numbers(address, topic, numbers.clone(), qos.max(1));
            expect_numbers(&mut there, "site/a", numbers.clone());
            expect_numbers(&mut here, "a", numbers);
        }
        here.expect_no_publish(SILENCE);
        there.expect_no_publish_before_ping();
    }
}

#[test]
#[ignore = "needs mosquitto"]
fn both_sides_get_mosquitto_style_state_notifications() {
    let port = free_port();
    let mut edge = Edge::to(port, "notify = \"gateways/7\"\nout = [{ topic = \"a/#\" }]");
    let mut here = reader(edge.addr(), "$SYS/broker/connection/edge/state");
    assert_eq!(here.recv().text(), "0");
    Client::v5(edge.addr(), "").publish_retained("a/mode", "eco", 1);
    let mut far = mosquitto(port, "");
    assert_eq!(here.recv().text(), "1");
    edge.await_status("backlog", 0);
    let retained = reader(far.addr(), "a/#").recv();
    assert_eq!((retained.retain, &*retained.text()), (true, "eco"));
    let mut there = reader(far.addr(), "gateways/7");
    assert_eq!(there.recv().text(), "1");
    edge.broker.restart();
    assert_eq!([there.recv().text(), there.recv().text()], ["0", "1"]);
    let mut here = reader(edge.addr(), "$SYS/broker/connection/edge/state");
    eventually("connected", || here.recv().text() == "1");
    far.kill9();
    assert_eq!(here.recv().text(), "0");
}

#[test]
#[ignore = "needs mosquitto"]
fn restarted_edge_gets_queued_messages_and_drops_old_filters() {
    let far = mosquitto(free_port(), "");
    let mut edge = Edge::to(far.port(), "in = [{ topic = \"jobs/#\", to = \"$queue/jobs\" }, { topic = \"old/#\" }]");
    edge.await_status("state", "connected");
    edge.broker.terminate();
    assert!(edge.broker.wait(primer_harness::TIMEOUT).is_some_and(|status| status.success()));
    publish_numbers(far.addr(), "jobs/1", 0..500, 1);
    edge.configure(&format!(
        "address = \"mqtt://{}\"\nin = [{{ topic = \"jobs/#\", to = \"$queue/jobs\" }}]",
        far.addr()
    ));
    edge.broker.start_again();
    edge.await_status("state", "connected");
    publish_numbers(far.addr(), "old/1", 0..1, 1);
    publish_numbers(far.addr(), "jobs/1", 500..501, 1);
    let mut worker = Client::v5(edge.addr(), "");
    worker.subscribe("$queue/jobs", 1);
    expect_numbers(&mut worker, "$queue/jobs", 0..501);
    assert_eq!(edge.status()["counters"]["unwanted"], 0);
}

#[test]
#[ignore = "needs mosquitto"]
fn loop_through_mosquitto_bridge_terminates() {
    for (version, times_max) in [("mqttv50", 1), ("mqttv311", 64)] {
        let office = Broker::start();
        let port = free_port();
        let lines =
            format!("connection up\naddress {}\nbridge_protocol_version {version}\ntopic t/# both 1", office.addr());
        let middle = mosquitto(port, &lines);
        let mut state = reader(middle.addr(), "$SYS/broker/connection/+/state");
        eventually("mosquitto has connected", || state.recv().text() == "1");
        let all = "out = [{ topic = \"t/#\" }]\nin = [{ topic = \"t/#\" }]";
        let second = format!("[bridges.office]\naddress = \"mqtt://{}\"\n{all}", office.addr());
        let edge = Edge::to(port, &format!("{all}\n{second}"));
        edge.await_status("state", "connected");
        let _line = edge.broker.wait_for_line("bridge{bridge=\"office\"}: connected to remote");
        let mut readers = [reader(edge.addr(), "t/#"), reader(office.addr(), "t/#")];
        publish_numbers(edge.addr(), "t/1", 0..1, 1);
        for reader in &mut readers {
            let times = std::iter::from_fn(|| reader.recv_publish(8 * SILENCE)).take(100).count();
            assert!((1..=times_max).contains(&times), "{version}: received {times} times");
        }
    }
}

fn start_rumqttd(config: serde_json::Value) {
    let config = serde_json::from_value(config).expect("a config");
    std::thread::spawn(move || rumqttd::Broker::new(config).start().expect("rumqttd runs"));
}

#[test]
#[ignore = "slow"]
fn rumqttd_receives_everything_and_echoes_are_dropped() {
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let limits = json!({"connection_timeout_ms": 10_000, "max_payload_size": 10_000, "max_inflight_count": 100});
    let server = json!({"name": "v4", "listen": address, "next_connection_delay_ms": 1, "connections": limits});
    let router = json!({
        "max_connections": 10, "max_outgoing_packet_count": 200, "max_segment_size": 1 << 24, "max_segment_count": 10,
    });
    start_rumqttd(json!({"id": 0, "router": router, "v4": {"1": server}}));
    let edge = Edge::to(address.port(), "out = [{ topic = \"a/#\" }]\nin = [{ topic = \"a/#\" }]");
    edge.await_status("state", "connected");
    assert_eq!(edge.status()["version"], "3.1.1");
    let mut here = reader(edge.addr(), "a/#");
    let mut there = v311_reader(address, "reader", "a/#");
    for (address, numbers) in [(edge.addr(), 0..500), (address, 500..600)] {
        publish_numbers(address, "a/1", numbers.clone(), 1);
        expect_numbers(&mut there, "a/1", numbers.clone());
        expect_numbers(&mut here, "a/1", numbers);
    }
    assert_eq!(edge.status()["counters"]["echo"], 500);
}

#[test]
fn cloned_nodes_receive_each_others_messages() {
    let office = Broker::start();
    let all = "out = [{ topic = \"t/#\" }]";
    let mut first = Edge::to(office.port(), all);
    first.await_status("state", "connected");
    first.broker.terminate();
    first.broker.wait(primer_harness::TIMEOUT).expect("the end");
    let clone = ScratchDir::new("clone");
    for file in fs::read_dir(first.broker.dir().join("data")).expect("the data").flatten() {
        let _sockets_stay = fs::copy(file.path(), clone.join(file.file_name()));
    }
    first.broker.start_again();
    let second = Broker::with_args(&["--data", &clone.display().to_string()]);
    against(&second, &format!("bridge create down mqtt://{} --in t/#", office.addr())).text();
    eventually("connected", || against(&second, "bridge show down --json").json()["state"] == "connected");
    let mut twin = reader(second.addr(), "t/#");
    publish_numbers(first.addr(), "t/1", 0..10, 1);
    expect_numbers(&mut twin, "t/1", 0..10);
}

#[test]
#[ignore = "needs mosquitto"]
fn sync_fetches_qos_0_retained_value_changed_during_outage() {
    let far = mosquitto(free_port(), "");
    let edge = Edge::to(far.port(), "in = [{ topic = \"a/#\" }]");
    edge.await_status("state", "connected");
    let mut here = reader(edge.addr(), "a/#");
    std::thread::sleep(12 * SILENCE); // until the first replay counts as complete
    against(&edge.broker, "bridge pause up").text();
    let _line = far.wait_for_line("Client edge disconnected");
    let mut writer = Client::v5(far.addr(), "");
    writer.publish_retained("a/mode", "eco", 0);
    writer.ping();
    against(&edge.broker, "bridge resume up").text();
    edge.await_status("state", "connected");
    against(&edge.broker, "bridge sync up").text();
    assert_eq!(here.recv().text(), "eco");
}

/// The No Local and Retain As Published options at QoS 1, by which the broker recognizes a bridge.
const AS_A_BRIDGE: u8 = 0b1101;

/// Regression: the plain subscription received the message, and the other one also received the marked copy.
#[test]
fn bridge_with_overlapping_plain_subscription_gets_one_copy() {
    let edge = Edge::to(free_port(), "out = [{ topic = \"other/#\" }]");
    let mut bridge = Client::v5(edge.addr(), "gateway");
    bridge.subscribe("t/#", AS_A_BRIDGE);
    bridge.subscribe("t/+", 1);
    publish_numbers(edge.addr(), "t/1", 0..10, 1);
    expect_numbers(&mut bridge, "t/1", 0..10);
    bridge.expect_no_publish_before_ping();
}

#[test]
#[ignore = "needs mosquitto"]
fn mosquitto_on_old_snapshot_gets_current_retained_messages() {
    let files = ScratchDir::new("snapshot");
    let lines = format!("user root\npersistence true\npersistence_location {}/", files.arg("."));
    let port = free_port();
    let mut far = mosquitto(port, &lines);
    let edge = Edge::to(port, "out = [{ topic = \"a/#\", qos = 0 }]");
    let mut door = Client::v5(edge.addr(), "door");
    let await_there = |far: &Broker, value: &str| {
        let mut there = reader(far.addr(), "a/door");
        eventually(value, || there.recv().text() == value);
    };
    door.publish_retained("a/door", "closed", 1);
    await_there(&far, "closed");
    far.terminate(); // which saves the snapshot
    far.wait(primer_harness::TIMEOUT);
    let mut far = mosquitto(port, &lines);
    door.publish_retained("a/door", "open", 1);
    await_there(&far, "open");
    edge.await_status("backlog", 0);
    far.kill9();
    await_there(&mosquitto(port, &lines), "open");
}

#[test]
#[ignore = "needs mosquitto"]
fn remote_deletion_propagates_but_remote_data_loss_does_not() {
    let port = free_port();
    let mut far = mosquitto(port, "");
    let edge = Edge::to(port, "in = [{ topic = \"a/#\", qos = 0 }]");
    let mut here = reader(edge.addr(), "a/#");
    let while_paused = |far: &Broker, topic: &str| {
        against(&edge.broker, "bridge pause up").printed(0, &[]);
        edge.await_status("is_connected", false);
        Client::v5(far.addr(), "").publish_retained(topic, "", 1);
        against(&edge.broker, "bridge resume up").printed(0, &[]);
    };
    let mut expect = |topic: &str, payload: &str| {
        let message = here.recv();
        assert_eq!((&*message.topic, &*message.text()), (topic, payload));
    };
    for topic in ["a/first", "a/kept"] {
        Client::v5(far.addr(), "").publish_retained(topic, "1", 1);
        expect(topic, "1");
    }
    while_paused(&far, "a/first");
    expect("a/first", "");
    far.kill9();
    let far = mosquitto(port, "");
    Client::v5(far.addr(), "").publish_retained("a/second", "1", 1);
    expect("a/second", "1");
    while_paused(&far, "a/second");
    expect("a/second", "");
    assert_eq!(reader(edge.addr(), "a/#").recv().topic, "a/kept");
}

#[test]
fn bridge_test_fails_when_remote_rejects_filter() {
    let files = ScratchDir::new("remote");
    files.write("acl", "topic do/#\n");
    files.write("primer.toml", "[access]\nacl_file = 'acl'");
    let far = Broker::with_args(&["-c", &files.arg("primer.toml")]);
    let edge = Edge::to(far.port(), "in = [{ topic = \"do/#\" }, { topic = \"secret\" }]");
    edge.await_status("state", "connected");
    against(&edge.broker, "bridge test up").printed(3, &["FAILED", "the subscription to \"secret\""]);
}

#[test]
#[ignore = "needs mosquitto"]
fn superseded_retained_values_are_counted_and_not_sent() {
    let port = free_port();
    let edge = Edge::to(port, "out = [{ topic = \"a/#\", qos = 0 }]");
    let mut door = Client::v5(edge.addr(), "door");
    for value in ["closed", "ajar", "open"] {
        door.publish_retained("a/door", value, 1);
    }
    let far = mosquitto(port, "");
    assert_eq!(reader(far.addr(), "a/door").recv().text(), "open");
    assert_eq!(edge.status()["counters"]["superseded"], 2);
}
