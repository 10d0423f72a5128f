//! Both sides of a network partition keep serving persistent sessions, and merge afterward.

use primer_harness::{Client, SILENCE};

use crate::cluster::{
    fixture::{DATA, Relay, expect_numbers, json, pair, publish_numbers, resume},
    wills::device,
};

#[test]
#[ignore = "slow"]
fn both_sides_keep_serving_and_report_merge_accurately() {
    let pair = pair(DATA);
    let mut devices = [0, 1].map(|at| device(&pair.nodes[at], &format!("device{at}"), 3600));
    let mut watchers = [0, 1].map(|at| Client::v5(pair.nodes[at].addr(), ""));
    for at in 0..2 {
        devices[at].subscribe("orders", 1);
        watchers[at].subscribe(&format!("state/device{}", 1 - at), 0x21);
    }
    pair.relays.iter().for_each(Relay::cut);
    let numbers = [0..200, 200..500];
    for at in 0..2 {
        assert_eq!(watchers[at].recv().text(), "offline");
        publish_numbers(&pair.nodes[at], "orders", numbers[at].clone());
        expect_numbers(&mut devices[at], numbers[at].clone());
    }
    pair.relays.iter().for_each(Relay::heal);
    for at in 0..2 {
        expect_numbers(&mut devices[at], numbers[1 - at].clone());
        assert_eq!(watchers[at].recv().text(), "online");
    }
    for (at, node) in pair.nodes.iter().enumerate() {
        watchers[at].subscribe("$SYS/broker/cluster/heal/+", 0);
        let mut report: serde_json::Value = serde_json::from_slice(&watchers[at].recv().payload).expect("JSON");
        report["changed_on_both_sides"] = serde_json::json!([]);
        let name = format!("node{at}");
        report["node"] = name.as_str().into();
        assert_eq!(json(node, &["cluster", "heals", "--node", &name])["heals"][0], report);
        assert_eq!(report["other_side"][0], format!("node{}", 1 - at));
        assert_eq!(report["under_replicated"], 2 * numbers[at].len(), "expected one message per session");
        assert!(report["merged"].as_u64() >= Some(numbers[1 - at].len() as u64), "{report}");
        assert!(report["wills_adopted"] == 1 && report["wills_withdrawn"] == 1, "{report}");
        devices[at].expect_no_publish(SILENCE / 4);
    }
}

#[test]
fn client_switching_sides_keeps_state_from_both() {
    let pair = pair(DATA);
    let mut first = resume(&pair.nodes[0], "van");
    pair.relays.iter().for_each(Relay::cut);
    first.manual_ack();
    first.subscribe("left", 1);
    publish_numbers(&pair.nodes[0], "left", 0..20);
    let mut second = resume(&pair.nodes[1], "van");
    assert!(second.session_present());
    second.subscribe("right", 1);
    pair.relays.iter().for_each(Relay::heal);
    assert_eq!(first.expect_closed(), Some(0x8E));
    expect_numbers(&mut second, 0..20);
    for (node, topic) in pair.nodes.iter().zip(["right", "left"]) {
        publish_numbers(node, topic, 20..21);
        expect_numbers(&mut second, 20..21);
    }
}

/// Regression: the second SUBSCRIBE was a no-op on its side and wasn't recorded, so the earlier UNSUBSCRIBE won the
/// merge.
#[test]
fn resubscribe_wins_over_earlier_unsubscribe_on_other_side() {
    let pair = pair(DATA);
    let mut first = resume(&pair.nodes[0], "van");
    first.subscribe("orders", 1);
    pair.relays.iter().for_each(Relay::cut);
    first.unsubscribe("orders");
    let mut second = resume(&pair.nodes[1], "van");
    second.subscribe("orders", 1);
    pair.relays.iter().for_each(Relay::heal);
    assert_eq!(first.expect_closed(), Some(0x8E));
    for node in &pair.nodes {
        publish_numbers(node, "orders", 0..1);
        expect_numbers(&mut second, 0..1);
    }
}
