//! Tests twins over MQTT and the CLI. `primer-devices` tests the documents, and `interop` tests the AWS clients.

use primer_harness::{
    Broker, Client, Launch, cli, eventually,
    wire::{Version, connect},
};
use serde_json::json;

use super::{body, device, watch};
use crate::access::{
    login::{NOT_AUTHORIZED, start, write},
    test_dir::TestDir,
};

const SHADOW: &str = "$aws/things/pump/shadow";
const TWINS: &str = "[devices]\ntwin = true\nmax_twin_size = 100\n";

#[test]
fn acked_update_survives_crash_and_delta_is_sent_on_subscribe() {
    let dir = TestDir::new();
    let mut broker = start(&dir, TWINS);
    let mut app = watch(&broker, &format!("{SHADOW}/#"));
    assert_eq!(
        app.publish(&format!("{SHADOW}/update"), r#"{"state":{"desired":{"speed":7}},"clientToken":"t"}"#, 1),
        0
    );
    let answers = app.recv_publishes(3);
    let topics: Vec<&str> = answers.iter().map(|answer| &answer.topic[SHADOW.len()..]).collect();
    assert_eq!(topics, ["/update/accepted", "/update/delta", "/update/documents"]);
    assert_eq!(body(&answers[0])["clientToken"], "t");
    assert_eq!(app.publish(&format!("{SHADOW}/name/door/update"), r#"{"state":{"desired":{"open":true}}}"#, 1), 0);
    broker.restart();

    let mut pump = watch(&broker, "$aws/things/+/shadow/#");
    let deltas = pump.recv_publishes(2);
    assert_eq!(
        deltas.iter().map(|delta| body(delta)["state"].clone()).collect::<Vec<_>>(),
        [json!({"speed": 7}), json!({"open": true})]
    );
    assert_eq!(device(&broker, r#"twin pump --reported {"speed":7} --if-version 1"#)["version"], 2);
    assert_eq!(pump.recv().topic, format!("{SHADOW}/update/accepted"));
    watch(&broker, &format!("{SHADOW}/update/delta")).expect_no_publish_before_ping();
    cli::against(&broker, r#"device twin pump --desired {"speed":8} --if-version 1"#)
        .failed(1, &["Version conflict (409)"]);
    cli::against(&broker, &format!(r#"device twin pump --desired {{"a":"{:0100}"}}"#, 1)).failed(1, &["(413)"]);
    assert_eq!(pump.publish(&format!("{SHADOW}/update/delta"), "{}", 1), NOT_AUTHORIZED);
    assert_eq!(device(&broker, "show pump")["twins"], json!(["", "door"]));
    device(&broker, "rm pump");
    cli::against(&broker, "device twin pump --name door").failed(1, &["(404)"]);
}

/// Regression: the PUBACK was sent before the update's messages were stored.
#[test]
#[ignore = "slow"]
fn acked_update_messages_survive_crash() {
    const UPDATES: u64 = 10;
    let dir = TestDir::new();
    let mut broker = start(&dir, TWINS);
    let archive = |broker: &Broker| Client::v5_with(broker.addr(), "archive", |c| c.clean(false).session_expiry(600));
    let mut subscriber = archive(&broker);
    subscriber.subscribe(&format!("{SHADOW}/update/documents"), 1);
    subscriber.disconnect();
    for speed in 0..UPDATES {
        let update = json!({"state": {"desired": {"speed": speed}}}).to_string();
        let mut app = Client::v5(broker.addr(), "app");
        assert_eq!(app.publish(&format!("{SHADOW}/update"), update, 1), 0);
        broker.restart();
    }
    let documents = archive(&broker).recv_publishes(UPDATES as usize);
    assert!(documents.iter().map(|document| body(document)["current"]["version"].as_u64()).eq((1..=UPDATES).map(Some)));
}

/// Regression: every request caused a commit, and a thing could have any number of shadows.
#[test]
fn get_does_not_write_and_shadows_are_limited_to_100() {
    let dir = TestDir::new();
    let broker = start(&dir, TWINS);
    let mut pump = watch(&broker, &format!("{SHADOW}/name/+/update/rejected"));
    for name in 0..=100 {
        assert_eq!(pump.publish(&format!("{SHADOW}/name/{name}/update"), r#"{"state":{"reported":{"a":1}}}"#, 1), 0);
    }
    assert_eq!(pump.recv().topic, format!("{SHADOW}/name/100/update/rejected"));
    let files = || {
        let entries =
            std::fs::read_dir(dir.path("data")).expect("the folder").map(|entry| entry.expect("an entry").path());
        entries
            .filter(|path| path.extension().is_some_and(|end| end == "redb"))
            .map(|path| std::fs::read(path).ok())
            .collect::<Vec<_>>()
    };
    let _named = Client::v5(broker.addr(), "pump");
    eventually("twenty reads have left the store unchanged", || {
        let before = files();
        (0..20).for_each(|_| assert_eq!(pump.publish(&format!("{SHADOW}/name/0/get"), "", 1), 0));
        !before.is_empty() && before == files()
    });
}

#[test]
fn acl_restricts_twin_access() {
    let dir = TestDir::new();
    write(&dir, "acl", "pattern $aws/things/%c/shadow/#\ntopic $CONTROL/#\n");
    let broker = start(&dir, &format!("{TWINS}[access]\nacl_file = 'acl'"));
    device(&broker, r#"twin pump --desired {"code":1234}"#);
    let mut other = Client::open(broker.addr(), &connect(Version::V5, "other").user("?SDK=Python"));
    assert_eq!(other.publish(&format!("{SHADOW}/get"), "", 1), NOT_AUTHORIZED);
    other.subscribe("$aws/things/+/shadow/#", 1);
    assert_eq!(other.publish("$aws/things/other/shadow/get", "", 1), 0);
    assert_eq!(body(&other.recv())["code"], 404);
}

#[test]
fn twins_are_off_by_default_and_conflict_with_shadow_bridge() {
    let broker = Broker::start();
    let mut cloud = watch(&broker, "$aws/#");
    Client::v5(broker.addr(), "").publish(&format!("{SHADOW}/get"), "{}", 1);
    assert_eq!(cloud.recv().topic, format!("{SHADOW}/get"));
    cli::against(&broker, "device twin pump").failed(1, &["set `devices.twin = true`"]);

    let dir = TestDir::new();
    let bridge = "[bridges.cloud]\naddress = 'mqtt://127.0.0.1:1'\n[[bridges.cloud.out]]\ntopic = '$aws/#'\n";
    write(&dir, "both.toml", &format!("{TWINS}{bridge}"));
    let story = Launch::new().args(&["--config", &dir.path("both.toml")]).refusal();
    assert!(story.contains("bridges.cloud.out") && story.contains("this broker also handles them"), "{story}");
    let broker = start(&dir, &format!("{TWINS}{bridge}except = ['$aws/things/+/shadow/#']"));
    cli::against(&broker, "bridge create second mqtt://127.0.0.1:1 --out $aws/things/pump/#")
        .failed(1, &["also handles them"]);
}
