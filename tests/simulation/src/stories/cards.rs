//! One node's flash card wears out, or its file system fills up. The node stays in the cluster without affecting the
//! others.

use std::{collections::BTreeSet, ops::Range};

use primer_harness::wire::{self, Ack, Packet, Publish, Version, Will};

use crate::{
    load::persistent,
    sim::{Error, Fault, What},
    world::{Connection, SECOND, World},
};

/// Index of the node with the bad card.
const FAULTY: usize = 0;

/// Runs a scenario for each cluster size and each disk error.
fn each(sizes: &[usize], scenario: fn(&mut World, Error)) {
    for (nodes, error) in sizes.iter().flat_map(|nodes| [(*nodes, Error::Eio), (*nodes, Error::NoSpace)]) {
        println!("{nodes} nodes, {error:?}");
        scenario(&mut World::start(0, nodes), error);
    }
}

/// Breaks the card and waits for the node to notice.
fn break_card(world: &mut World, error: Error) {
    let mut publisher = world.connect(FAULTY, wire::connect(Version::V5, ""), &[]);
    world.run(SECOND);
    world.machines[FAULTY].disk.set_fault(Some(Fault { what: What::Write, after: 0, times: u64::MAX, error }));
    publisher.send(&Publish { retain: true, ..wire::publish(Version::V5, "other", b"x") }.build());
    world.until("the store has failed", |world| (!world.process(FAULTY).is_store_healthy()).then_some(()));
}

fn repair_card(world: &mut World) {
    world.machines[FAULTY].disk.set_fault(None);
    world.await_stores();
}

/// Publishes numbers at QoS 2, some of them retained. Each must be acknowledged.
#[track_caller]
fn publish(world: &mut World, at: usize, numbers: Range<u16>) {
    let mut publisher = world.connect(at, wire::connect(Version::V5, ""), &[]);
    for number in numbers {
        let message = wire::publish(Version::V5, "n/1", number.to_string().as_bytes()).qos(2, number);
        publisher.send(&Publish { retain: number % 5 == 0, ..message }.build());
        assert_eq!(world.until("a PUBREC", |_| publisher.next()).reason(), Some(0), "message {number}");
    }
}

/// Receives and acknowledges messages, and returns their payloads.
#[track_caller]
fn receive(world: &mut World, subscriber: &mut Connection, count: usize) -> Vec<String> {
    let mut payloads = Vec::new();
    while payloads.len() < count {
        match world.until(&format!("a message after {payloads:?}"), |_| subscriber.next()) {
            Packet::Publish(message) => {
                let pid = message.pid.unwrap();
                subscriber.send(&if message.qos == 1 { wire::puback(pid) } else { wire::pubrec(pid) });
                payloads.push(message.text());
            }
            Packet::Ack { kind: Ack::Pubrel, pid, .. } => subscriber.send(&wire::pubcomp(pid)),
            Packet::Suback { .. } => {}
            other => panic!("{other:?}"),
        }
    }
    payloads
}

/// Checks that each number arrives once, and in order per node. Numbers 11 to 20 may come from a different node.
#[track_caller]
fn expect(world: &mut World, subscriber: &mut Connection, numbers: Range<u16>) {
    let mut got: Vec<u16> =
        receive(world, subscriber, numbers.len()).iter().map(|text| text.parse().unwrap()).collect();
    got.sort_by_key(|number| (11..21).contains(number));
    let mut numbers: Vec<u16> = numbers.collect();
    numbers.sort_by_key(|number| (11..21).contains(number));
    assert_eq!(got, numbers);
}

/// Regression: a leader with a bad card rejected messages for its sessions, so publishers on all nodes were rejected
/// and its connected clients received nothing.
#[test]
#[ignore = "slow"]
fn sessions_keep_working_on_node_with_bad_card() {
    each(&[2, 3], |world, error| {
        let mut present = [1, 2].map(|qos| world.connect(FAULTY, persistent(&format!("{qos}")), &[("n/1", qos)]));
        for id in ["moves", "stays"] {
            world.connect(FAULTY, persistent(id), &[("n/1", 1)]).send(&wire::disconnect());
        }
        let mut worker = world.connect(1, persistent("worker"), &[("$queue/jobs", 1)]);
        break_card(world, error);
        let last = world.all().end - 1;
        for (at, numbers) in [(1, 1..11), (last, 11..21)] {
            publish(world, at, numbers.clone());
            for subscriber in &mut present {
                expect(world, subscriber, numbers.clone());
            }
        }
        let mut moved = world.connect(last, persistent("moves"), &[]);
        for subscriber in [&mut moved, &mut worker] {
            expect(world, subscriber, 1..21);
        }
        world.connect(1, persistent("new"), &[("more", 1)]);
        for subscriber in &mut present {
            world.until("the node sends its client away", |_| subscriber.next()?.reason().filter(|code| *code == 0x9C));
        }
        repair_card(world);
        let mut present = ["1", "2"].map(|id| world.connect(FAULTY, persistent(id), &[]));
        publish(world, 1, 21..31);
        for subscriber in &mut present {
            expect(world, subscriber, 21..31);
        }
        let mut stayed = world.connect(FAULTY, persistent("stays"), &[]);
        expect(world, &mut stayed, 1..31);
    });
}

/// A message held only in a node's memory is not a copy, and must not be treated as done after that node restarts.
#[test]
#[ignore = "slow"]
fn messages_not_stored_by_bad_card_survive_blackout() {
    each(&[2, 3], |world, error| {
        let silent = world.connect(FAULTY, persistent("meter"), &[("n/1", 1)]);
        break_card(world, error);
        publish(world, world.all().end - 1, 1..11);
        world.run(SECOND);
        publish(world, 1, 11..21);
        world.all().for_each(|at| world.cut_power_losing_unsynced(at));
        drop(silent);
        world.machines[FAULTY].disk.set_fault(None);
        world.all().for_each(|at| world.boot(at));
        world.await_fully_connected();
        let mut meter = world.connect(FAULTY, persistent("meter"), &[]);
        expect(world, &mut meter, 1..21);
    });
}

/// Regression: a node with a bad card cannot stand in for a silent follower. It rejected messages for its share group
/// members, so publishers on other nodes were rejected even though the group had other members.
#[test]
#[ignore = "slow"]
fn message_rejected_by_bad_card_goes_to_other_group_member() {
    each(&[4], |world, error| {
        let filter = [("$share/g/n/1", 1)];
        // Create enough sessions that the silent node is a follower for some of them.
        let mut members: Vec<_> =
            (0..10).map(|index| world.connect(FAULTY, persistent(&format!("{index}")), &filter)).collect();
        members.push(world.connect(3, persistent("healthy"), &filter));
        let mut publisher = world.connect(2, wire::connect(Version::V5, ""), &[]);
        break_card(world, error);
        world.run(SECOND);
        world.cut_off(1);
        for number in 1..41_u16 {
            publisher.send(&wire::publish(Version::V5, "n/1", number.to_string().as_bytes()).qos(1, number).build());
        }
        for number in 1..41 {
            assert_eq!(world.until("a PUBACK", |_| publisher.next()).reason(), Some(0), "message {number}");
        }
        let mut missing: BTreeSet<String> = (1..41).map(|number| number.to_string()).collect();
        world.until("each message has reached a member", |_| {
            while let Some(Packet::Publish(message)) = members.iter_mut().find_map(Connection::next) {
                missing.remove(&message.text());
            }
            missing.is_empty().then_some(())
        });
    });
}

/// Regression: the store rejected the will, so a dead device's retained state stayed "online" forever.
#[test]
fn rejected_will_is_published_after_card_recovers() {
    each(&[1, 2], |world, error| {
        let device = |world: &mut World, at, id: &str| {
            let will = Will::new(&format!("n/{id}"), id.as_bytes()).qos(1).retain();
            world.connect(at, wire::connect(Version::V5, id).will(will), &[])
        };
        // A draining node does not take over wills.
        (1..world.all().end).for_each(|at| world.with(at, |node| node.cluster().unwrap().set_draining(true)));
        let devices = ["back", "dead"].map(|id| device(world, FAULTY, id));
        let mut watcher = world.connect(FAULTY, wire::connect(Version::V5, ""), &[("n/dead", 1)]);
        break_card(world, error);
        drop(devices);
        assert_eq!(receive(world, &mut watcher, 1), ["dead"], "connected subscribers must not wait for the disk");
        let mut back = device(world, FAULTY, "back");
        let mut expected = vec!["dead"];
        // A cluster retains the will despite the bad card, so the device must overwrite it.
        if world.all().len() > 1 {
            back.send(&wire::publish(Version::V5, "n/back", b"online").retain().qos(1, 1).build());
            expected.push("online");
        }
        world.run(SECOND);
        repair_card(world);
        world.all().for_each(|at| world.with(at, |node| node.cluster().unwrap().set_draining(false)));
        for at in world.all() {
            world.run(2 * SECOND);
            let mut reader = world.connect(at, wire::connect(Version::V5, ""), &[("n/#", 1)]);
            let mut retained = receive(world, &mut reader, expected.len());
            retained.sort();
            assert_eq!(retained, expected);
            world.run(SECOND / 4);
            assert_eq!(reader.next(), None, "unexpected will from a client that reconnected");
        }
        let mut worker = world.connect(FAULTY, wire::connect(Version::V5, ""), &[]);
        worker.send(&wire::subscribe(Version::V5, 1, &[("$queue/jobs", 1)]));
        assert_eq!(receive(world, &mut worker, 1), ["dead"]);
    });
}

/// Regression: the will waited in memory for the card to recover, and was lost when the operator pulled the plug to
/// replace the card.
#[test]
#[ignore = "slow"]
fn will_rejected_by_bad_card_survives_node_loss() {
    each(&[2, 3], |world, error| {
        let will = Will::new("n/1", b"dead").qos(1);
        let device = world.connect(FAULTY, wire::connect(Version::V5, "pump").will(will), &[]);
        let mut worker = world.connect(1, persistent("worker"), &[("$queue/jobs", 1)]);
        break_card(world, error);
        drop(device);
        world.run(2 * SECOND);
        world.cut_power(FAULTY);
        assert_eq!(receive(world, &mut worker, 1), ["dead"]);
    });
}

/// Regression: a will whose own commit was the first to fail never left its node.
#[test]
fn will_in_first_failed_commit_survives_node_loss() {
    each(&[2], |world, error| {
        let will = Will::new("n/1", b"dead").qos(1);
        let device = world.connect(FAULTY, wire::connect(Version::V5, "pump").will(will), &[]);
        drop(world.connect(1, persistent("worker"), &[("$queue/archive", 1)]));
        world.run(10 * SECOND);
        world.machines[FAULTY].disk.set_fault(Some(Fault { what: What::Write, after: 0, times: u64::MAX, error }));
        drop(device);
        world.run(2 * SECOND);
        world.cut_power(FAULTY);
        let mut worker = world.connect(1, persistent("worker"), &[]);
        assert_eq!(receive(world, &mut worker, 1), ["dead"]);
    });
}

/// Regression: subscribers received the new value while the cluster retained the old one. After a partition, such a
/// value could also arrive after later ones and remain the last one seen.
#[test]
fn value_delivered_from_bad_card_node_is_retained() {
    each(&[2], |world, error| {
        let retain = |world: &mut World, text: &str| {
            let mut publisher = world.connect(FAULTY, wire::connect(Version::V5, ""), &[]);
            publisher.send(&wire::publish(Version::V5, "valve", text.as_bytes()).retain().qos(1, 1).build());
            world.until("a PUBACK", |_| publisher.next()).reason()
        };
        let mut watcher = world.connect(1, wire::connect(Version::V5, ""), &[("valve", 1)]);
        assert_eq!(retain(world, "open"), Some(0));
        break_card(world, error);
        assert_ne!(retain(world, "closed"), Some(0), "the publish must not succeed without a confirmed disk write");
        assert_eq!(receive(world, &mut watcher, 2), ["open", "closed"]);
        world.run(5 * SECOND);
        assert_eq!(watcher.next(), None);
        repair_card(world);
        world.run(6 * SECOND);
        for at in world.all() {
            let mut reader = world.connect(at, wire::connect(Version::V5, ""), &[("valve", 1)]);
            assert_eq!(receive(world, &mut reader, 1), ["closed"], "at node{at}");
        }
    });
}

/// Regression: SUBACK and UNSUBACK were sent from memory while the card was failing, and a restart undid the confirmed
/// changes.
#[test]
fn bad_card_rejects_subscription_changes() {
    const UNSPECIFIED_ERROR: u8 = 0x80;
    let world = &mut World::start(0, 1);
    let mut early = world.connect(FAULTY, persistent("early"), &[]);
    let mut late = world.connect(FAULTY, persistent("late"), &[("old", 1)]);
    world.run(SECOND);
    let fault = Fault { what: What::Write, after: 0, times: u64::MAX, error: Error::Eio };
    world.machines[FAULTY].disk.set_fault(Some(fault));

    // This is the commit from which the store learns of the fault.
    early.send(&wire::subscribe(Version::V5, 2, &[("new", 1)]));
    let answer = world.until("an answer", |_| early.next());
    assert!(matches!(answer, Packet::Disconnect { .. }), "{answer:?}");
    let mut early = world.connect(FAULTY, persistent("early"), &[]);
    early.send(&wire::subscribe(Version::V5, 2, &[("new", 1)]));
    let answer = world.until("a SUBACK", |_| early.next());
    assert!(matches!(&answer, Packet::Suback { codes, .. } if codes[0] >= UNSPECIFIED_ERROR), "{answer:?}");

    late.send(&wire::unsubscribe(Version::V5, 2, &["old"]));
    let answer = world.until("an UNSUBACK", |_| late.next());
    assert!(matches!(&answer, Packet::Unsuback { codes, .. } if *codes == [UNSPECIFIED_ERROR]), "{answer:?}");
    // Subscriptions already on the card are still confirmed, so clients can connect and fetch their messages.
    drop(late);
    world.connect(FAULTY, persistent("late"), &[("old", 1)]);
}

/// Regression: the SUBACK was sent from memory. After a restart during the partition, an UNSUBSCRIBE on the far side
/// overrode it.
#[test]
fn bad_card_rejects_resubscribe_during_partition() {
    const QUOTA_EXCEEDED: u8 = 0x97;
    let world = &mut World::start(0, 2);
    let mut client = world.connect(FAULTY, persistent("client"), &[("old", 1)]);
    let mut subscribe = |world: &mut World| {
        client.send(&wire::subscribe(Version::V5, 2, &[("old", 1)]));
        let Packet::Suback { codes, .. } = world.until("a SUBACK", |_| client.next()) else { panic!("no SUBACK") };
        codes
    };
    break_card(world, Error::Eio);
    assert_eq!(subscribe(world), [1]);
    world.cut_off(FAULTY);
    world.run(4 * SECOND);
    assert_eq!(subscribe(world), [QUOTA_EXCEEDED]);
}

/// Regression: the DISCONNECT never reached the card, so the next process published the will.
#[test]
fn disconnect_cancels_will_stored_on_bad_card() {
    let world = &mut World::start(0, 2);
    let mut observer = world.connect(1, persistent("observer"), &[("gone", 1)]);
    let mut device = world.connect(FAULTY, persistent("device").will(Will::new("gone", b"device").qos(1)), &[]);
    break_card(world, Error::Eio);
    device.send(&wire::disconnect());
    world.run(2 * SECOND);
    world.kill(FAULTY);
    world.machines[FAULTY].disk.set_fault(None);
    world.boot(FAULTY);
    assert_eq!(world.within(15 * SECOND, |_| observer.next()), None);
}
