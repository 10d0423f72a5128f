//! mosquitto bridges with default settings, connecting to a Primer that has replaced a mosquitto.

use std::fs;
use std::time::Instant;

use primer_harness::port::free_port;
use primer_harness::{Broker, Client, Launch, ScratchDir, TIMEOUT, peers};

use crate::interop::support::Program;

/// All protocol versions, as spelled in `bridge_protocol_version`.
const VERSIONS: [&str; 3] = ["mqttv31", "mqttv311", "mqttv50"];

/// A mosquitto that bridges all topics in both directions to several brokers.
struct Gateway {
    mosquitto: Program,
    port: u16,
}

impl Gateway {
    /// Starts the gateway. `settings` are added to each connection.
    #[track_caller]
    fn start(brokers: &[&Broker], settings: &str) -> Self {
        let mut command = peers::command("mosquitto");
        let port = free_port();
        let mut conf = format!("listener {port} 127.0.0.1\nallow_anonymous true\n");
        for (number, broker) in brokers.iter().enumerate() {
            conf += &format!("connection to{number}\naddress 127.0.0.1:{}\ntopic # both 1\n", broker.port());
            conf += &format!("remote_clientid gateway{number}\nrestart_timeout 1\n{settings}\n");
        }
        let path = brokers[0].dir().join(format!("mosquitto-{port}.conf"));
        fs::write(&path, conf).expect("failed to write the mosquitto config");
        let mosquitto = Program::start(command.arg("-c").arg(&path));
        let deadline = Instant::now() + TIMEOUT;
        while std::net::TcpStream::connect(("127.0.0.1", port)).is_err() {
            assert!(Instant::now() < deadline, "mosquitto is not listening: {mosquitto:?}");
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        Self { mosquitto, port }
    }

    /// Connects a client to mosquitto and subscribes to all topics.
    #[track_caller]
    fn client(&self) -> Client {
        let mut client = Client::v311(([127, 0, 0, 1], self.port).into(), "local");
        client.subscribe("#", 1);
        client
    }
}

/// Waits until a bridge has subscribed, which shows when a publish has a matching subscriber.
#[track_caller]
fn wait_for_bridge(broker: &Broker) {
    let mut prober = Client::v5(broker.addr(), "prober");
    let deadline = Instant::now() + TIMEOUT * 3;
    while prober.publish("ready", "", 1) == 0x10 {
        assert!(Instant::now() < deadline, "no bridge has subscribed");
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
}

/// Connects a client to the broker and subscribes to all topics.
#[track_caller]
fn everything(broker: &Broker) -> Client {
    let mut client = Client::v5(broker.addr(), "everything");
    client.subscribe("#", 1);
    client
}

/// Returns the topics of the messages that a client receives, up to `last`.
#[track_caller]
fn topics_until(client: &mut Client, last: &str) -> Vec<String> {
    let mut topics = Vec::new();
    while topics.last().is_none_or(|topic| topic != last) {
        topics.push(client.recv().topic);
    }
    topics.retain(|topic| topic != "ready");
    topics
}

/// Regression: the broker rejected a bridge's CONNECT, because its will and retained state are under `$SYS`.
#[test]
#[ignore = "needs mosquitto"]
fn mosquitto_bridge_connects_and_publishes_state() {
    for version in VERSIONS {
        let broker = Broker::start();
        let mut watcher = Client::v5(broker.addr(), "watcher");
        watcher.subscribe("$SYS/broker/connection/#", 1);
        let settings = format!("bridge_protocol_version {version}");
        let gateway = Gateway::start(&[&broker], &settings);
        let mut state = || {
            let message = watcher.recv_publish(TIMEOUT * 3).expect("no bridge state message received");
            (message.topic.clone(), message.text())
        };
        let topic = "$SYS/broker/connection/gateway0/state".to_owned();
        assert_eq!(state(), (topic.clone(), "1".to_owned()), "{version}");
        gateway.mosquitto.kill9();
        assert_eq!(state(), (topic.clone(), "0".to_owned()), "{version}");
        let mut later = Client::v311(broker.addr(), "later");
        later.subscribe("$SYS/broker/connection/+/state", 0);
        let kept = later.recv();
        assert_eq!((kept.text(), kept.retain), ("0".to_owned(), true), "{version}");
    }
}

/// Regression: local subscribers received each message twice, and retained messages weren't retained on the other side.
#[test]
#[ignore = "needs mosquitto"]
fn bidirectional_bridge_delivers_each_message_once() {
    for settings in VERSIONS.map(|version| format!("bridge_protocol_version {version}")) {
        let broker = Broker::start();
        let gateway = Gateway::start(&[&broker], &settings);
        let mut local = gateway.client();
        wait_for_bridge(&broker);
        let mut remote = everything(&broker);
        local.publish("up", "", 1);
        assert_eq!(topics_until(&mut remote, "up"), ["up"], "{settings}");
        remote.publish_retained("down", "kept", 1);
        assert_eq!(topics_until(&mut local, "down"), ["up", "down"], "{settings}");
        let mut late = Client::v311(([127, 0, 0, 1], gateway.port).into(), "late");
        late.subscribe("down", 1);
        assert!(late.recv().retain, "{settings}: the message must also be retained on the other side");
    }
}

/// Two sites, joined by a gateway.
#[test]
#[ignore = "needs mosquitto"]
fn brokers_joined_by_mosquitto_do_not_loop() {
    let brokers = [Broker::start(), Broker::start()];
    let gateway = Gateway::start(&[&brokers[0], &brokers[1]], "");
    let mut local = gateway.client();
    brokers.iter().for_each(wait_for_bridge);
    let [mut first, mut second] = brokers.each_ref().map(everything);
    first.publish("from-one", "", 1);
    assert_eq!(topics_until(&mut second, "from-one"), ["from-one"]);
    second.publish("from-other", "", 1);
    assert_eq!(topics_until(&mut first, "from-other"), ["from-one", "from-other"]);
    first.publish("end", "", 1);
    assert_eq!(topics_until(&mut second, "end"), ["from-other", "end"]);
    let mut topics = topics_until(&mut local, "end"); // over two connections, so the order varies
    topics.sort();
    assert_eq!(topics, ["end", "from-one", "from-other"]);
}

fn with_acl(acl: &str) -> Broker {
    let folder = ScratchDir::new("bridges");
    folder.write("acl", acl);
    folder.write("primer.toml", "[access]\nacl_file = 'acl'\n");
    Launch::new().args(&["--config", &folder.arg("primer.toml")]).start()
}

/// Few mosquitto ACL files have a rule for bridge state. Without one, the state is dropped but the bridge still works.
#[test]
#[ignore = "needs mosquitto"]
fn bridge_works_with_acl_and_publishes_state_if_allowed() {
    let rule = "pattern write $SYS/broker/connection/%c/state\n";
    for (rule, has_state) in [(rule, true), ("", false)] {
        for version in VERSIONS {
            let broker = with_acl(&format!("topic readwrite #\ntopic read $SYS/#\n{rule}"));
            let gateway = Gateway::start(&[&broker], &format!("bridge_protocol_version {version}"));
            let mut local = gateway.client();
            wait_for_bridge(&broker);
            let mut remote = everything(&broker);
            local.publish("up", "", 1);
            assert_eq!(topics_until(&mut remote, "up"), ["up"]);
            remote.subscribe("$SYS/broker/connection/#", 1);
            if has_state {
                assert_eq!(remote.recv().text(), "1");
            } else {
                remote.expect_no_publish_before_ping();
                let _line = broker
                    .wait_for_line(r#"will message topic="$SYS/broker/connection/gateway0/state" qos=1 retain=true"#);
            }
        }
    }
}
