//! One meter per node, and the outputs of the stateful rules that process their readings.

use std::collections::BTreeMap;

use primer_harness::wire::{self, Version};
use serde_json::json;

use super::client::{Client, Event};
use crate::world::{SECOND, World};

/// Steps between a meter's readings.
const PERIOD: u64 = SECOND / 4;

/// Steps without a reading after which the `silence` rule reports a meter.
pub(crate) const SILENCE: u64 = 4 * SECOND;

/// Each output includes `now()`, which distinguishes a repeated call from a repeated delivery.
const SCRIPT: &str = r#"
rule("windows", "meters/+", #{ every: "2s" }, |msg| {
    if !msg.tick { state.collect("all", 1, "2s"); state.incr("readings"); }
    for window in state.closed() { publish("summary/window", `${window.time} ${window.count} ${now()}`); }
    if msg.tick { publish("summary/counter", `${state.get("readings", 0)}`); }
    ok
});
silence("silence", "meters/+", "4s", |msg| { publish("summary/silent", `${msg.level(1)} ${msg.text} ${now()}`); ok });
"#;

/// Packet identifier of the SUBSCRIBE. A reading uses its step divided by [`PERIOD`].
const SUBSCRIBE_PID: u16 = u16::MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Output {
    Window { start_unix_ms: u64, count: u64, closed_unix_ms: u64 },
    Silent { meter: usize, last_reading_at: u64, reported_unix_ms: u64 },
}

#[derive(Default)]
pub(crate) struct Meter {
    client: Client,
    /// Steps at which readings were sent, each with the step of its acknowledgment.
    pub(crate) readings: BTreeMap<u64, Option<u64>>,
}

#[derive(Default)]
pub(crate) struct Meters {
    /// Meters by node. A meter never moves to another node.
    pub(crate) by_node: Vec<Meter>,
    /// Outputs that any meter has received, with the step of the first delivery.
    pub(crate) outputs: BTreeMap<Output, u64>,
    /// Latest value of the rule's counter.
    pub(crate) counter: u64,
}

impl Meters {
    /// Applies the rules.
    pub(crate) fn begin(world: &mut World) -> Self {
        let response = world.command(0, "rules", &json!({"command": "applyScript", "name": "meters", "text": SCRIPT}));
        assert!(response.get("error").is_none(), "{response}");
        Self::default()
    }

    pub(crate) fn act(&mut self, world: &World) {
        if !world.steps.is_multiple_of(PERIOD) {
            return;
        }
        for (at, meter) in self.by_node.iter_mut().enumerate().filter(|(_, meter)| !meter.client.is_idle()) {
            let reading = wire::publish(Version::V5, &format!("meters/{at}"), world.steps.to_string().as_bytes());
            meter.client.send(&reading.qos(1, (world.steps / PERIOD) as u16).build());
            meter.readings.insert(world.steps, None);
        }
    }

    pub(crate) fn receive(&mut self, world: &World) {
        let now = world.steps;
        self.by_node.resize_with(world.machines.len(), Meter::default);
        for (at, Meter { client, readings }) in self.by_node.iter_mut().enumerate() {
            if client.is_idle() && now.is_multiple_of(PERIOD) && client.dial(world, at, wire::connect(Version::V5, ""))
            {
                client.send(&wire::subscribe(Version::V5, SUBSCRIBE_PID, &[("summary/+", 1)]));
            }
            while let Some(event) = client.poll(now) {
                let message = match event {
                    Event::Answer { pid, is_success: true } if pid != SUBSCRIBE_PID => {
                        readings.insert(u64::from(pid) * PERIOD, Some(now));
                        continue;
                    }
                    Event::Message(message) => message,
                    _ => continue,
                };
                let numbers: Vec<u64> = message.text().split(' ').map(|word| word.parse().unwrap()).collect();
                let output = match (&*message.topic, &numbers[..]) {
                    ("summary/window", &[start_unix_ms, count, closed_unix_ms]) => {
                        Output::Window { start_unix_ms, count, closed_unix_ms }
                    }
                    ("summary/silent", &[meter, last_reading_at, reported_unix_ms]) => {
                        Output::Silent { meter: meter as usize, last_reading_at, reported_unix_ms }
                    }
                    _ => {
                        self.counter = numbers[0];
                        continue;
                    }
                };
                self.outputs.entry(output).or_insert(now);
            }
        }
    }

    /// Returns the number of acknowledged readings.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.by_node.iter().flat_map(|meter| meter.readings.values().flatten()).count() as u64
    }
}
