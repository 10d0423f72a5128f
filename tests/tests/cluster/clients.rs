//! Tests clients that connect to several nodes.

use primer_harness::{Client, SILENCE};

use crate::cluster::fixture::{Cluster, eventually};

const TAKEN_OVER: u8 = 0x8E;

/// When two clients use the same ID, the later one wins, whichever nodes they connect to.
#[test]
fn later_client_with_same_id_takes_over() {
    let cluster = Cluster::start(3);
    let mut bystander = cluster.client(0, "bystander");
    let mut last: Option<Client> = None;
    for node in [0, 1, 2, 1, 0, 0, 2] {
        let mut next = cluster.client(node, "sensor");
        if let Some(mut last) = last.take() {
            assert_eq!(last.expect_closed(), Some(TAKEN_OVER));
        }
        next.ping();
        last = Some(next);
    }
    let line = cluster.nodes[0].wait_for_line(r#"client="sensor"}: client connected to another node"#);
    let fields = ["{peer=127.0.0.1:", r#" node="node"#, r#" new_peer="127.0.0.1:"#];
    assert!(fields.iter().all(|field| line.contains(field)), "{line}");
    let mut last = last.expect("the last client");
    last.expect_no_publish(SILENCE / 4);
    last.ping();
    bystander.ping();
}

/// Each node's events and statistics reach subscribers on all nodes.
#[test]
fn sys_topics_reach_subscribers_on_all_nodes() {
    let cluster = Cluster::start_with(2, &["--set", "sys.interval=1"]);
    let mut watcher = cluster.client(0, "watcher");
    watcher.subscribe("$SYS/brokers/node1/clients/+/connected", 0);
    let _sensor = cluster.client(1, "sensor");
    assert_eq!(watcher.recv().topic, "$SYS/brokers/node1/clients/sensor/connected");
    watcher.unsubscribe("$SYS/brokers/node1/clients/+/connected");
    watcher.subscribe("$SYS/brokers", 0);
    eventually("both nodes are listed", || watcher.recv().text() == "node0,node1");
    watcher.unsubscribe("$SYS/brokers");
    watcher.subscribe("$SYS/brokers/node1/version", 0);
    assert!(watcher.recv().retain);
}
