//! Even a user with access to all topics and queues cannot manage the broker or take what belongs to others.

use std::{
    io::{Read, Write},
    net::{TcpListener, TcpStream},
};

use primer_harness::{
    Broker, Client, Raw, TIMEOUT,
    cli::against,
    eventually,
    wire::{self, Version, prop},
};

use super::{
    login::{NOT_AUTHORIZED, login, may_write, start, write},
    test_dir::TestDir,
};

const USERS: &str = "[access]\nusers = ['eve:secret', 'ann:secret']\n";
const SMALL: &str = "[node]\nmemory_limit = '64M'\n";
const QUOTA_EXCEEDED: u8 = 0x97;

fn connect(broker: &Broker, user: &str) -> Client {
    Client::open(broker.addr(), &login("", user, "secret"))
}

/// Returns the process's peak memory use, in megabytes.
fn peak_mb(broker: &Broker) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", broker.pid())).expect("the broker is running");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("a line");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") / 1_000
}

/// Regression: each idle connection that offered compression held a decompressor that did not count toward the memory
/// limit.
#[test]
fn compression_is_declined_beyond_memory_share() {
    let dir = TestDir::new();
    let broker = start(&dir, "[node]\nmemory_limit = '32M'\n");
    // The broker accepts the offer by sending a zero byte before the CONNACK.
    let offer = || {
        let connect = wire::connect(Version::V5, "").props(&[prop::user_property("primer-compress", "deflate")]);
        let mut stream = TcpStream::connect(broker.addr()).expect("failed to connect");
        stream.set_read_timeout(Some(TIMEOUT)).expect("failed to set timeout");
        stream.write_all(&connect.build()).expect("failed to send CONNECT");
        let mut first = [0];
        stream.read_exact(&mut first).expect("failed to read response");
        (stream, first == [0])
    };
    let connections = Vec::from_iter((0..60).map(|_| offer()));
    let compressed = connections.iter().filter(|(_, is_compressed)| *is_compressed).count();
    assert_eq!(compressed, (2 << 20) / (48 << 10));
    drop(connections);
    eventually("compression is accepted again", || offer().1);
}

#[test]
fn loopback_is_not_trusted_with_users_or_operator_socket() {
    let dir = TestDir::new();
    let broker = start(&dir, &format!("{USERS}allow_anonymous = true"));
    for who in ["-u eve -P secret", "-h 127.0.0.1"] {
        against(&broker, &format!("queue ls {who}")).failed(1, &["permission denied to manage"]);
    }
    against(&broker, "queue ls").text();
    drop(broker);
    let broker = start(&dir, "[listeners.unix.operators]\nbind = 'sock'\noperators = true");
    against(&broker, "queue ls -h 127.0.0.1").failed(1, &["permission denied to manage"]);
}

/// Regression: a device consumed another device's acknowledged messages from an outbox.
#[test]
fn bridge_and_rule_queues_are_inaccessible_to_clients() {
    let dir = TestDir::new();
    let broker =
        start(&dir, &format!("{USERS}[bridges.up]\naddress = 'mqtt://127.0.0.1:1'\nout = [{{ topic = 'a' }}]"));
    assert_eq!(connect(&broker, "ann").publish("a", "reading", 1), 0);
    let mut eve = connect(&broker, "eve");
    for filter in [
        "$share/bridge/$queue/bridge/up",
        "$ack/+/$queue/bridge/up/#",
        "$browse/bridge/up",
        "$dead/bridge/up",
        "$queue/$dead/rules/r",
        "$queue/rules/r",
        "$share/rule.r/$queue/jobs",
    ] {
        assert!(eve.subscribe(filter, 1) >= 0x80, "{filter}");
    }
    assert_eq!(may_write(&mut eve, ["$queue/bridge/up", "$delayed/1/$queue/rules/r", "$dead/bridge/up"]), [false; 3]);
    let will = [
        "pub",
        "-p",
        &broker.port().to_string(),
        "-V",
        "5",
        "-u",
        "eve",
        "-P",
        "secret",
        "-t",
        "b",
        "-n",
        "--will-topic",
        "$queue/bridge/up",
    ];
    assert_eq!(primer_harness::cli::run(&will, b"").code, Some(NOT_AUTHORIZED.into()));
    against(&broker, "queue browse bridge/up").printed(0, &["reading"]);
}

/// Regression: five large messages suspended the rule for everyone, so other users' PINs passed through.
#[test]
fn ingress_rule_is_suspended_only_for_offending_client() {
    let dir = TestDir::new();
    let body = r#"let all = msg.json; for one in all.list { one += 1; } all.remove("pin"); msg.json = all; ok"#;
    write(&dir, "pin.rhai", &format!(r#"rule("pin", "door", #{{ stage: "ingress" }}, |msg| {{ {body} }});"#));
    let broker = start(&dir, &format!("{USERS}[rules]\ndirectory = '.'"));
    let [mut eve, mut same_login, mut ann] = ["eve", "eve", "ann"].map(|user| connect(&broker, user));
    let large = format!(r#"{{"pin":1,"list":[{}0]}}"#, "0,".repeat(77_000));
    let codes = [(); 6].map(|()| eve.publish("door", &large, 1));
    ann.subscribe("door", 1);
    assert_eq!(same_login.publish("door", r#"{"pin":1234,"list":[]}"#, 1), 0);
    assert_eq!(ann.recv().text(), r#"{"list":[]}"#);
    assert_eq!(codes, [0x83; 6]);
}

#[test]
#[ignore = "slow"]
fn one_user_cannot_exhaust_twin_capacity() {
    let dir = TestDir::new();
    let broker = start(&dir, &format!("{USERS}[node]\nmemory_limit = '16M'\n[devices]\ntwin = true"));
    let is_accepted = |user, thing: u32| {
        let mut client = connect(&broker, user);
        let topic = format!("$aws/things/{user}{thing}/shadow/update");
        client.subscribe(&format!("{topic}/+"), 0);
        client.publish(&topic, format!(r#"{{"state":{{"reported":{{"a":"{:07000}"}}}}}}"#, 0), 1);
        client.recv().topic.ends_with("accepted")
    };
    assert!((0..1_000).any(|thing| !is_accepted("eve", thing)));
    assert!(is_accepted("ann", 1_000));
}

#[test]
#[ignore = "slow"]
fn one_user_cannot_exhaust_group_capacity() {
    for (source, acknowledges) in [("$log/a", false), ("$log/a", true), ("$queue/a", true)] {
        let dir = TestDir::new();
        let broker = start(&dir, &format!("{USERS}[logs.a]\n"));
        let mut ann = connect(&broker, "ann");
        for group in 0..70 {
            let mut eve = connect(&broker, "eve");
            if eve.subscribe(&format!("$share/{group}/{source}"), 1) == 1 && acknowledges {
                assert_eq!(ann.publish(source, "job", 1), 0);
                // The head of a log can reject a group after the SUBACK.
                let _job = eve.recv_publish(TIMEOUT / 10);
            }
            eve.disconnect();
        }
        // Groups that were never used are evicted even for their own creator.
        let mut worker = connect(&broker, if acknowledges { "ann" } else { "eve" });
        assert_eq!(worker.subscribe(&format!("$share/new/{source}"), 1), 1, "{source}");
        assert_eq!(ann.publish(source, "job", 1), 0);
        assert_eq!(worker.recv().text(), "job");
    }
}

#[test]
#[ignore = "slow"]
fn topic_alias_does_not_amplify_memory_use() {
    let dir = TestDir::new();
    let broker = start(&dir, SMALL);
    let publish = |topic: &str| wire::publish(Version::V5, topic, b"x").retain().props(&[prop::topic_alias(1)]).build();
    let mut eve = Client::v5(broker.addr(), "eve");
    eve.send(&publish(&"a".repeat(65_000)));
    eve.ping();
    let before = peak_mb(&broker);
    eve.send(&publish("").repeat(3_000));
    eve.ping();
    assert!(peak_mb(&broker) < before + 128, "peak memory grew from {before} MB to {} MB", peak_mb(&broker));
}

#[test]
#[ignore = "slow"]
fn browsing_does_not_amplify_memory_use() {
    let dir = TestDir::new();
    let broker = start(&dir, SMALL);
    let mut eve = Client::v5(broker.addr(), "eve");
    (0..100).for_each(|_| assert_eq!(eve.publish("$queue/q", [7; 100_000], 1), 0));
    let before = peak_mb(&broker);
    let mut deaf = Raw::connect(broker.addr());
    deaf.send(&wire::connect(Version::V5, "deaf").build());
    deaf.send(&wire::subscribe(Version::V5, 1, &[("$browse/q", 0); 100]));
    deaf.recv(true);
    deaf.recv(true);
    assert!(eve.subscribe_with(&[("$browse/q", 0); 64], &[]).contains(&QUOTA_EXCEEDED));
    assert!(peak_mb(&broker) < before + 64, "peak memory grew from {before} MB to {} MB", peak_mb(&broker));
}

#[test]
fn fake_database_does_not_receive_cleartext_password() {
    let server = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = format!("postgres://primer:hunter2@{}/plant", server.local_addr().expect("an address"));
    let dir = TestDir::new();
    let broker = start(&dir, &format!("[bridges.up]\naddress = '{address}'\nout = [{{ topic = 'a' }}]"));
    let (mut stream, _) = server.accept().expect("the bridge");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    stream.write_all(b"NR\0\0\0\x08\0\0\0\x03").expect("failed to decline TLS and request a cleartext password");
    let mut received = Vec::new();
    // A bridge that has sent the password waits for a response.
    let _ = stream.read_to_end(&mut received);
    assert!(!String::from_utf8_lossy(&received).contains("hunter2"));
    eventually("the bridge reports the reason", || {
        against(&broker, "bridge show up").stdout.contains("cleartext password")
    });
}
