//! Tests Kafka as a bridge remote. librdkafka's mock cluster stands in for the server, and `kcat` reads the records
//! back.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{BufRead, BufReader, Write},
    process::{Child, ChildStdout, Stdio},
};

use primer_harness::{
    Client, ScratchDir,
    certificates::Authority,
    cli::against,
    peers,
    wire::{self, Version, prop},
};

use crate::bridge::fixture::{Edge, number_of, publish_numbers};

struct Kafka {
    process: Child,
    lines: BufReader<ChildStdout>,
    /// Comma-separated broker addresses.
    brokers: String,
}

#[derive(Debug)]
struct Record {
    partition: String,
    key: String,
    /// Comma-separated `NAME=VALUE` headers.
    headers: String,
    value: String,
}

impl Kafka {
    fn start(arguments: &[&str]) -> Self {
        let mut python = peers::python_with("ctypes");
        python.args(["-c", include_str!("kafka.py")]).args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = python.spawn().expect("Python starts");
        let lines = BufReader::new(process.stdout.take().expect("a pipe"));
        let mut kafka = Self { process, lines, brokers: String::new() };
        kafka.brokers = kafka.line();
        kafka
    }

    fn line(&mut self) -> String {
        (&mut self.lines).lines().next().expect("a line").expect("text")
    }

    fn send_command(&mut self, line: &str) {
        writeln!(self.process.stdin.as_ref().expect("a pipe"), "{line}")
            .expect("failed to send the command to the cluster");
        assert_eq!(self.line(), "done");
    }

    fn kcat(&self, options: &str, input: &str) -> String {
        let mut kcat = peers::command("kcat");
        kcat.args(["-q", "-b", &self.brokers]).args(options.split(' ')).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = kcat.spawn().expect("kcat starts");
        child.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("kcat reads");
        String::from_utf8(child.wait_with_output().expect("kcat ends").stdout).expect("text")
    }

    /// Returns all of a topic's records, in order within each partition.
    fn records(&self, topic: &str) -> Vec<Record> {
        let text = self.kcat(&format!("-C -e -o beginning -t {topic} -f %p|%k|%h|%s\\n"), "");
        let record = |line: &str| {
            let mut parts = line.split('|').map(str::to_owned);
            let mut next = || parts.next().expect("four parts");
            Record { partition: next(), key: next(), headers: next(), value: next() }
        };
        text.lines().map(record).collect()
    }

    fn edge(&self, keys: &str) -> Edge {
        let first = self.brokers.split(',').next().expect("a broker");
        Edge::start(ScratchDir::new("edge"), &format!("address = \"kafka://{first}/readings\"\n{keys}"))
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        self.process.kill().and_then(|()| self.process.wait()).expect("failed to stop the cluster");
    }
}

impl Record {
    fn id(&self) -> &str {
        self.headers.split(',').find_map(|header| header.strip_prefix("primer-id=")).expect("an identifier")
    }
}

#[test]
#[ignore = "needs kcat and Python"]
fn topic_key_partition_and_headers_follow_kafka_conventions() {
    let kafka = Kafka::start(&[]);
    let edge = kafka.edge(r#"out = [{ topic = "a/+/t", key = "{1}" }, { topic = "alarms/+", to = "site/alarms/+" }]"#);
    let mut sensor = Client::v5(edge.addr(), "sensor");
    let keys: Vec<String> = (1..40).map(|len| "kéy0123456789".chars().cycle().take(len).collect()).collect();
    for key in &keys {
        sensor.publish(&format!("a/{key}/t"), "1", 1);
    }
    sensor.publish_packet(
        wire::publish(Version::V5, "alarms/hall", b"fire").props(&[prop::user_property("unit", "C")]),
        1,
    );
    edge.await_status("backlog", 0);

    let lines: String = keys.iter().flat_map(|key| [key, ":1\n"]).collect();
    kafka.kcat("-P -t reference -K: -X partitioner=murmur2", &lines);
    let partitions = |topic| {
        kafka.records(topic).into_iter().map(|record| (record.key, record.partition)).collect::<BTreeMap<_, _>>()
    };
    assert_eq!(partitions("readings").len(), keys.len());
    assert_eq!(partitions("readings"), partitions("reference"));

    let alarm = kafka.records("site.alarms.hall").pop().expect("a record");
    assert_eq!((&*alarm.key, &*alarm.value), ("alarms/hall", "fire"));
    assert_eq!(alarm.headers, format!("primer-id={},primer-topic=alarms/hall,unit=C", alarm.id()));
}

#[test]
#[ignore = "needs kcat and Python"]
fn per_key_order_survives_leader_changes_and_crashes() {
    let mut kafka = Kafka::start(&[]);
    let mut edge = kafka.edge("out = [{ topic = \"a/#\" }]\nbatch = 20\nack_timeout = \"4s\"");
    let faults = ["leaders 2", "down 2", "leaders 3", "up 2", "leaders 1", "leaders 2"];
    for (round, fault) in (0..).zip(faults) {
        for key in 0..4 {
            publish_numbers(edge.addr(), &format!("a/{key}"), round * 200..(round + 1) * 200, 1);
        }
        kafka.send_command(fault);
        if round % 2 == 0 {
            edge.broker.restart();
        }
    }
    edge.await_status("backlog", 0);
    let mut seen = BTreeSet::new();
    let mut numbers = BTreeMap::<String, Vec<u32>>::new();
    for record in kafka.records("readings").iter().filter(|record| seen.insert(record.id().to_owned())) {
        numbers.entry(record.key.clone()).or_default().push(number_of(record.value.as_bytes()));
    }
    assert_eq!(numbers.len(), 4);
    assert!(numbers.values().all(|numbers| numbers.iter().copied().eq(0..1_200)), "{numbers:?}");
}

#[test]
#[ignore = "needs kcat and Python"]
fn bridge_authenticates_over_tls_with_each_sasl_mechanism() {
    let files = ScratchDir::new("kafka");
    let mut authority = Authority::new("kafka");
    let issued = authority.server(&["localhost"]);
    files.write("front.pem", &issued.certificate_pem);
    files.write("front.key", &issued.key_pem);
    files.write("ca.pem", &authority.certificate_pem);
    let mut kafka = Kafka::start(&[&files.arg("front.pem"), &files.arg("front.key")]);
    let common = format!("address = \"kafkas://{}/readings\"\ncafile = {:?}", kafka.line(), files.arg("ca.pem"));
    for (number, sasl) in (0..).zip(["plain", "scram-sha-256", "scram-sha-512"]) {
        let keys = |password: &str| {
            let login = format!("username = \"primer\"\npassword = \"{password}\"\nsasl = \"{sasl}\"");
            format!("{common}\n{login}\nack_timeout = \"4s\"\nout = [{{ topic = \"a/#\" }}]")
        };
        let mut edge = Edge::start(ScratchDir::new("edge"), &keys("wrong"));
        publish_numbers(edge.addr(), "a/1", number..number + 1, 1);
        edge.await_error("SaslAuthenticationFailed");
        edge.configure(&keys("secret"));
        edge.broker.restart();
        edge.await_status("backlog", 0);
        against(&edge.broker, "bridge test up").printed(0, &["connected to Kafka"]);
    }
    let numbers: Vec<u32> = kafka.records("readings").iter().map(|record| number_of(record.value.as_bytes())).collect();
    assert_eq!(numbers, [0, 1, 2]);
}

/// Regression: the bridge waited for each unknown topic, so six of them delayed all later messages by 20 s.
#[test]
#[ignore = "needs kcat and Python"]
fn unknown_topics_do_not_delay_other_messages() {
    let kafka = Kafka::start(&[]);
    // Waiting for a topic would use a fraction of this timeout, which is far longer than the test waits.
    let edge = kafka.edge("ack_timeout = \"10m\"\nout = [{ topic = \"a/+\", to = \"alarms/+\" }]");
    for number in 0..6 {
        publish_numbers(edge.addr(), &format!("a/unknown{number}"), 0..1, 1);
    }
    publish_numbers(edge.addr(), "a/hall", 0..10, 1);
    edge.await_status("backlog", 0);
    assert_eq!(edge.status()["lanes"][0]["dead_letters"], 6);
    assert_eq!(kafka.records("alarms.hall").len(), 10);
}

#[test]
#[ignore = "needs kcat and Python"]
fn messages_wait_while_their_only_topic_is_missing() {
    let kafka = Kafka::start(&[]);
    let edge = kafka.edge("out = [{ topic = \"b\", to = \"alarms.unknown\" }]");
    publish_numbers(edge.addr(), "b", 0..5, 1);
    edge.await_problem("Kafka topic \"alarms.unknown\" does not exist");
    assert_eq!((&edge.status()["backlog"], &edge.status()["lanes"][0]["dead_letters"]), (&5.into(), &0.into()));
}
