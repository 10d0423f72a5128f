//! Tests exclusive consumers, which elect the node that runs a rule or a bridge.

use primer::Consumer;

use crate::world::{SECOND, World};

fn candidate(world: &World, at: usize) -> Consumer {
    world.with(at, |node| node.queue("jobs").unwrap().group("elected").unwrap().candidate().unwrap())
}

/// Regression: a restarted node considered itself elected until it learned about the queue. Its bridge connected
/// briefly, so the remote closed the real bridge's connection, which then backed off for up to a minute.
#[test]
#[ignore = "slow"]
fn restarted_node_is_not_elected_alongside_incumbent() {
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
                assert_eq!(active(&world, &candidates, None), [elected], "after starting node{at}");
            }
        }
    }
}
