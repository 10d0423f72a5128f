//! Collects each node's state after the faults, as seen by its clients and operators.

use std::collections::{BTreeMap, BTreeSet};

use primer::{Node, Start};
use primer_harness::wire::{self, Connect, Packet, Publish, Version};
use serde_json::{Value, json};

use crate::{
    load::{
        Load,
        client::FAILURE,
        expiry::{FRESH, LATECOMER, PERISHABLE, VISITORS},
        numbers::{Number, parse_message_number},
        persistent,
        registers::{CHURN_CLIENT_ID, KEYS, Kind, PRESENT, Register},
    },
    schedule::Workload,
    world::{
        Connection, SECOND, World, request, responses,
        software::{LOG, NUMBERED, QUEUES, RULE_OUTPUT},
    },
};

/// Steps within which a healthy node must respond.
const TIMEOUT: u64 = 5 * SECOND;

/// Steps without a packet after which a subscriber is assumed to have received everything pending.
const QUIET: u64 = SECOND / 5;

/// Reason code for a publish with no matching subscribers.
const NO_SUBSCRIBERS: u8 = 0x10;

#[derive(Debug, Default)]
pub(crate) struct NodeState {
    pub(crate) zone: usize,
    /// Queues that this node holds.
    pub(crate) held: BTreeSet<&'static str>,
    /// Number of records in the node's replica of the log; `None` if the node is not a replica.
    pub(crate) replica_records: Option<u64>,
    /// Payloads by topic.
    pub(crate) retained: BTreeMap<String, String>,
    /// Values of the registers that exist.
    pub(crate) registers: BTreeMap<Register, usize>,
    /// Number of pending messages, by queue.
    pub(crate) queued: BTreeMap<&'static str, usize>,
    /// The log's records with their offsets, and the error that ended the read, if any.
    pub(crate) records: Vec<(u64, Number)>,
    pub(crate) log_error: Option<String>,
    /// True if a publish to this node matches a short-lived session's subscription.
    pub(crate) has_visitors: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// Step of the first query.
    pub(crate) step: u64,
    /// States of the running nodes.
    pub(crate) nodes: BTreeMap<usize, NodeState>,
}

impl Survey {
    /// Queries all nodes. Returns an error message if one does not respond.
    pub(crate) fn take(world: &mut World, load: &mut Load) -> Result<Self, String> {
        if !world.is_fully_connected() {
            return Err("the nodes do not all hear each other".to_owned());
        }
        let registers = &load.registers.used();
        let mut survey = Self { step: world.steps, ..Self::default() };
        for at in world.running() {
            let state =
                NodeState::of(world, at, registers).map_err(|what| format!("node{at} does not answer {what}"))?;
            survey.nodes.insert(at, state);
        }
        if let Some(visitors) = &mut load.visitors {
            visitors.await_expiry(world);
            let at = world.running()[0];
            let late = late_messages(world, at).map_err(|what| format!("node{at} does not answer {what}"))?;
            load.late_messages.extend(late);
        }
        Ok(survey)
    }
}

/// Result of a query. The error completes the sentence "the node does not answer".
type QueryResult<T> = Result<T, &'static str>;

impl NodeState {
    fn of(world: &mut World, at: usize, registers: &BTreeSet<Register>) -> QueryResult<Self> {
        if !world.process(at).is_store_healthy() {
            return Err("with a store that takes messages");
        }
        let mut state = Self { zone: at % world.zones, ..Self::default() };
        let mut reader = connect(world, at, wire::connect(Version::V5, ""))?;
        let filters = [NUMBERED, "valve/+", "status/+", "$device/+/presence"].map(|filter| (filter, 0));
        reader.send(&wire::subscribe(Version::V5, 1, &filters));
        next(world, &mut reader, "a SUBSCRIBE")?;
        let retained = messages(world, &mut reader).into_iter().filter(|message| message.retain);
        state.retained = retained.map(|message| (message.topic.clone(), message.text())).collect();
        drop(reader);
        for kind in Kind::ALL {
            let matching: Vec<Register> = registers.iter().copied().filter(|register| register.kind == kind).collect();
            if !matching.is_empty() {
                state.read_registers(world, at, kind, matching)?;
            }
        }
        for name in QUEUES.into_iter().chain([RULE_OUTPUT]) {
            let waiting = world.with(at, |node| node.find_queue(name).map_or(0, |queue| queue.info().messages));
            state.queued.insert(name, waiting);
            let is_holder = world.with(at, |node| node.find_queue(name).is_some_and(|queue| queue.info().is_holder));
            state.held.extend(is_holder.then_some(name));
        }
        if world.has(Workload::Log) {
            let mut read = world.spawn(at, read_log);
            let read = world.within(TIMEOUT, |_| read.try_recv().ok());
            (state.records, state.log_error) = read.unwrap_or_else(|| (Vec::new(), Some("no answer".to_owned())));
            state.replica_records = world.with(at, replica_record_count);
        }
        if world.has(Workload::Expiry) {
            state.has_visitors = publish(world, at, &[VISITORS.to_owned()], "anybody?")? != [NO_SUBSCRIBERS];
        }
        Ok(state)
    }

    fn read_registers(
        &mut self,
        world: &mut World,
        at: usize,
        kind: Kind,
        registers: Vec<Register>,
    ) -> QueryResult<()> {
        let names: Vec<String> = registers.iter().map(|register| register.name()).collect();
        let parsed = |text: &str| text.parse().unwrap();
        let present = |is_present: bool| is_present.then_some(PRESENT);
        let values: Vec<Option<usize>> = match kind {
            Kind::Retained => names.iter().map(|name| self.retained.get(name).map(|text| parsed(text))).collect(),
            Kind::Key => {
                let get = |name: &String| world.with(at, |node| node.shared_table(KEYS).get(name));
                names.iter().map(|name| get(name).map(|bytes| parsed(&String::from_utf8_lossy(&bytes)))).collect()
            }
            Kind::Subscription => {
                let topics = subscriptions(world, at, &names)?;
                names.iter().map(|name| present(topics.contains(name))).collect()
            }
            Kind::Device => {
                let get = |name| json!({"command": "getDevice", "id": name, "node": format!("node{at}")});
                let commands: Vec<_> = names.iter().map(get).collect();
                succeed(world, at, "device", &commands)?.into_iter().map(present).collect()
            }
            Kind::Bridge => {
                let commands: Vec<_> = names.iter().map(|name| json!({"command": "getBridge", "name": name})).collect();
                succeed(world, at, "bridge", &commands)?.into_iter().map(present).collect()
            }
        };
        self.registers
            .extend(registers.into_iter().zip(values).filter_map(|(register, value)| Some((register, value?))));
        Ok(())
    }
}

/// Returns the number of records on a node, or `None` if it is not a replica.
fn replica_record_count(node: &Node) -> Option<u64> {
    let log = node.log_infos().into_iter().find(|log| log.name == LOG)?;
    // A node only knows how many records it is missing itself.
    let missing = log.replicas.iter().find_map(|replica| replica.missing)?;
    Some(log.messages - missing)
}

/// Returns the log's offsets and message numbers, and the error that ended the read, if any.
pub(crate) async fn read_log(node: Node) -> (Vec<(u64, Number)>, Option<String>) {
    let mut records = Vec::new();
    let read = async {
        let mut reader = node.log(LOG)?.provisional().read(Start::Earliest).await?;
        while let Some(record) = reader.next().await {
            // The checkers will notice if a required record is missing.
            if matches!(record, Err(primer::log::LogError::Skipped { .. })) {
                continue;
            }
            let record = record?;
            records.push((record.offset, parse_message_number(record.payload())));
        }
        Ok::<_, primer::log::LogError>(())
    };
    let error = read.await.err().map(|error| error.to_string());
    (records, error)
}

/// Returns the subset of `topics` that reach the session whose subscriptions change.
fn subscriptions(world: &mut World, at: usize, topics: &[String]) -> QueryResult<Vec<String>> {
    let mut fickle = connect(world, at, persistent(CHURN_CLIENT_ID))?;
    let probe = format!("probe at step {}", world.steps);
    publish(world, at, topics, &probe)?;
    let probes = messages(world, &mut fickle).into_iter().filter(|message| message.text() == probe);
    Ok(probes.map(|message| message.topic).collect())
}

fn late_messages(world: &mut World, at: usize) -> QueryResult<Vec<String>> {
    publish(world, at, &[PERISHABLE.to_owned()], FRESH)?;
    let mut latecomer = connect(world, at, persistent(LATECOMER))?;
    Ok(messages(world, &mut latecomer).iter().map(Publish::text).collect())
}

/// Runs the commands and returns whether each one succeeded.
fn succeed(world: &mut World, at: usize, subject: &str, commands: &[Value]) -> QueryResult<Vec<bool>> {
    let mut operator = connect(world, at, wire::connect(Version::V5, ""))?;
    operator.send(&request(subject, commands));
    let Packet::Publish(answer) = next(world, &mut operator, "a command")? else { return Err("a command") };
    Ok(responses(&answer.payload).iter().map(|response| response.get("error").is_none()).collect())
}

/// Publishes at QoS 1 and returns the reason codes.
fn publish(world: &mut World, at: usize, topics: &[String], payload: &str) -> QueryResult<Vec<u8>> {
    let mut publisher = connect(world, at, wire::connect(Version::V5, ""))?;
    for (topic, pid) in topics.iter().zip(1..) {
        publisher.send(&wire::publish(Version::V5, topic, payload.as_bytes()).qos(1, pid).build());
    }
    let mut answer =
        || next(world, &mut publisher, "a PUBLISH")?.reason().filter(|code| *code < FAILURE).ok_or("a PUBLISH");
    topics.iter().map(|_| answer()).collect()
}

fn connect(world: &mut World, at: usize, connect: Connect) -> QueryResult<Connection> {
    let mut connection = world.dial(at, connect).ok_or("a CONNECT")?;
    let is_accepted = next(world, &mut connection, "a CONNECT")?.reason() == Some(0);
    if is_accepted { Ok(connection) } else { Err("a CONNECT") }
}

fn next(world: &mut World, connection: &mut Connection, question: &'static str) -> QueryResult<Packet> {
    world.within(TIMEOUT, |_| connection.next()).ok_or(question)
}

/// Receives and acknowledges messages until no more arrive.
fn messages(world: &mut World, connection: &mut Connection) -> Vec<Publish> {
    let mut messages = Vec::new();
    while let Some(Packet::Publish(message)) = world.within(QUIET, |_| connection.next()) {
        if let Some(pid) = message.pid {
            connection.send(&wire::puback(pid));
        }
        messages.push(message);
    }
    messages
}
