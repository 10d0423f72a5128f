//! Devices that publish a retained `online` message and set `offline` as their will.

use primer_harness::wire::{self, Version, Will};

use super::client::{Client, Event};
use crate::{
    rng::Rng,
    world::{SECOND, World},
};

const DEVICES: usize = 4;

pub(crate) const ONLINE: &str = "online";

pub(crate) struct Device {
    pub(crate) id: String,
    pub(crate) client: Client,
    /// True if `online` has been acknowledged on the current connection.
    pub(crate) is_announced: bool,
    /// Step at which to retry a rejected `online`.
    repeat_at: Option<u64>,
}

impl Device {
    pub(crate) fn status_topic(&self) -> String {
        format!("status/{}", self.id)
    }

    fn connect(&mut self, world: &World, node: usize) {
        self.client.send(&wire::disconnect());
        let will = Will::new(&self.status_topic(), b"offline").qos(1).retain();
        self.client.dial(world, node, wire::connect(Version::V5, &self.id).will(will));
        self.is_announced = false;
        self.repeat_at = None;
    }

    fn announce(&mut self) {
        let online = wire::publish(Version::V5, &self.status_topic(), ONLINE.as_bytes());
        self.client.send(&online.qos(1, 1).retain().build());
    }
}

pub(crate) struct Devices {
    rng: Rng,
    pub(crate) all: Vec<Device>,
}

impl Devices {
    pub(crate) fn new(seed: u64) -> Self {
        let device = |number| Device {
            id: format!("sensor{number}"),
            client: Client::default(),
            is_announced: false,
            repeat_at: None,
        };
        Self { rng: Rng::new(seed, "devices"), all: (0..DEVICES).map(device).collect() }
    }

    /// Occasionally moves a device to another node.
    pub(crate) fn act(&mut self, world: &World) {
        if self.rng.one_in(5 * SECOND) {
            let node = self.rng.index(world.machines.len());
            self.all[self.rng.index(DEVICES)].connect(world, node);
        }
    }

    /// Keeps the devices connected.
    pub(crate) fn receive(&mut self, world: &World) {
        let now = world.steps;
        for device in &mut self.all {
            if device.client.is_idle() && self.rng.one_in(SECOND / 2) {
                device.connect(world, self.rng.index(world.machines.len()));
            }
            if device.repeat_at.take_if(|at| *at <= now).is_some() {
                device.announce();
            }
            while let Some(event) = device.client.poll(now) {
                match event {
                    Event::Connected { .. } => device.announce(),
                    Event::Answer { is_success: true, .. } => device.is_announced = true,
                    Event::Answer { is_success: false, .. } => device.repeat_at = Some(now + SECOND),
                    Event::Closed => device.is_announced = false,
                    Event::Message(_) => {}
                }
            }
        }
    }
}
