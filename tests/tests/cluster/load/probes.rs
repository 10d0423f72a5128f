//! Checks that run alongside the load, during or after a fault. The numbers refer to the "Under load" table in
//! `docs/internals/cluster-tests.md`.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::atomic::Ordering::Relaxed,
    thread,
    time::{Duration, Instant},
};

use primer_harness::{Broker, Client};

use super::clients::{Number, Run, WILLS, lock, parse_message_number};
use crate::cluster::{
    fixture::{eventually, json, resume},
    logs::records,
};

impl Run {
    /// Checks that a new subscriber receives every message that the `from` nodes acknowledge after its SUBACK (7, 8).
    #[track_caller]
    pub(super) fn witness(&self, node: &Broker, filter: &str, from: &[SocketAddr]) {
        let mut subscriber = Client::v5(node.addr(), "");
        // Skip retained messages, which a share group never receives.
        assert_eq!(subscriber.subscribe(filter, 0x21), 1);
        let before = lock(&self.sent).clone();
        let mut got = BTreeSet::new();
        let mut receive = |due: &BTreeSet<Number>| {
            let messages = std::iter::from_fn(|| subscriber.recv_publish(Duration::from_millis(2))).take(500);
            got.extend(messages.filter_map(|message| parse_message_number(&message.text())));
            due.is_subset(&got)
        };
        let mut due: BTreeSet<Number> = BTreeSet::new();
        eventually("publishes are acknowledged", || {
            receive(&due);
            due = lock(&self.acknowledged).clone();
            let sent = lock(&self.sent);
            due.retain(|number| !before.contains_key(number) && from.contains(&sent[number]));
            due.len() >= 20
        });
        eventually(&format!("a new subscriber of {filter} gets {due:?}"), || receive(&due));
    }

    /// Checks new subscribers on each node, with both new and busy topics (7, 8).
    pub(super) fn probe_routes(&self, nodes: &[Broker], round: usize) {
        let all: Vec<_> = nodes.iter().map(Broker::addr).collect();
        let probe = |at: usize| {
            let mut subscriber = Client::v5(all[at], "");
            for (from, node) in all.iter().enumerate() {
                let mut publisher = Client::v5(*node, "");
                let topic = format!("new/{round}/{at}/{from}");
                subscriber.subscribe(&topic, 1);
                publisher.publish(&topic, "at once", (round % 2) as u8);
                assert_eq!(subscriber.recv().topic, topic);
            }
        };
        thread::scope(|scope| {
            for (at, node) in nodes.iter().enumerate() {
                let probe = &probe;
                let all = &all;
                scope.spawn(move || probe(at));
                scope.spawn(move || self.witness(node, ["n/+", "n/#"][round % 2], all));
            }
        });
    }

    /// Waits until every subscriber, including those behind the queues, the rule and the bridge, has received a message
    /// published from now on (1, 10).
    pub(super) fn await_failover(&self, failed_at: Instant) {
        let before = lock(&self.sent).clone();
        let ids: Vec<_> = lock(&self.tallies).keys().copied().collect();
        for id in ids {
            let has_new = || lock(&self.tallies)[id].got.iter().any(|number| !before.contains_key(number));
            self.with_throttled_load(|| eventually(&format!("{id} gets new messages"), has_new));
        }
        self.record_wait(2, failed_at);
    }

    /// Connects two devices with the same client ID to each node in turn. The later one wins, and none of the load's
    /// clients loses its connection or a publish (3).
    pub(super) fn probe_duplicate_client_ids(&self, nodes: &[Broker]) {
        let since = Instant::now();
        let connects: [fn(&Broker) -> Client; 2] =
            [|node| Client::v5(node.addr(), "twin"), |node| resume(node, "twin")];
        for connect in connects {
            let mut last = connect(&nodes[0]);
            for node in nodes.iter().cycle().skip(1).take(3) {
                assert_eq!(std::mem::replace(&mut last, connect(node)).expect_closed(), Some(0x8E));
            }
            self.await_messages();
            last.ping();
            last.disconnect();
        }
        self.check_no_disruptions(&nodes.iter().map(Broker::addr).collect::<Vec<_>>(), since);
    }

    /// Makes all subscribers switch nodes in the middle of their exchanges. Requires a run with no earlier faults (4).
    pub(super) fn probe_hops(&self) {
        self.hop_after.store(25, Relaxed);
        for _ in 0..4 {
            let enough = self.connections.load(Relaxed) + 10;
            eventually("the subscribers switch nodes", || self.connections.load(Relaxed) >= enough);
        }
        self.hop_after.store(0, Relaxed);
        let due = lock(&self.acknowledged).clone();
        for id in ["a", "b", "exact"] {
            eventually(&format!("{id} has all messages"), || due.is_subset(&lock(&self.tallies)[id].got));
            assert_eq!(lock(&self.tallies)[id].late, BTreeSet::new(), "{id} received messages out of order");
        }
    }

    #[track_caller]
    pub(super) fn check_exactly_once(&self) {
        let duplicates = lock(&self.tallies)["exact"].duplicates.clone();
        assert_eq!(duplicates, [], "duplicates at QoS 2, by publisher ({WILLS} for wills) and number");
    }

    /// Checks that every node reads the same log, containing every message acknowledged so far, and each publish only
    /// once (13).
    pub(super) fn check_log(&self, nodes: &[Broker]) {
        let acknowledged = lock(&self.acknowledged).clone();
        let (mut log, mut all): (Vec<_>, Vec<Number>) = Default::default();
        eventually("the log has all acknowledged messages", || {
            log = records(&nodes[0]);
            all = log.iter().map(|(_, text)| parse_message_number(text).expect("a number")).collect();
            acknowledged.is_subset(&all.iter().copied().collect())
        });
        assert!(
            all.iter().all(|number| lock(&self.sent).contains_key(number)),
            "the log contains records that were never sent"
        );
        all.retain(|number| number.0 != WILLS); // wills are appended at least once
        assert_eq!(all.len(), all.iter().collect::<BTreeSet<_>>().len(), "duplicate records in the log");
        eventually("all nodes read the same log", || nodes.iter().all(|node| records(node).starts_with(&log)));
        println!("log: {} records", all.len());
    }
}

/// Waits until exactly one node runs the bridge, and all nodes know it (10).
pub(super) fn await_one_bridge(nodes: &[Broker]) {
    eventually("one node runs the bridge", || {
        let all: Vec<serde_json::Value> =
            (0..nodes.len()).map(|at| crate::cluster::bridges::status_at(nodes, at)).collect();
        all.iter().all(|status| status["is_connected"] == true)
            && all.iter().filter(|status| status["state"] == "connected").count() == 1
    });
}

/// Returns a node's reports of healed partitions.
pub(super) fn heals(node: &Broker) -> Vec<serde_json::Value> {
    let status = json(node, &["cluster", "status"]);
    let own = status["nodes"].as_array().into_iter().flatten().find(|peer| peer["state"] == "here");
    let name = own.and_then(|own| own["name"].as_str()).expect("the node must list itself");
    json(node, &["cluster", "heals", "--node", name])["heals"].as_array().cloned().unwrap_or_default()
}
