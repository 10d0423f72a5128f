//! Tests subscription quotas, and the alarms that identify a user who slows down others, on a site created by
//! `primer init`.

use std::{ops::Range, time::Duration};

use primer_harness::{Broker, Client, cli::against, eventually};

use super::{
    init::{add_user, site_with},
    login::{login, write},
    test_dir::TestDir,
};

const QUOTA_EXCEEDED: u8 = 0x97;

fn site(dir: &TestDir, tables: &str) -> Broker {
    let broker = site_with(dir, tables);
    for (user, permissions) in [("eve", "sensor"), ("door", "sensor"), ("fleet", "device")] {
        add_user(&broker, &[user, "--permissions", permissions]).text();
    }
    broker
}

fn connect(broker: &Broker, client_id: &str, user: &str) -> Client {
    Client::open(broker.addr(), &login(client_id, user, "secret").clean(false).session_expiry(3600))
}

/// Subscribes to numbered filters and returns how many were accepted. The rest must be rejected with 0x97.
fn subscribe(client: &mut Client, numbers: Range<usize>, filter: impl Fn(usize) -> String) -> usize {
    let filters: Vec<String> = numbers.map(filter).collect();
    let codes = client.subscribe_with(&filters.iter().map(|filter| (&**filter, 1)).collect::<Vec<_>>(), &[]);
    assert!(codes.iter().all(|code| [1, QUOTA_EXCEEDED].contains(code)), "{codes:?}");
    codes.into_iter().filter(|code| *code == 1).count()
}

fn share_group(number: usize) -> String {
    format!("$share/g{number}/#")
}

/// Returns the text of the alarm with this name, or an empty string.
fn alarm(broker: &Broker, name: &str) -> String {
    let output = against(broker, "status --json");
    let status = output.json_with(output.code.expect("an exit status"));
    let alarms = status["alarms"].as_array().expect("a list of alarms");
    let found = alarms.iter().find(|alarm| alarm["name"] == name);
    found.and_then(|alarm| alarm["text"].as_str()).unwrap_or_default().to_owned()
}

/// Regression: one sensor left 50,000 share groups on `#`, which slowed down every message without any alarm.
#[test]
#[ignore = "slow"]
fn share_groups_are_limited_per_user_across_restarts() {
    let dir = TestDir::new();
    let mut broker = site(&dir, "");
    let mut first = connect(&broker, "first", "eve");
    assert_eq!(subscribe(&mut first, 0..1_100, share_group), 1_000);
    assert_eq!(subscribe(&mut first, 0..20, share_group), 20, "resubscribing must not use quota");
    first.disconnect();
    broker.restart();

    let mut second = connect(&broker, "second", "eve");
    assert_eq!(subscribe(&mut second, 0..100, share_group), 10, "only the guaranteed subscriptions must remain");
    assert_eq!(
        subscribe(&mut connect(&broker, "third", "eve"), 5_000..5_010, share_group),
        0,
        "new groups must be rejected"
    );
    assert!(alarm(&broker, "subscribe_refused").contains("user \"eve\""));
    let mut door = connect(&broker, "door", "door");
    eventually("the alarm names the user and the session", || {
        door.publish("devices/door/state", "open", 1);
        let text = alarm(&broker, "subscription_load");
        text.contains("user \"eve\"") && text.contains("\"first\"")
    });
    assert_eq!(subscribe(&mut door, 0..100, share_group), 100, "other users must be unaffected");

    // Both unsubscribing and ending a session release the quota.
    second.unsubscribe(&share_group(0));
    Client::open(broker.addr(), &login("first", "eve", "secret")).disconnect();
    assert_eq!(subscribe(&mut second, 2_000..3_100, share_group), 991);
}

#[test]
#[ignore = "slow"]
fn overlapping_and_long_filters_are_limited_per_user() {
    let dir = TestDir::new();
    let broker = site(&dir, "");
    let overlapping = |bits: usize| {
        let levels: Vec<_> = (0..11).map(|level| if bits >> level & 1 == 0 { "a" } else { "+" }).collect();
        format!("+/+/+/+/{}", levels.join("/"))
    };
    assert_eq!(subscribe(&mut connect(&broker, "wide", "eve"), 0..1_100, overlapping), 1_000);
    let long = |number| format!("devices/eve/{number}/{}", "x".repeat(10_000));
    assert_eq!(subscribe(&mut connect(&broker, "first", "eve"), 0..40, long), 40);
    assert_eq!(subscribe(&mut connect(&broker, "second", "eve"), 0..40, long), 24);
}

#[test]
#[ignore = "slow"]
fn devices_sharing_login_subscribe_beyond_filter_quota() {
    let dir = TestDir::new();
    let broker = site(&dir, "[sessions]\nmax_complex_filters = 20\n");
    for device in 0..3 {
        let mut client = connect(&broker, &format!("device-{device}"), "fleet");
        assert_eq!(subscribe(&mut client, 0..1, |_| format!("own/{device}/+/+/+/+")), 1);
        assert_eq!(subscribe(&mut client, 0..19, share_group), 19, "shared groups must count only once");
        assert_eq!(subscribe(&mut client, 0..50, |number| format!("commands/{device}/{number}/+/#")), 50);
        assert_eq!(subscribe(&mut client, 19..20, share_group), 0);
    }
    assert_eq!(
        subscribe(&mut connect(&broker, "new", "fleet"), 19..20, share_group),
        0,
        "a new session must not add a group"
    );
}

/// No quota applies to these sessions, because each looks like one device in a fleet.
#[test]
#[ignore = "slow"]
fn offline_sessions_with_wildcards_raise_alarm() {
    let dir = TestDir::new();
    let broker = site(&dir, "");
    let filters = ["#", "+/#", "+/+/#", "+/+/+", "+/+/+/#", "devices/#", "devices/+/#", "devices/+/+", "+/door/#"];
    for session in 0..56 {
        let mut client = connect(&broker, &format!("left-{session}"), "fleet");
        assert_eq!(subscribe(&mut client, 0..filters.len(), |index| filters[index].to_owned()), filters.len());
        client.disconnect();
    }
    let mut door = connect(&broker, "door", "door");
    eventually("the alarm names the user", || {
        door.publish("devices/door/state", "open", 1);
        let text = alarm(&broker, "subscription_load");
        text.contains("user \"fleet\"") && text.contains("56 sessions")
    });
}

/// Regression: large JSON messages from one sensor delayed another sensor's message by 16 s without any alarm.
#[test]
#[ignore = "slow"]
fn rule_delay_alarm_names_sender() {
    let dir = TestDir::new();
    let broker = site(&dir, "");
    // Each call for the flood runs until it times out, so the backlog does not depend on the machine's speed.
    let script = r#"rule("watch", "devices/+/state", #{ timeout: "400ms" }, |msg| {
        while msg.json.busy {}
        publish("alarms", msg.topic);
    });"#;
    write(&dir, "watch.rhai", script);
    against(&broker, &format!("rule apply {}", dir.path("watch.rhai"))).text();
    let [mut eve, mut door, mut office] =
        [("camera", "eve"), ("door", "door"), ("office", "fleet")].map(|(id, user)| connect(&broker, id, user));
    office.subscribe("alarms", 1);
    // The door's message must be queued before the rule starts on the flood, or it may not wait long enough.
    against(&broker, "queue pause rules/watch").text();
    for _ in 0..4 {
        eve.publish("devices/eve/state", r#"{"busy":true}"#, 0);
    }
    eve.ping();
    door.publish("devices/door/state", r#"{"busy":false}"#, 1);
    against(&broker, "queue resume rules/watch").text();
    // The time limit is measured in CPU time, which takes much longer to accumulate on a busy machine.
    assert_eq!(office.recv_publish(Duration::from_secs(60)).expect("an output").text(), "devices/door/state");
    let text = alarm(&broker, "rule_delayed");
    assert!(text.contains("client \"camera\" of user \"eve\"") && text.contains("rule \"watch\""), "{text}");
}
