//! Node, link and disk faults under load, each with the checks that apply while it lasts.

use std::{
    path::Path,
    sync::atomic::Ordering::Relaxed,
    thread,
    time::{Duration, Instant},
};

use primer_harness::{Broker, Client, TIMEOUT, wire};

use super::{
    clients::{Run, WILLS, lock},
    probes::heals,
};
use crate::cluster::fixture::{Sites, eventually, json, status_of};

/// Delay after which a client may be too late to prevent its will, which is due 3 s after its node was last heard from.
const SAFE_RECONNECT_DELAY: Duration = Duration::from_secs(2);

/// Connects a client with a numbered will. The session is persistent for every second fault.
fn with_will(node: &Broker, id: &str, fault: usize, number: u64) -> Client {
    let will = wire::Will::new("n/will", format!("{WILLS} {number}").as_bytes()).qos(2);
    let mut client = Client::v5_with(node.addr(), &format!("{id} {fault}"), |connect| {
        connect.clean(false).session_expiry(fault as u32 % 2 * 3600).will(will)
    });
    client.ping();
    client
}

impl Run {
    /// Connects a share group member that never comes back. Its will counts as an acknowledged message.
    ///
    /// Regression: a node that woke up reclaimed such a client, and published its will a second time.
    fn doomed(&self, node: &Broker, fault: usize, group: &str) -> Client {
        let mut client = with_will(node, "doomed", fault, fault as u64);
        client.subscribe(group, 1);
        lock(&self.sent).insert((WILLS, fault as u64), node.addr());
        lock(&self.acknowledged).insert((WILLS, fault as u64));
        client
    }

    /// Cuts a node's power, freezes it, kills it, wipes its disk, or stops it. Then brings the node back.
    pub(super) fn fail(&self, nodes: &mut [Broker], at: usize, fault: usize) {
        let other = (at + 1) % nodes.len();
        let kind = fault % 5;
        let group = format!("$share/fault{fault}/n/+");
        // The returning client's will would be a ghost (5). A graceful stop publishes all wills.
        let unwanted = 1_000_000 + fault as u64;
        let quick = (kind < 4).then(|| with_will(&nodes[at], "quick", fault, unwanted));
        let doomed = self.doomed(&nodes[at], fault, &group);
        let mut alive = lock(&self.alive);
        let failed_at = Instant::now();
        match kind {
            0 | 1 => nodes[at].pause(),
            2 | 3 => nodes[at].kill9(),
            _ => nodes[at].terminate(),
        }
        alive.retain(|node| *node != nodes[at].addr());
        let living = alive.clone();
        drop((alive, doomed));
        let returned = quick.map(|_| with_will(&nodes[other], "quick", fault, unwanted));
        if failed_at.elapsed() > SAFE_RECONNECT_DELAY {
            println!("fault {fault}: the machine was too slow to bring a client back in time");
            lock(&self.sent).insert((WILLS, unwanted), nodes[at].addr());
        }
        self.await_messages();
        if kind < 2 {
            self.await_failover(failed_at);
        }
        eventually("the node is seen as disconnected", || status_of(&nodes[other], at)["state"] != "connected");
        self.witness(&nodes[other], &group, &living); // the dead member gets none of these (9)
        match kind {
            1 => thread::sleep(Duration::from_secs(4).saturating_sub(failed_at.elapsed())),
            3 => std::fs::remove_dir_all(nodes[at].dir().join("data")).expect("failed to remove the data directory"),
            4 => assert!(nodes[at].wait(TIMEOUT).is_some()),
            _ => {}
        }
        if kind == 1 {
            nodes[at].resume();
        } else {
            nodes[at].restart();
        }
        super::await_copies(nodes);
        returned.into_iter().for_each(Client::disconnect);
    }

    /// Cuts or slows a node's links, or breaks or fills its disk. Clients on the other nodes stay connected and keep
    /// publishing and receiving (14).
    pub(super) fn inject_fault(&self, sites: &Sites, at: usize, fault: usize) {
        let node = &sites.nodes[at];
        let other = &sites.nodes[(at + 1) % sites.nodes.len()];
        let healthy: Vec<_> = sites.nodes.iter().map(Broker::addr).filter(|address| *address != node.addr()).collect();
        let mut since = Instant::now();
        let reports = [node, other].map(|node| heals(node).len());
        let kind = fault % 5;
        match kind {
            0 => sites.split(&(0..sites.nodes.len()).map(|index| u8::from(index == at)).collect::<Vec<_>>()),
            1 => {
                sites.relays_of(at).for_each(|(relay, is_behind)| relay.cut_one_way(!is_behind));
                eventually("the node is unreachable", || status_of(other, at)["state"] != "connected");
            }
            2 => sites.relays_of(at).for_each(|(relay, _)| relay.slow_down(100)),
            3 => {
                node.fail_writes(true);
                eventually("the disk has failed", || status_of(other, at)["is_full"] == true);
                self.await_failover(since); // also for the subscribers at that node
                since = Instant::now(); // publishes that were under way may have been refused
            }
            _ => {
                // When the disk is full, log records are evicted in favor of other messages.
                if !self.may_trim_log.swap(true, Relaxed) {
                    self.with_throttled_load(|| self.check_log(&sites.nodes));
                }
                json(node, &["queue", "create", "ballast", "--local"]);
                let mut camera = Client::v5(node.addr(), "");
                let refusal =
                    (0..1_000).map(|_| camera.publish("$queue/ballast", vec![0; 200_000], 1)).find(|code| *code > 0);
                assert_eq!(refusal, Some(0x97));
                eventually("the disk is full", || status_of(other, at)["is_full"] == true);
            }
        }
        self.await_messages();
        self.witness(other, "n/+", &healthy);
        if kind == 0 {
            self.witness(node, "n/+", &[node.addr()]); // both sides go on (11)
        }
        self.check_no_disruptions(&healthy, since);
        if kind == 4 {
            json(node, &["queue", "rm", "ballast"]);
        }
        node.fail_writes(false);
        eventually("the disk has free space", || status_of(other, at)["is_full"] == false);
        sites.relays_of(at).for_each(|(relay, _)| relay.slow_down(0));
        sites.heal();
        if kind == 0 {
            self.with_throttled_load(|| check_reports(&sites.nodes, at, reports));
        }
        // A node with a bad disk may have redirected its clients, and the next fault needs publishers on every node.
        self.return_publishers(node, other);
    }

    /// Sends the publishers back to their first nodes, and checks that messages published on `node` reach `other`.
    pub(super) fn return_publishers(&self, node: &Broker, other: &Broker) {
        self.is_returning.store(true, Relaxed);
        self.witness(other, "n/+", &[node.addr()]);
        self.is_returning.store(false, Relaxed);
    }

    /// Stops a node as an operator would, and starts another build, or the one under test if `program` is `None` (15).
    pub(super) fn replace_program(&self, node: &mut Broker, program: Option<&Path>) {
        lock(&self.alive).retain(|other| *other != node.addr());
        let stopped_at = Instant::now();
        node.terminate();
        assert!(node.wait(TIMEOUT).is_some_and(|status| status.success()));
        self.await_messages();
        self.await_failover(stopped_at);
        node.set_program(program);
        node.start_again();
    }

    /// Cuts the power to all nodes. Starts `first`, which must serve on its own, and then the others (2).
    pub(super) fn start_cold(&self, nodes: &mut [Broker], first: usize) {
        // A client that is served without the other holders can receive duplicates.
        if !self.may_repeat.swap(true, Relaxed) {
            self.check_exactly_once();
        }
        lock(&self.alive).clear();
        nodes.iter_mut().for_each(Broker::pause);
        nodes.iter_mut().for_each(Broker::kill9);
        let started_at = Instant::now();
        nodes[first].start_again();
        lock(&self.alive).push(nodes[first].addr());
        self.witness(&nodes[first], "n/+", &[nodes[first].addr()]);
        self.await_failover(started_at);
        (1..nodes.len()).rev().for_each(|step| nodes[(first + step) % nodes.len()].start_again());
    }
}

/// Checks both sides' reports after node `at` was cut off (11). `before` holds the number of earlier reports on that
/// node and the next one.
fn check_reports(nodes: &[Broker], at: usize, before: [usize; 2]) {
    let names = |is_cut_off: bool| -> Vec<String> {
        (0..nodes.len()).filter(|index| (*index == at) == is_cut_off).map(|index| format!("node{index}")).collect()
    };
    for (step, before) in before.into_iter().enumerate() {
        let node = &nodes[(at + step) % nodes.len()];
        eventually("the node reports the merge", || heals(node).len() > before);
        let report = heals(node).remove(before);
        let side = |key: &str| {
            let mut side: Vec<String> = serde_json::from_value(report[key].clone()).expect("names");
            side.sort();
            side
        };
        assert_eq!([side("this_side"), side("other_side")], [names(step == 0), names(step != 0)], "{report}");
        // Each side acknowledged at least 20 messages during the partition, and a lone node had no copies of them.
        assert!(report["is_complete"] == true && report["merged"].as_u64() >= Some(20), "{report}");
        assert!(names(step == 0).len() > 1 || report["under_replicated"].as_u64() >= Some(20), "{report}");
    }
}
