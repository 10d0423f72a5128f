//! Tests the presence that the device registry reports while devices move and a node dies.

use primer_harness::wire::{self, Version};
use primer_registry::RegistryOptions;
use serde_json::{Value, json};

use super::clients::{connect, expect_no_publish, receive, start};
use crate::{
    load::persistent,
    schedule::Workload,
    world::{Connection, SECOND, World},
};

#[track_caller]
fn next_change(world: &mut World, watcher: &mut Connection) -> Value {
    let message = receive(world, watcher);
    let state: Value = serde_json::from_slice(&message.payload).unwrap();
    json!([message.topic.split('/').nth(1), state["online"], state["number"], state["reason"]])
}

#[test]
#[ignore = "slow"]
fn only_absent_devices_go_offline_after_moves_and_node_loss() {
    let world = &mut start(3, &[Workload::Devices]);
    let mut watcher = connect(world, 2, &["$device/#"]);
    let clean = |id: &str| wire::connect(Version::V5, id);
    let mut held = Vec::new();
    for device in [clean("away"), clean("clean"), persistent("lasting")] {
        let id = device.id.clone();
        held.push(world.connect(0, device, &[]));
        assert_eq!(next_change(world, &mut watcher), json!([id, true, 1, "connected"]));
    }
    for at in [1, 2, 0, 2, 1, 0] {
        held.extend([world.connect(at, clean("clean"), &[]), world.connect(at, persistent("lasting"), &[])]);
    }
    world.run(2 * SECOND);

    world.kill(0);
    held.push(world.connect(1, clean("clean"), &[]));
    let mut lasting = world.connect(2, persistent("lasting"), &[]);
    assert_eq!(next_change(world, &mut watcher), json!(["away", false, 2, "node_lost"]));

    world.boot(0);
    // This outlasts the grace period that the new process gives its former clients.
    expect_no_publish(world, &mut watcher, (RegistryOptions::default().grace.as_secs() + 10) * SECOND);
    let response = world.command(0, "device", &json!({"command": "getDevice", "id": "clean"}));
    let device = &response["data"];
    assert_eq!(json!([device["online"], device["number"], device["node"]]), json!([true, 1, "node1"]), "{response}");
    lasting.send(&wire::disconnect());
    assert_eq!(next_change(world, &mut watcher), json!(["lasting", false, 2, "normal"]));
}
