//! Commands that a pair made by `primer init` receives over a bridge during a partition.

use std::time::Duration;

use primer_harness::{
    Broker, Client, eventually,
    port::free_port,
    program,
    ran::against,
    wire::{self, Publish, Version, prop},
};

use super::{
    init::{add_user, site_with},
    login::start,
    place::Place,
};
use crate::cluster::fixture::Relay;

/// Starts a pair whose nodes reach each other only through the relays.
fn start_pair(places: &[Place; 2]) -> ([Broker; 2], [Relay; 2]) {
    let ports = [free_port(), free_port()];
    let relays = ports.map(Relay::to);
    let [bind, advertise] =
        [ports, [relays[0].port, relays[1].port]].map(|ports| ports.map(|port| format!("127.0.0.1:{port}")));
    let cluster = |at: usize| format!("[cluster]\nbind = {:?}\nadvertise = [{:?}]\n", bind[at], advertise[at]);
    let first = site_with(&places[0], &cluster(0));
    let invitation = against(&first, "cluster invite --json").json();
    let mut init = program::command();
    init.args(["init", &places[1].path("."), "--join", invitation["join"].as_str().expect("an invitation")]);
    init.env("PRIMER_CLUSTER__BIND", &bind[1]).env("PRIMER_CLUSTER__ADVERTISE", &advertise[1]);
    assert!(init.output().expect("the program runs").status.success());
    let config = places[1].read("primer.toml");
    let second = start(&places[1], &format!("{}{}", config.split_once("[listeners").expect("listeners").0, cluster(1)));
    add_user(&first, &["valve", "--permissions", "device"]).text();
    eventually("both nodes have the user", || against(&second, "user ls").stdout.contains("valve"));
    ([first, second], relays)
}

fn bridge_state(node: &Broker) -> String {
    let shown = against(node, "bridge show down --json");
    let status: serde_json::Value = serde_json::from_str(&shown.stdout).unwrap_or_default();
    status["state"].as_str().unwrap_or_default().to_owned()
}

/// Subscribes a valve with a clean MQTT 5.0 session and one with a persistent MQTT 3.1.1 session.
fn connect_valves(node: &Broker) -> [Client; 2] {
    [(Version::V5, true), (Version::V311, false)].map(|(version, is_clean)| {
        let id = format!("valve-{}-{is_clean}", node.port());
        let connect = wire::connect(version, &id).clean(is_clean).user("valve").password(b"secret");
        let mut valve = Client::open(node.addr(), &connect);
        assert_eq!(valve.subscribe("cmd/valve", 1), 1);
        valve
    })
}

/// Receives commands until the valve has seen both `old` and `new`, and ends on `new`.
fn receive_until_settled(valve: &mut Client, mut received: Vec<Publish>) -> Vec<Publish> {
    let texts = |received: &[Publish]| received.iter().map(Publish::text).collect::<Vec<_>>();
    while !(texts(&received).contains(&"old".to_owned()) && texts(&received).ends_with(&["new".to_owned()])) {
        let next = valve.recv_publish(Duration::from_secs(30));
        received.push(next.unwrap_or_else(|| panic!("the valve ends on {:?}", texts(&received))));
    }
    received
}

fn property<'m>(message: &'m Publish, name: &str) -> Option<&'m str> {
    prop::user_properties(&message.props).into_iter().find(|(other, _)| *other == name).map(|(_, value)| value)
}

/// Regression: after the merge, a valve received the other side's older command, and ended on it.
#[test]
#[ignore = "slow"]
fn valves_end_on_newest_command_after_partition() {
    let places = [Place::new(), Place::new()];
    let (nodes, relays) = start_pair(&places);
    let remote = Broker::start();
    let mut cloud = Client::v5(remote.addr(), "cloud");
    // The long pause lets the test decide which side has the session.
    against(&nodes[0], &format!("bridge create down mqtt://{} --in cmd/# --retry=[1,600]", remote.addr())).text();
    eventually("the bridge is connected", || nodes.iter().all(|node| bridge_state(node) == "connected"));
    let mut valves = nodes.each_ref().map(connect_valves);

    relays.iter().for_each(Relay::cut);
    let states = || nodes.each_ref().map(bridge_state);
    eventually("one side has taken over the session", || {
        states().contains(&"connected".to_owned()) && states().contains(&"disconnected".to_owned())
    });
    let new_side = usize::from(states()[0] == "connected");
    cloud.publish("cmd/valve", "old", 1);
    let old = valves[1 - new_side].each_mut().map(Client::recv);
    against(&nodes[new_side], "bridge retry down").text();
    eventually("the other side has the session", || states()[new_side] == "connected");
    cloud.publish("cmd/valve", "new", 1);
    let new = valves[new_side].each_mut().map(|valve| {
        let first = valve.recv();
        // The remote resends a command whose acknowledgement it has missed.
        if first.text() == "old" { valve.recv() } else { first }
    });
    relays.iter().for_each(Relay::heal);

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
