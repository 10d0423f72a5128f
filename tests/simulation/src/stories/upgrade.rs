//! Nodes with different feature levels. All run this build, and act on the level that they announce; the test with an
//! older program is in `tests/tests/cluster/load.rs`.

use std::time::Duration;

use primer::{
    Definition, Node,
    cluster::{FEATURE_LEVEL, Stamp},
    journal::{Change, Draft, TABLE_STAMP},
};
use primer_harness::wire::{self, Version};

use super::{check, simulate};
use crate::{
    load::{Load, persistent},
    world::{SECOND, World},
};

/// Stops a broker as SIGTERM does, and starts it with another level.
fn restart(world: &mut World, load: &mut Load, at: usize, level: u32) {
    world.note(format!("node{at} restarts with the level {level}"));
    let process = world.machines[at].process.as_mut().unwrap();
    let stopping = process.runtime.spawn(process.broker.take().unwrap().shutdown(Duration::from_secs(1)));
    world.until("the broker has stopped", |world| {
        load.run(world, 1);
        stopping.is_finished().then_some(())
    });
    world.kill(at);
    load.run(world, SECOND / 2);
    world.machines[at].level = level;
    world.boot(at);
}

fn roll(world: &mut World, load: &mut Load, level: u32) {
    for at in world.all() {
        // `ready` objects as long as too few nodes copy queues, so the first upgrade waits only for the connections.
        if world.machines.iter().all(|machine| machine.level > 0) {
            load.await_ready(world);
        }
        world.await_whole();
        load.run(world, SECOND);
        restart(world, load, at, level);
    }
}

/// From level 0 to this level, on to the next one, and back.
#[test]
fn a_rolling_upgrade_under_load_loses_nothing() {
    simulate(6, 0, |world| {
        let mut load = Load::begin(world);
        for level in [FEATURE_LEVEL, FEATURE_LEVEL + 1, FEATURE_LEVEL] {
            roll(world, &mut load, level);
        }
        check(world, load);
    });
}

#[test]
fn only_nodes_of_level_1_or_more_get_copies_of_queues() {
    let mut world = World::start(0, &[FEATURE_LEVEL, 0, FEATURE_LEVEL + 1]);
    let mut publisher = world.connect(0, wire::connect(Version::V5, ""), &[]);
    publisher.send(&wire::publish(Version::V5, "$queue/jobs", b"paint").qos(1, 1).build());
    assert_eq!(world.until("a PUBACK", |_| publisher.next()).reason(), Some(0));
    world.until("the newer node is a copy", |world| world.objections(0).is_empty().then_some(()));
    let messages = |at| world.with(at, |node| node.queue("jobs").unwrap().info().messages);
    assert_eq!([0, 1, 2].map(messages), [1, 0, 1]);

    world.cut_power(2);
    world.run(5 * SECOND);
    let objections = world.objections(0);
    assert!(objections.concat().contains("feature level 0"), "{objections:?}");
}

/// Stores deletions as the versions before the replicated table did, each kind in a place of its own.
fn store_older_deletions(node: &Node, stamp: Stamp) {
    let journal = node.backend().journal().unwrap();
    let entry = [&stamp.to_bytes()[..], &[0; 8]].concat();
    let mut draft = Draft::default();
    draft.change(Change::Put { queue: journal.retained.id, key: (*b"xvalve").into(), value: entry.clone().into() });

    let sessions = journal.store().new_queue();
    draft.change(Change::Define { queue: sessions, name: (*b"x").into() });
    draft.change(Change::Put { queue: sessions, key: (*b"pump").into(), value: entry.into() });

    let Some(Change::Remove { queue, .. }) = node.table("settings").change("limit", None) else { unreachable!() };
    let key = [&[TABLE_STAMP][..], b"limit"].concat().into();
    draft.change(Change::Put { queue, key, value: stamp.to_bytes().into() });
    journal.store().submit(draft);

    node.table("$cluster").set("c/queues/orders", Some(&[&stamp.to_bytes()[..], &[1]].concat())).unwrap();
}

#[test]
fn deletions_that_an_older_version_has_stored_outlive_the_upgrade() {
    let world = &mut World::start(0, &[FEATURE_LEVEL; 2]);
    world.cut_off(0);
    world.run(4 * SECOND);
    let mut pump = world.connect(1, persistent("pump"), &[]);
    pump.send(&wire::publish(Version::V5, "valve", b"open").retain().build());
    pump.send(&wire::disconnect());
    world.with(1, |node| {
        node.shared_table("settings").set("limit", Some(b"80")).unwrap();
        node.create_queue("orders", Definition::default()).unwrap();
    });
    world.run(2 * SECOND);
    world.with(0, |node| store_older_deletions(node, node.cluster().unwrap().stamp()));
    // The second start finds only what the first one has converted.
    for _ in 0..2 {
        world.run(2 * SECOND);
        world.cut_power(0);
        world.boot(0);
    }
    world.heal();
    world.await_whole();
    world.run(5 * SECOND);
    world.with(1, |node| {
        let cluster = node.cluster().unwrap();
        assert!(matches!(cluster.retained("valve"), Some((None, _))));
        assert!(matches!(cluster.session_row("pump"), Some((None, _))));
        assert_eq!(node.shared_table("settings").get("limit"), None);
        assert_eq!(node.backend().common_value("queues", "orders"), None);
    });
}
