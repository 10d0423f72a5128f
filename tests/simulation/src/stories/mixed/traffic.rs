//! A random traffic mix and the devices that publish it.

use std::collections::BTreeMap;

use primer_harness::wire::{self, Packet, Version, prop};

use crate::{
    rng::Rng,
    world::{Connection, SECOND, World},
};

/// Maximum number of unacknowledged publishes per device.
const WINDOW: usize = 64;

/// Expiry of a short-lived message. All other messages outlive the test.
pub(super) const SHORT_TTL_S: u32 = 2;

const MONTH_S: u32 = 30 * 24 * 3600;

/// Number of topics for readings.
pub(super) const TOPICS: u64 = 24;

/// Attributes of the readings. Each reading picks one value from each list.
#[derive(Debug)]
pub(super) struct Mix {
    pub(super) users: usize,
    /// 0 means no expiry.
    ttls_s: &'static [u32],
    pub(super) priorities: &'static [u8],
    sizes: &'static [usize],
    keys: u64,
    /// Number of readings between retained pictures. Each picture replaces the previous one.
    pub(super) picture_interval: Option<u64>,
}

impl Mix {
    pub(super) fn random(rng: &mut Rng) -> Self {
        Self {
            users: rng.pick(&[1, 2, 5]),
            ttls_s: rng.pick(&[&[0][..], &[MONTH_S, 2 * MONTH_S], &[0, 0, 0, MONTH_S], &[0, MONTH_S, SHORT_TTL_S]]),
            priorities: rng.pick(&[&[4][..], &[4, 4, 4, 9], &[1, 4, 9]]),
            sizes: rng.pick(&[&[86][..], &[20, 86, 86, 300]]),
            keys: rng.pick(&[7, 500]),
            picture_interval: rng.pick(&[None, Some(50)]),
        }
    }
}

/// A published message. Its payload starts with its number, which is its index in [`Devices::readings`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    pub(super) user: usize,
    pub(super) topic: u64,
    pub(super) key: u64,
    pub(super) priority: u8,
    pub(super) is_short_lived: bool,
}

struct Device {
    connection: Connection,
    next_pid: u16,
    /// Unacknowledged packets, by identifier.
    in_flight: BTreeMap<u16, String>,
}

/// One device per user, spread across the nodes.
pub(super) struct Devices {
    rng: Rng,
    devices: Vec<Device>,
    pub(super) readings: Vec<Reading>,
}

impl Devices {
    pub(super) fn connect(world: &mut World, users: usize) -> Self {
        let connect = |user| {
            let connect = wire::connect(Version::V5, &format!("device{user}")).user(&format!("user{user}"));
            let connection = world.connect(user % world.machines.len(), connect, &[]);
            Device { connection, next_pid: 0, in_flight: BTreeMap::new() }
        };
        let devices = (0..users).map(connect).collect();
        Self { rng: Rng::new(world.seed, "devices"), devices, readings: Vec::new() }
    }

    /// Publishes readings from random users.
    pub(super) fn publish_mix(&mut self, world: &mut World, mix: &Mix, count: u64) {
        for _ in 0..count {
            let user = self.rng.index(mix.users);
            let size = self.rng.pick(mix.sizes);
            self.publish(world, mix, user, size);
        }
    }

    /// Publishes a reading to `n/TOPIC`, and sometimes a picture.
    pub(super) fn publish(&mut self, world: &mut World, mix: &Mix, user: usize, size: usize) {
        let number = self.readings.len() as u64;
        let ttl_s = self.rng.pick(mix.ttls_s);
        let reading = Reading {
            user,
            topic: self.rng.below(TOPICS),
            key: self.rng.below(mix.keys),
            priority: self.rng.pick(mix.priorities),
            is_short_lived: ttl_s == SHORT_TTL_S,
        };
        self.readings.push(reading);
        let mut props = vec![
            prop::user_property("primer-priority", &reading.priority.to_string()),
            prop::user_property("primer-key", &reading.key.to_string()),
        ];
        props.extend((ttl_s > 0).then(|| prop::message_expiry_interval(ttl_s)));
        let payload = self.payload(number, size);
        self.send(world, user, wire::publish(Version::V5, &format!("n/{}", reading.topic), &payload).props(&props));
        if mix.picture_interval.is_some_and(|interval| number.is_multiple_of(interval)) {
            let picture = self.payload(number, 100_000);
            self.send(world, 0, wire::publish(Version::V5, "camera", &picture).retain());
        }
    }

    /// Waits until all publishes are acknowledged.
    pub(super) fn flush(&mut self, world: &mut World) {
        self.wait_until(world, |devices| devices.iter().all(|device| device.in_flight.is_empty()));
    }

    /// Returns an incompressible payload.
    fn payload(&mut self, number: u64, size: usize) -> Vec<u8> {
        let noise = std::iter::repeat_with(|| self.rng.next().to_le_bytes()).flatten();
        number.to_le_bytes().into_iter().chain(noise).take(size).collect()
    }

    fn send(&mut self, world: &mut World, user: usize, publish: wire::Publish) {
        self.wait_until(world, |devices| devices[user].in_flight.len() < WINDOW);
        let device = &mut self.devices[user];
        device.next_pid = device.next_pid % u16::MAX + 1;
        device.in_flight.insert(device.next_pid, format!("{} after {} readings", publish.topic, self.readings.len()));
        device.connection.send(&publish.qos(1, device.next_pid).build());
    }

    /// Reads acknowledgments until a condition holds. A rejected publish fails the test.
    fn wait_until(&mut self, world: &mut World, is_done: impl Fn(&[Device]) -> bool) {
        let acknowledged = world.within(40 * SECOND, |_| {
            if is_done(&self.devices) {
                return Some(());
            }
            for device in &mut self.devices {
                while let Some(packet) = device.connection.next() {
                    let Packet::Ack { pid, reason, props, .. } = packet else { panic!("unexpected {packet:?}") };
                    let publish = device.in_flight.remove(&pid).unwrap();
                    assert!(reason < 0x80, "publish to {publish} was rejected with {reason:#x}: {props:?}");
                }
            }
            is_done(&self.devices).then_some(())
        });
        assert!(acknowledged.is_some(), "timed out waiting for PUBACKs");
    }
}
