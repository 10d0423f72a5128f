//! Programs that embed only the `primer` crate, clustered with `primer serve`.

use std::time::Duration;

use primer::{ClusterOptions, Definition, LogDefinition, Message, Node, Start};
use primer_harness::{
    Broker, Client, ScratchDir,
    cluster::{Cluster, DATA, SECRET, expect_numbers, json, publish_numbers, resume, subscribe_and_leave},
    eventually,
    port::free_port,
};
use tokio::runtime::Runtime;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A cluster member that runs inside the test process.
struct Program {
    node: Node,
    runtime: Runtime,
    directory: ScratchDir,
    line: String,
}

impl Program {
    /// Joins the cluster using an invitation from `broker`.
    fn join(broker: &Broker) -> Self {
        let line = json(broker, &["cluster", "invite"])["join"].as_str().expect("a line").to_owned();
        Self::start(ScratchDir::new("program"), line)
    }

    fn start(directory: ScratchDir, line: String) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let builder = Node::builder()
            .data_dir(directory.path())
            .cluster_bind(([127, 0, 0, 1], free_port()).into())
            .cluster_options(ClusterOptions { name: "program".to_owned(), ..ClusterOptions::default() })
            .queue("readings", Definition { bind: vec!["sensors/#".to_owned()], ..Definition::default() })
            .join(&line);
        let node = runtime.block_on(builder.start()).expect("failed to start the node");
        Self { node, runtime, directory, line }
    }

    fn restart(self) -> Self {
        self.wait(self.node.shutdown(Duration::ZERO));
        let Self { node, runtime, directory, line } = self;
        drop((node, runtime));
        Self::start(directory, line)
    }

    #[track_caller]
    fn wait<T>(&self, work: impl IntoFuture<Output = T>) -> T {
        self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, work).await }).expect("the operation timed out")
    }

    fn publish_numbers(&self, topic: &str, numbers: std::ops::Range<u32>) {
        for number in numbers {
            self.wait(self.node.publish(Message::new(number.to_string()).topic(topic))).expect("failed to publish");
        }
    }
}

#[test]
#[ignore = "slow"]
fn embedded_node_shares_queues_logs_and_topics_with_broker() {
    let cluster = Cluster::start_with(1, DATA);
    let broker = &cluster.nodes[0];
    let program = Program::join(broker);
    let status = json(broker, &["cluster", "status"]);
    assert_eq!((&status["nodes"][1]["name"], &status["nodes"][1]["is_embedded"]), (&"program".into(), &true.into()));

    let readings = program.node.queue("readings").expect("a queue");
    let log = program.wait(program.node.create_log("history", LogDefinition::default())).expect("a log");
    let mut display = program.node.subscribe("sensors/#", 10).expect("a filter");
    program.wait(display.known_everywhere());
    let mut device = Client::v5(broker.addr(), "boiler");
    assert_eq!(device.publish("sensors/boiler", "81", 1), 0);
    assert_eq!(device.publish("$log/history", "hot", 1), 0);

    let mut consumer = readings.consume(1).expect("a consumer");
    assert_eq!(program.wait(consumer.next()).expect("a reading").text(), Some("81"));
    assert_eq!(program.wait(display.next()).expect("a message").text(), Some("81"));
    let mut reader = program.wait(log.follow(Start::Earliest)).expect("a reader");
    assert_eq!(program.wait(reader.next()).expect("a record").expect("failed to read the record").payload(), b"hot");

    program.wait(program.node.publish(Message::new("82").topic("$delayed/1/sensors/own"))).expect("failed to publish");
    assert_eq!(program.wait(display.next()).expect("a message").topic(), "sensors/own");

    device.subscribe("$queue/commands", 1);
    program.wait(program.node.queue("commands").expect("a queue").push("cool down")).expect("failed to enqueue");
    assert_eq!(device.recv().text(), "cool down");
}

#[test]
#[ignore = "slow"]
fn embedded_publishes_reach_offline_sessions_and_retained_store() {
    let mut cluster = Cluster::start_with(1, DATA);
    subscribe_and_leave(&cluster.nodes[0], "valve", "orders");
    let mut program = Program::join(&cluster.nodes[0]);
    program.publish_numbers("orders", 0..20);
    expect_numbers(&mut resume(&cluster.nodes[0], "valve"), 0..20);
    eventually("the broker has processed all messages", || {
        program.node.infos().iter().all(|queue| queue.messages == 0)
    });

    // After a restart, the embedded node still knows that the cluster has a broker.
    subscribe_and_leave(&cluster.nodes[0], "pump", "later");
    cluster.nodes[0].kill9();
    program = program.restart();
    program.wait(program.node.publish(Message::new("open").topic("door").retain(true))).expect("failed to publish");
    program.publish_numbers("later", 0..20);
    cluster.nodes[0].start_again();
    expect_numbers(&mut resume(&cluster.nodes[0], "pump"), 0..20);
    let mut panel = cluster.client(0, "panel");
    panel.subscribe("door", 1);
    assert_eq!(panel.recv().text(), "open");
}

/// If an embedded node counted as a holder, it would acknowledge copies that it doesn't store.
#[test]
#[ignore = "slow"]
fn sessions_are_replicated_only_to_brokers() {
    let mut cluster = Cluster::start_with(2, DATA);
    let _program = Program::join(&cluster.nodes[0]);
    let clients = ["a", "b", "c", "d", "e", "f", "g", "h"];
    clients.iter().for_each(|id| subscribe_and_leave(&cluster.nodes[0], id, "orders"));
    publish_numbers(&cluster.nodes[0], "orders", 0..20);
    cluster.nodes[0].kill9();
    clients.iter().for_each(|id| expect_numbers(&mut resume(&cluster.nodes[1], id), 0..20));
}

#[test]
fn invalid_join_string_and_port_in_use_have_hints() {
    let runtime = Runtime::new().expect("a runtime");
    let refusal = |builder: primer::Builder| {
        let error = primer::Diagnostic::from(runtime.block_on(builder.start()).expect_err("it fails"));
        format!("{error}\n{}", error.hint.as_deref().unwrap_or_default())
    };
    assert!(refusal(Node::builder().join("short@gate")).contains("SECRET@HOST"));
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let builder = Node::builder().cluster_bind(taken.local_addr().expect("an address"));
    assert!(refusal(builder.join(&format!("{SECRET}@gate"))).contains("cluster_bind"));
}

/// Regression: the member with the lowest identifier acts on behalf of a dead broker. If that was an embedded node,
/// which doesn't track devices, they stayed online forever.
#[test]
#[ignore = "slow"]
fn dead_broker_devices_go_offline_despite_embedded_node() {
    let start = || {
        let cluster = Cluster::start_with(2, &["--data", "data", "--set", "devices.grace_period=1s"]);
        let program = Program::join(&cluster.nodes[0]);
        let program_id = program.node.cluster().expect("a cluster").node().to_string();
        let is_above = |node| json(node, &["cluster", "status"])["nodes"][0]["id"].as_str() > Some(&program_id);
        let survivor = cluster.nodes.iter().position(is_above)?;
        Some((cluster, program, survivor))
    };
    // Identifiers are random, so only two attempts in three produce the required order.
    let (mut cluster, _program, survivor) =
        (0..30).find_map(|_| start()).expect("the embedded node never got a lower ID than a broker");
    let _pump = cluster.client(1 - survivor, "pump");
    eventually("the row has arrived", || {
        json(&cluster.nodes[survivor], &["device", "ls"]).to_string().contains("pump")
    });
    cluster.nodes[1 - survivor].kill9();
    eventually("the device is offline", || {
        json(&cluster.nodes[survivor], &["device", "show", "pump"])["online"] == false
    });
}
