//! Last-writer-wins state that can be set or deleted on any node. Each entry is a *register*.

use std::collections::BTreeSet;

use primer_harness::wire::{self, Version};
use serde_json::{Value, json};
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::{
    client::{Client, Event},
    persistent,
};
use crate::{
    rng::Rng,
    schedule::Workload,
    world::{SECOND, World, request, responses},
};

/// Operations target two entries of each kind at a time. After this many steps, one of them is never touched again, so
/// the effect of each fault is still visible at the end of the run.
const ENTRY_STEPS: u64 = 4 * SECOND;

/// Shared table in which the HTTP interface keeps its API keys.
pub(crate) const KEYS: &str = "api_keys";

/// Session whose subscriptions change.
pub(crate) const CHURN_CLIENT_ID: &str = "fickle";

/// Operation timeout, in steps.
const TIMEOUT: u64 = 3 * SECOND;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Retained,
    Subscription,
    Key,
    Device,
    Bridge,
}

impl Kind {
    pub(crate) const ALL: [Self; 5] = [Self::Retained, Self::Subscription, Self::Key, Self::Device, Self::Bridge];

    pub(crate) const fn workload(self) -> Workload {
        match self {
            Self::Retained => Workload::Retained,
            Self::Subscription => Workload::Subscriptions,
            Self::Key => Workload::Keys,
            Self::Device => Workload::Devices,
            Self::Bridge => Workload::Bridge,
        }
    }

    /// Returns true if each operation sets a distinct value. Registers of other kinds are only present or absent.
    const fn has_values(self) -> bool {
        matches!(self, Self::Retained | Self::Key)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Register {
    pub(crate) kind: Kind,
    entry: u64,
}

/// Value of a register that is only present or absent.
pub(crate) const PRESENT: usize = 0;

impl Register {
    /// Returns the topic, the filter or the name.
    pub(crate) fn name(self) -> String {
        let prefix = match self.kind {
            Kind::Retained => "valve/",
            Kind::Subscription => "news/",
            Kind::Key => "key",
            Kind::Device => "pump",
            Kind::Bridge => "spare",
        };
        format!("{prefix}{}", self.entry)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Operation {
    pub(crate) register: Register,
    /// New value; `None` for a deletion.
    pub(crate) value: Option<usize>,
    pub(crate) node: usize,
    pub(crate) sent_at: u64,
    /// Step at which the response arrived or the broker closed the connection. `None` if the client timed out, in which
    /// case the operation can take effect at any later time.
    pub(crate) ended_at: Option<u64>,
    pub(crate) is_acknowledged: bool,
}

/// The client for one kind of register. It has at most one operation in progress.
struct Operator {
    kind: Kind,
    rng: Rng,
    client: Client,
    /// Index of the operation in progress.
    pending: Option<usize>,
    /// Result of an operation that runs as a task on the node.
    task: Option<oneshot::Receiver<bool>>,
}

pub(crate) struct Registers {
    operators: Vec<Operator>,
    pub(crate) operations: Vec<Operation>,
}

impl Registers {
    pub(crate) fn new(world: &World) -> Self {
        let operator = |kind| {
            let rng = Rng::new(world.seed, &format!("{kind:?}"));
            Operator { kind, rng, client: Client::default(), pending: None, task: None }
        };
        let operators = Kind::ALL.into_iter().filter(|kind| world.has(kind.workload())).map(operator).collect();
        Self { operators, operations: Vec::new() }
    }

    /// Returns the registers touched by any operation.
    pub(crate) fn used(&self) -> BTreeSet<Register> {
        self.operations.iter().map(|operation| operation.register).collect()
    }

    /// Starts about one operation per second for each kind.
    pub(crate) fn act(&mut self, world: &World) {
        for operator in &mut self.operators {
            if operator.pending.is_none() && operator.rng.one_in(SECOND) {
                operator.begin(world, &mut self.operations);
            }
        }
    }

    pub(crate) fn receive(&mut self, now: u64) {
        for operator in &mut self.operators {
            let Some(operation) = operator.pending.map(|index| &mut self.operations[index]) else { continue };
            if let Some(is_acknowledged) = operator.answer(now) {
                operation.ended_at = Some(now);
                operation.is_acknowledged = is_acknowledged;
            }
            if operation.ended_at.is_some() || now > operation.sent_at + TIMEOUT {
                operator.client.hang_up();
                operator.pending = None;
                operator.task = None;
            }
        }
    }
}

impl Operator {
    fn begin(&mut self, world: &World, operations: &mut Vec<Operation>) {
        let register = Register { kind: self.kind, entry: world.steps / ENTRY_STEPS + self.rng.below(2) };
        let node = self.rng.index(world.machines.len());
        let value = if self.kind.has_values() { operations.len() } else { PRESENT };
        let value = (self.rng.below(5) < 3).then_some(value);
        if world.machines[node].process.is_none() {
            return;
        }
        self.pending = Some(operations.len());
        operations.push(Operation {
            register,
            value,
            node,
            sent_at: world.steps,
            ended_at: None,
            is_acknowledged: false,
        });
        let name = register.name();
        let text = value.map(|value| value.to_string());
        let packet = match (self.kind, text) {
            (Kind::Key, text) => return self.set_key(world, node, name, text),
            (Kind::Retained, text) => {
                wire::publish(Version::V5, &name, text.unwrap_or_default().as_bytes()).qos(1, 1).retain().build()
            }
            (Kind::Subscription, Some(_)) => wire::subscribe(Version::V5, 1, &[(&name, 1)]),
            (Kind::Subscription, None) => wire::unsubscribe(Version::V5, 1, &[&name]),
            (Kind::Device, Some(_)) => request("device", &[json!({"command": "addDevices", "ids": [name]})]),
            (Kind::Device, None) => request("device", &[json!({"command": "removeDevice", "id": name})]),
            (Kind::Bridge, Some(_)) => request("bridge", &[create_bridge(&name)]),
            (Kind::Bridge, None) => request("bridge", &[json!({"command": "deleteBridge", "name": name})]),
        };
        let connect =
            if self.kind == Kind::Subscription { persistent(CHURN_CLIENT_ID) } else { wire::connect(Version::V5, "") };
        self.client.dial(world, node, connect);
        self.client.send(&packet);
    }

    fn set_key(&mut self, world: &World, at: usize, name: String, text: Option<String>) {
        self.task = Some(world.spawn(at, |node| async move {
            if node.cluster().unwrap().has_left() {
                return false; // the program has been told to stop
            }
            let receipt = node.shared_table(KEYS).set(&name, text.as_deref().map(str::as_bytes));
            receipt.unwrap().durable().await.is_ok()
        }));
    }

    /// Returns whether the operation succeeded, or `None` while it is in progress.
    fn answer(&mut self, now: u64) -> Option<bool> {
        if let Some(task) = &mut self.task {
            return match task.try_recv() {
                Ok(is_durable) => Some(is_durable),
                Err(TryRecvError::Closed) => Some(false),
                Err(TryRecvError::Empty) => None,
            };
        }
        loop {
            match self.client.poll(now)? {
                Event::Connected { .. } => {}
                Event::Answer { is_success, .. } => return Some(is_success),
                Event::Message(answer) => return Some(responses(&answer.payload)[0].get("error").is_none()),
                Event::Closed => return Some(false),
            }
        }
    }
}

fn create_bridge(name: &str) -> Value {
    let definition = json!({"address": "mqtt://remote", "client_id": name, "out": [{"topic": "unused"}]});
    json!({"command": "createBridge", "name": name, "definition": definition})
}
