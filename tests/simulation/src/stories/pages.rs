//! Damages every page of every file in a two-node cluster in turn, and checks that nothing is lost and the copy is
//! repaired.

use std::collections::BTreeSet;

use primer_harness::wire::{self, Packet, Publish, Version};

use crate::{
    load::persistent,
    sim::{Error, Fault, Folder, What},
    world::{Connection, SECOND, World, software::QUEUES},
};

const PAGE: u64 = 4096;
const SLEEPER: &str = "sleeper";

/// Time after startup by which the scrub has read this store and the other node has responded.
const FIRST_SCRUB: u64 = 75 * SECOND;

/// Number of queued messages, enough to overflow the journal.
const MESSAGES: u16 = 100;

/// Returns disk images of two nodes with two queues, a session and a retained message.
fn aged_pair(world: &mut World) -> [Folder; 2] {
    world.connect(0, persistent(SLEEPER), &[("n/#", 1)]).send(&wire::disconnect());
    let mut publisher = world.connect(0, wire::connect(Version::V5, ""), &[]);
    for number in 0..MESSAGES {
        let noise: String = (0..40).map(|_| format!(" {:x}", world.rng.next())).collect();
        let message = wire::publish(Version::V5, "n/1", format!("{number}{noise}").as_bytes()).qos(1, 1);
        publisher.send(&Publish { retain: number == 0, ..message }.build());
        assert_eq!(world.until("a PUBACK", |_| publisher.next()).reason(), Some(0));
    }
    world.run(5 * SECOND);
    world.all().for_each(|at| world.kill(at));
    [0, 1].map(|at| world.machines[at].disk.snapshot())
}

fn start_from(world: &mut World, images: [Folder; 2]) {
    world.running().into_iter().for_each(|at| world.kill(at));
    for (at, image) in images.into_iter().enumerate() {
        world.machines[at].load_image(image);
        world.boot(at);
    }
    world.await_fully_connected();
}

fn zero(folder: &mut Folder, name: &str, page: u64) {
    let file = folder.file(name);
    let len = PAGE.min(file.len().saturating_sub(page * PAGE));
    file.write(page * PAGE, &vec![0; len as usize]);
}

fn subscribe(world: &mut World, at: usize, filter: &str) -> Connection {
    let mut subscriber = world.connect(at, wire::connect(Version::V5, ""), &[]);
    subscriber.send(&wire::subscribe(Version::V5, 1, &[(filter, 1)]));
    subscriber
}

/// Acknowledges messages until each of the first `count` has arrived.
#[track_caller]
fn expect(world: &mut World, mut subscriber: Connection, count: u16) {
    let mut missing: BTreeSet<u16> = (0..count).collect();
    while !missing.is_empty() {
        if let Packet::Publish(message) = world.until(&format!("the messages {missing:?}"), |_| subscriber.next()) {
            missing.remove(&message.text().split(' ').next().unwrap().parse().unwrap());
            subscriber.send(&wire::puback(message.pid.unwrap()));
        }
    }
}

/// Lets the scrub find the damage, then checks that the damaged node has everything without its peer.
fn check_repair(world: &mut World, damaged: usize) {
    world.run(FIRST_SCRUB);
    assert_eq!(world.stop_blockers(1 - damaged), [""; 0]);
    world.kill(1 - damaged);
    world.run(5 * SECOND);
    for queue in QUEUES {
        let worker = subscribe(world, damaged, &format!("$queue/{queue}"));
        expect(world, worker, MESSAGES);
    }
    let sleeper = world.connect(damaged, persistent(SLEEPER), &[]);
    expect(world, sleeper, MESSAGES);
    let newcomer = subscribe(world, damaged, "n/1");
    expect(world, newcomer, 1);
}

#[test]
#[ignore = "slow"]
fn pair_loses_nothing_to_bad_page_on_stopped_node() {
    let world = &mut World::start(0, 2);
    let images = aged_pair(world);
    for damaged in world.all() {
        for (name, page) in images[damaged].clone().pages_with_data() {
            world.note(format!("page {page} of {name} at node{damaged} is zeroed"));
            let mut images = images.clone();
            zero(&mut images[damaged], &name, page);
            start_from(world, images);
            check_repair(world, damaged);
        }
    }
}

#[test]
#[ignore = "slow"]
fn pair_loses_nothing_to_bad_page_on_running_node() {
    let world = &mut World::start(0, 2);
    let images = aged_pair(world);
    for damaged in world.all() {
        let pages = images[damaged].clone().pages_with_data();
        for (name, page) in pages.into_iter().filter(|(name, _)| name.ends_with(".redb")) {
            start_from(world, images.clone());
            world.note(format!("page {page} of {name} at node{damaged} is zeroed"));
            let disk = world.machines[damaged].disk.clone();
            disk.edit(|folder| zero(folder, &name, page));
            // The whole store fits in redb's cache, so clear the cache with a failed write.
            disk.set_fault(Some(Fault { what: What::Write, after: 0, times: 1, error: Error::Eio }));
            let mut publisher = world.connect(damaged, wire::connect(Version::V5, ""), &[]);
            publisher.send(&Publish { retain: true, ..wire::publish(Version::V5, "other", &[1; 30_000]) }.build());
            world.run(5 * SECOND);
            world.await_stores();
            check_repair(world, damaged);
        }
    }
}
