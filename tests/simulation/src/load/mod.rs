//! A run's clients and what they sent and observed, for the `checks` module to examine.

pub(crate) mod client;
pub(crate) mod commands;
pub(crate) mod devices;
pub(crate) mod expiry;
pub(crate) mod meters;
pub(crate) mod numbers;
pub(crate) mod registers;
pub(crate) mod subscribers;
pub(crate) mod watchers;
mod wills;

use primer_harness::wire::{self, Version};
use serde_json::json;

pub(crate) use self::subscribers::persistent;
use self::{
    client::Client,
    commands::Commands,
    devices::Devices,
    expiry::Visitors,
    meters::Meters,
    numbers::{Numbers, Publishers},
    registers::Registers,
    subscribers::Subscribers,
    watchers::Watcher,
    wills::Wills,
};
use crate::{
    schedule::Workload,
    world::{
        SECOND, World,
        software::{LOG, NUMBERED, RULE_OUTPUT},
    },
};

/// Steps before a fault during which the publishers are busy, so that the fault hits messages in flight.
pub(crate) const BUSY: u64 = 10;

/// Large retained messages to be merged after a partition: 200 KB in total.
const BULK_MESSAGES: u16 = 50;
const BULK_BYTES: usize = 4000;

pub(crate) struct Load {
    pub(crate) numbers: Numbers,
    publishers: Publishers,
    pub(crate) subscribers: Subscribers,
    pub(crate) wills: Wills,
    pub(crate) registers: Registers,
    pub(crate) commands: Option<Commands>,
    pub(crate) devices: Option<Devices>,
    pub(crate) visitors: Option<Visitors>,
    pub(crate) meters: Option<Meters>,
    /// Payloads received, across all surveys, by the session whose messages expire.
    pub(crate) late_messages: Vec<String>,
    /// One watcher for each node.
    pub(crate) watchers: Vec<Watcher>,
    bulk: Client,
}

impl Load {
    /// Creates the subscriptions and the rule, and lets all nodes store them.
    pub(crate) fn begin(world: &mut World) -> Self {
        if world.has(Workload::Rule) {
            let script = format!(r#"rule("forward", "{NUMBERED}", |msg| {{ enqueue("{RULE_OUTPUT}", msg); ok }});"#);
            let response =
                world.command(0, "rules", &json!({"command": "applyScript", "name": "load", "text": script}));
            assert!(response.get("error").is_none(), "{response}");
        }
        if world.has(Workload::Log) {
            let has_log = |world: &World, at| world.with(at, |node| node.log_infos().iter().any(|log| log.name == LOG));
            world.until("all nodes know the log", |world| world.all().all(|at| has_log(world, at)).then_some(()));
        }
        let load = Self {
            numbers: Numbers::default(),
            publishers: Publishers::new(world),
            subscribers: Subscribers::begin(world),
            wills: Wills::default(),
            registers: Registers::new(world),
            commands: world.has(Workload::Commands).then(|| Commands::begin(world)),
            devices: world.has(Workload::Devices).then(|| Devices::new(world.seed)),
            visitors: world.has(Workload::Expiry).then(|| Visitors::begin(world)),
            meters: world.has(Workload::StatefulRules).then(|| Meters::begin(world)),
            late_messages: Vec::new(),
            watchers: Vec::new(),
            bulk: Client::default(),
        };
        world.run(SECOND / 2);
        for at in world.all() {
            let mut synced = world.spawn(at, |node| async move { node.sync().await.is_ok() });
            assert!(world.until("a sync", |_| synced.try_recv().ok()));
        }
        load
    }

    /// Lets the clients act, then advances one step.
    pub(crate) fn step(&mut self, world: &mut World, is_busy: bool) {
        self.publishers.act(world, &mut self.numbers, is_busy);
        self.subscribers.act(world);
        self.registers.act(world);
        if let Some(commands) = &mut self.commands {
            commands.act(world);
        }
        if let Some(devices) = &mut self.devices {
            devices.act(world);
        }
        if let Some(visitors) = &mut self.visitors {
            visitors.act(world);
        }
        if let Some(meters) = &mut self.meters {
            meters.act(world);
        }
        self.listen(world);
    }

    /// Advances time ahead of a scripted fault.
    pub(crate) fn run(&mut self, world: &mut World, steps: u64) {
        for left in (0..steps).rev() {
            self.step(world, left < BUSY);
        }
    }

    /// Advances time without new operations, while all subscribers connect and receive their messages.
    pub(crate) fn rest(&mut self, world: &mut World, steps: u64) {
        if let Some(visitors) = &mut self.visitors {
            visitors.leave();
        }
        for step in 0..steps {
            if step.is_multiple_of(SECOND / 4) {
                self.subscribers.reconnect_all(world);
                if let Some(commands) = &mut self.commands {
                    commands.reconnect_all(world);
                }
            }
            self.listen(world);
        }
    }

    /// Publishes large retained messages to a node.
    pub(crate) fn publish_bulk(&mut self, world: &World, at: usize) {
        self.bulk.dial(world, at, wire::connect(Version::V5, ""));
        let payload = format!("{:<BULK_BYTES$}", world.steps);
        for pid in 1..=BULK_MESSAGES {
            let message = wire::publish(Version::V5, &format!("bulk/{pid}"), payload.as_bytes());
            self.bulk.send(&message.qos(1, pid).retain().build());
        }
    }

    /// Runs until every node is safe to stop, as an operator would wait before planned maintenance.
    pub(crate) fn await_ready(&mut self, world: &mut World) {
        world.until("all nodes are ready", |world| {
            self.run(world, 5);
            (world.is_fully_connected() && world.all().all(|at| world.stop_blockers(at).is_empty())).then_some(())
        });
    }

    fn listen(&mut self, world: &mut World) {
        world.step();
        let now = world.steps;
        self.publishers.receive(now, &mut self.numbers);
        self.subscribers.receive(now);
        self.registers.receive(now);
        if let Some(commands) = &mut self.commands {
            commands.receive(now);
        }
        if let Some(devices) = &mut self.devices {
            devices.receive(world);
        }
        if let Some(meters) = &mut self.meters {
            meters.receive(world);
        }
        self.watchers.resize_with(world.machines.len(), Watcher::default);
        for (at, watcher) in self.watchers.iter_mut().enumerate() {
            watcher.receive(world, at);
        }
    }
}
