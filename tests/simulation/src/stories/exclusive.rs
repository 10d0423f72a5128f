//! Exclusive consumers, which elect the node of a rule or a bridge.

use primer::Consumer;

use crate::world::{SECOND, World};

fn candidate(world: &World, at: usize) -> Consumer {
    world.with(at, |node| node.queue("jobs").unwrap().group("elected").unwrap().candidate().unwrap())
}

/// Regression: a node that restarted took itself for elected until it had heard about the queue. Its bridge connected
/// for a moment, and the remote closed the connection of the real bridge, which then paused for up to a minute.
#[test]
#[ignore = "slow"]
fn a_node_that_restarts_is_not_elected_beside_another_one() {
    for nodes in [2, 3] {
        let mut world = World::start(0, nodes);
        let mut candidates: Vec<_> = world.all().map(|at| candidate(&world, at)).collect();
        let active = |world: &World, candidates: &[Consumer], without| -> Vec<usize> {
            world.all().filter(|at| Some(*at) != without && world.with(*at, |_| candidates[*at].is_active())).collect()
        };
        world.run(2 * SECOND);
        world.slow_down();
        for at in world.all().chain(world.all()) {
            world.cut_power(at);
            world.run(4 * SECOND);
            let elected = world.until("an elected node", |world| active(world, &candidates, Some(at)).pop());
            world.boot(at);
            candidates[at] = candidate(&world, at);
            for _ in 0..4 * SECOND {
                world.step();
                assert_eq!(active(&world, &candidates, None), [elected], "after the start of node{at}");
            }
        }
    }
}
