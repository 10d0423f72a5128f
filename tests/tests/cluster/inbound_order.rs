//! Tests commands that a pair created by `primer init` receives over a bridge during a partition.

use std::time::Duration;

use primer_harness::{
    Broker, Client,
    cli::against,
    eventually,
    wire::{self, Publish, Version, prop},
};

use super::site::Site;

fn bridge_state(node: &Broker) -> String {
    let shown = against(node, "bridge show down --json");
    let status: serde_json::Value = serde_json::from_str(&shown.stdout).unwrap_or_default();
    status["state"].as_str().unwrap_or_default().to_owned()
}

/// Subscribes two valves: one with a clean MQTT 5.0 session, and one with a persistent MQTT 3.1.1 session.
fn connect_valves(node: &Broker) -> [Client; 2] {
    [(Version::V5, true), (Version::V311, false)].map(|(version, is_clean)| {
        let id = format!("valve-{}-{is_clean}", node.port());
        let connect = wire::connect(version, &id).clean(is_clean).user("app").password(b"secret");
        let mut valve = Client::open(node.addr(), &connect);
        assert_eq!(valve.subscribe("cmd/valve", 1), 1);
        valve
    })
}

/// Receives commands until the valve has seen both `old` and `new`, with `new` last.
fn receive_until_settled(valve: &mut Client, mut received: Vec<Publish>) -> Vec<Publish> {
    let payloads = |received: &[Publish]| received.iter().map(Publish::text).collect::<Vec<_>>();
    while !(payloads(&received).contains(&"old".to_owned()) && payloads(&received).ends_with(&["new".to_owned()])) {
        let next = valve.recv_publish(Duration::from_secs(30));
        received.push(next.unwrap_or_else(|| panic!("the valve never settled; received {:?}", payloads(&received))));
    }
    received
}

fn property<'m>(message: &'m Publish, name: &str) -> Option<&'m str> {
    prop::user_properties(&message.props).into_iter().find(|(other, _)| *other == name).map(|(_, value)| value)
}

/// Regression: after the merge, the last command that a valve received was the other side's older one.
#[test]
#[ignore = "slow"]
fn valves_end_on_newest_command_after_partition() {
    let site = Site::start();
    let nodes = &site.nodes;
    let remote = Broker::start();
    let mut cloud = Client::v5(remote.addr(), "cloud");
    // The long retry delay lets the test decide which side has the session.
    against(&nodes[0], &format!("bridge create down mqtt://{} --in cmd/# --retry=[1,600]", remote.addr())).text();
    eventually("the bridge is connected", || nodes.iter().all(|node| bridge_state(node) == "connected"));
    let mut valves = nodes.each_ref().map(connect_valves);

    site.split();
    let states = || nodes.each_ref().map(bridge_state);
    eventually("one side has taken over the session", || {
        states().contains(&"connected".to_owned()) && states().contains(&"disconnected".to_owned())
    });
    let new_side = usize::from(states()[0] == "connected");
    cloud.publish("cmd/valve", "old", 1);
    let old = valves[1 - new_side].each_mut().map(Client::recv);
    against(&nodes[new_side], "bridge retry down").text();
    eventually("the other side owns the session", || states()[new_side] == "connected");
    cloud.publish("cmd/valve", "new", 1);
    let new = valves[new_side].each_mut().map(|valve| {
        let first = valve.recv();
        // The remote resends a command whose acknowledgment it missed.
        if first.text() == "old" { valve.recv() } else { first }
    });
    site.heal();

    for (valve, first) in valves[1 - new_side].iter_mut().zip(old) {
        receive_until_settled(valve, vec![first]);
    }
    let [clean, persistent] = &mut valves[new_side];
    let [first_of_clean, first_of_persistent] = new;
    receive_until_settled(persistent, vec![first_of_persistent]);
    let received = receive_until_settled(clean, vec![first_of_clean]);
    let [new, old, resent] = &received[..] else { panic!("{received:?}") };
    assert!(property(old, "primer-order") < property(new, "primer-order"), "{received:?}");
    assert_eq!([new, old].map(|message| property(message, "primer-stale")), [None, Some("true")]);
    assert_eq!(property(resent, "primer-resent"), Some("true"));
    let _line = nodes[new_side].wait_for_line("resent the newest");
    eventually("the report names the topic", || against(&nodes[0], "cluster heals").stdout.contains("cmd/valve"));
}

/// A forged stamp would make consumers skip all real commands.
#[test]
#[ignore = "slow"]
fn clients_cannot_forge_order_properties() {
    let site = Site::start();
    let mut valve = site.subscriber(0, "cmd/valve");
    let names = ["primer-order", "unit", "primer-stale", "primer-resent"];
    let forged = names.map(|name| prop::user_property(name, "99999999999999-000000000001-down"));
    site.client(0).send(&wire::publish(Version::V5, "cmd/valve", b"open").props(&forged).build());
    let received = valve.recv();
    let kept: Vec<&str> = prop::user_properties(&received.props).into_iter().map(|(name, _)| name).collect();
    assert_eq!(kept, ["unit"]);
}
