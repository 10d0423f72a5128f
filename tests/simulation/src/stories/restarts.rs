//! Orderly restarts, as for an upgrade.

use super::{check, simulate};
use crate::{
    load::Load,
    world::{SECOND, World},
};

/// Stops a broker as SIGTERM does, and starts it again.
fn restart(world: &mut World, load: &mut Load, at: usize) {
    let stopping = world.terminate(at).unwrap();
    world.until("the broker has stopped", |world| {
        load.run(world, 1);
        stopping.is_finished().then_some(())
    });
    world.kill(at);
    load.run(world, SECOND / 2);
    world.boot(at);
}

#[test]
#[ignore = "slow"]
fn rolling_restarts_under_load_lose_nothing() {
    simulate(6, |world| {
        let mut load = Load::begin(world);
        for at in world.all() {
            load.await_ready(world);
            world.await_whole();
            load.run(world, SECOND);
            restart(world, &mut load, at);
        }
        check(world, load);
    });
}
