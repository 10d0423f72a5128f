//! Nodes that form a cluster within a single process.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

mod faults;
#[cfg(feature = "cluster")]
mod joining;
mod keyed;
mod queues;

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use parking_lot::Mutex;
use primer::{
    ClusterOptions, Message, Node, NodeId,
    frontend::cluster::{Cluster, ConnectFuture, Peer, PeerStream, Transport},
};
use tokio::{io::duplex, sync::mpsc, time::timeout};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Listening nodes, by address.
type Listeners = Arc<Mutex<BTreeMap<String, mpsc::Sender<PeerStream>>>>;

/// An in-memory transport.
#[derive(Debug)]
struct MemoryTransport {
    node: NodeId,
    address: String,
    listeners: Listeners,
    incoming: tokio::sync::Mutex<mpsc::Receiver<PeerStream>>,
}

impl MemoryTransport {
    fn listen(listeners: &Listeners, node: u64) -> Self {
        let (sender, incoming) = mpsc::channel(8);
        let address = format!("node{node}");
        listeners.lock().insert(address.clone(), sender);
        Self { node: NodeId(node), address, listeners: Arc::clone(listeners), incoming: incoming.into() }
    }
}

impl Transport for MemoryTransport {
    fn node(&self) -> NodeId {
        self.node
    }

    fn dial<'t>(&'t self, address: &'t str) -> ConnectFuture<'t> {
        Box::pin(async move {
            let listener = self.listeners.lock().get(address).cloned();
            let listener = listener.ok_or(io::ErrorKind::ConnectionRefused)?;
            let (here, there) = duplex(1 << 16);
            let stream = |stream, node, address: &str, reached_at: Option<&str>| PeerStream {
                stream: Box::new(stream),
                node,
                address: address.to_owned(),
                reached_at: reached_at.map(str::to_owned),
            };
            let node = NodeId(address.trim_start_matches("node").parse().unwrap());
            let incoming = stream(there, self.node, &self.address, Some(address));
            listener.send(incoming).await.map_err(|_| io::ErrorKind::ConnectionRefused)?;
            Ok(stream(here, node, address, None))
        })
    }

    fn accept(&self) -> ConnectFuture<'_> {
        Box::pin(async {
            match self.incoming.lock().await.recv().await {
                Some(peer) => Ok(peer),
                None => std::future::pending().await,
            }
        })
    }
}

/// Joins the cluster, using the first two nodes as seeds.
fn join(node: &Node, listeners: &Listeners, id: u64) -> Cluster {
    let options = ClusterOptions {
        name: format!("box {id}"),
        seeds: vec!["node1".to_owned(), "node2".to_owned()],
        ..ClusterOptions::default()
    };
    node.backend().join(options, Arc::new(MemoryTransport::listen(listeners, id)))
}

/// Waits until a condition holds.
async fn until(what: &str, condition: impl Fn() -> bool) {
    timeout(TIMEOUT, async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await
    .expect(what);
}

async fn start(listeners: &Listeners, nodes: std::ops::RangeInclusive<u64>) -> Vec<(Node, Cluster)> {
    let mut all = Vec::new();
    for id in nodes {
        let node = Node::builder().start().await.unwrap();
        let cluster = join(&node, listeners, id);
        all.push((node, cluster));
    }
    all
}

/// Waits until a node can reach all the others.
async fn whole(cluster: &Cluster, nodes: usize) {
    let is_formed = || {
        let peers = cluster.peers();
        peers.len() == nodes && peers.iter().all(Peer::is_steady)
    };
    until("the cluster is whole", is_formed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn publish_reaches_subscribers_on_all_nodes() {
    let nodes = start(&Listeners::default(), 1..=3).await;
    for (_, cluster) in &nodes {
        whole(cluster, 3).await;
        cluster.ready().await;
    }
    let names: Vec<String> = nodes[2].1.peers().into_iter().map(|peer| peer.member.name).collect();
    assert_eq!(names, ["box 3", "box 1", "box 2"]);
    let mut subscriptions = Vec::new();
    for (node, _) in &nodes {
        let subscription = node.subscribe("house/+/temperature", 100).unwrap();
        subscription.known_everywhere().await;
        subscriptions.push(subscription);
    }
    for (number, (node, _)) in nodes.iter().enumerate() {
        node.publish(Message::new(format!("{number}")).topic("house/kitchen/temperature")).await.unwrap();
        for subscription in &mut subscriptions {
            let arrived = timeout(TIMEOUT, subscription.next()).await.unwrap().unwrap();
            assert_eq!(arrived.text(), Some(&*number.to_string()));
        }
    }
    drop(subscriptions);
    for (node, _) in nodes {
        node.shutdown(Duration::ZERO).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_node_is_detected_and_replacement_joins() {
    let listeners = Listeners::default();
    let mut nodes = start(&listeners, 1..=2).await;
    whole(&nodes[0].1, 2).await;
    nodes.pop().unwrap().0.shutdown(Duration::ZERO).await;
    let is_lost = || nodes[0].1.peers().iter().any(|peer| !peer.is_steady());
    until("the node is lost", is_lost).await;
    nodes.extend(start(&listeners, 2..=2).await);
    whole(&nodes[0].1, 2).await;
    for (node, _) in nodes {
        node.shutdown(Duration::ZERO).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn table_watcher_sees_remote_changes() {
    let nodes = start(&Listeners::default(), 1..=2).await;
    let [here, there] = [0, 1].map(|at| nodes[at].0.shared_table("settings"));
    let mut watcher = here.watch("limit/");
    there.set("other", Some(b"1")).unwrap();
    for value in [Some(&b"80"[..]), Some(b"90"), None] {
        there.set("limit/boiler", value).unwrap();
        let change = timeout(TIMEOUT, watcher.next()).await.unwrap();
        assert_eq!((&*change.key, change.value.as_deref()), ("limit/boiler", value));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn late_joiner_receives_every_broadcast() {
    let listeners = Listeners::default();
    let ignore = |_: NodeId, _: &str, _: Option<&[u8]>| ();
    let nodes = start(&listeners, 1..=2).await;
    for ((node, _), count) in nodes.iter().zip([3, 4]) {
        node.broadcast("visitors", ignore).send("today", Some(&[count])).unwrap();
    }
    let late = start(&listeners, 3..=3).await;
    let counts = Arc::new(Mutex::new(BTreeMap::new()));
    let merged = Arc::clone(&counts);
    let _broadcast = late[0].0.broadcast("visitors", move |from: NodeId, key: &str, count: Option<&[u8]>| {
        merged.lock().insert((from.0, key.to_owned()), count.unwrap()[0]);
    });
    let expected = BTreeMap::from([((1, "today".to_owned()), 3), ((2, "today".to_owned()), 4)]);
    until("both counts are merged", || *counts.lock() == expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_can_be_listed_forgotten_and_readmitted() {
    let nodes = start(&Listeners::default(), 1..=2).await;
    whole(&nodes[0].1, 2).await;
    let [first, second] = [0, 1].map(|at| nodes[at].0.members().unwrap());
    until("the names have arrived", || first.list().iter().all(|member| !member.name.is_empty())).await;
    let listed: Vec<_> = first.list().into_iter().map(|member| (member.name, member.is_up)).collect();
    assert_eq!(listed, [("box 1".to_owned(), true), ("box 2".to_owned(), true)]);

    let id = second.own_id();
    assert!(!first.readmit(id));
    first.forget(id);
    timeout(TIMEOUT, second.removed()).await.unwrap();
    assert!(first.list().iter().all(|member| member.id != id));
    assert!(first.readmit(id));
}
