//! Tests the paths that rows and live messages take through a cluster with zones. Use `--nocapture` to print the
//! statistics.

use primer_mesh::{limits::EXCHANGE_MS, link::frame::Frame};

use crate::{
    LARGE,
    clients::{Number, Subscription},
    network::Wire,
    world::{Node, Plan, World, Zones},
};

/// Length of a step, in simulated milliseconds.
const STEP_MS: u64 = 5;

/// The cost of spreading one row.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct SpreadCost {
    /// Frames containing the row that its writer sent.
    at_writer: usize,
    /// Frames containing the row that crossed between zones.
    between_zones: usize,
    /// All frames containing the row.
    frames: usize,
    grafts: usize,
    /// Time until all live nodes had the row.
    took_ms: u64,
}

fn cluster(nodes: usize, zones: usize) -> World {
    let mut world = World::new(1, Plan { nodes_min: nodes, nodes_max: nodes, zones: Zones::Exactly(zones), ..LARGE });
    world.run_until("the cluster is whole", |world| world.check_rest().is_ok());
    world.run_for(1_000);
    world
}

fn has_row(frame: &Wire, key: &[u8]) -> bool {
    let rows = match frame {
        Frame::Rows(batch) => &batch.rows,
        Frame::Difference(difference) => &difference.rows,
        Frame::Relay { frame, .. } => return has_row(frame, key),
        _ => return false,
    };
    rows.iter().any(|row| row.key.ends_with(key))
}

impl World {
    fn run_for(&mut self, for_ms: u64) {
        for _ in 0..for_ms / STEP_MS {
            self.now_ms += STEP_MS;
            self.step();
        }
    }

    /// Runs until a condition holds, checking every 50 ms, and returns the elapsed time.
    fn run_until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) -> u64 {
        let begun_ms = self.now_ms;
        while !condition(self) {
            assert!(self.now_ms < begun_ms + EXCHANGE_MS, "timed out waiting until {what}");
            self.run_for(10 * STEP_MS);
        }
        self.now_ms - begun_ms
    }

    /// Writes a row and tracks it until all live nodes have it and no more frames carry it.
    fn spread(&mut self, writer: usize) -> SpreadCost {
        let key = self.now_ms.to_be_bytes();
        let now_ms = self.now_of(writer);
        self.sent = Some(Vec::new());
        self.nodes[writer].mesh.rows_mut().write(now_ms, &key, Number(1));
        self.perform(writer);
        let knows_row = |world: &Self, node| !world.is_awake(node) || world.nodes[node].mesh.rows().get(&key).is_some();
        let took_ms =
            self.run_until("all have the row", |world| (0..world.nodes.len()).all(|node| knows_row(world, node)));
        self.run_for(500);
        let mut spread = SpreadCost { took_ms, ..SpreadCost::default() };
        for (from, to, frame) in self.sent.take().unwrap() {
            spread.grafts += usize::from(matches!(frame, Frame::Graft(_)));
            if has_row(&frame, &key) {
                spread.frames += 1;
                spread.at_writer += usize::from(from == writer);
                spread.between_zones += usize::from(self.nodes[from].zone != self.nodes[to].zone);
            }
        }
        spread
    }

    fn kill(&mut self, node: usize) {
        self.nodes[node].asleep_until_ms = u64::MAX;
        self.network.kill(node);
    }
}

#[test]
fn writer_pushes_directly_in_five_node_cluster() {
    let SpreadCost { at_writer, frames, grafts, .. } = cluster(5, 1).spread(2);
    assert_eq!((at_writer, frames, grafts), (4, 4, 0));
}

#[test]
#[ignore = "takes minutes, and is run by hand"]
fn row_reaches_200_nodes_in_ten_zones_despite_failures() {
    let mut world = cluster(200, 10);
    let healthy = world.spread(0);
    println!("all nodes alive: {healthy:?}");
    assert_eq!((healthy.at_writer, healthy.between_zones, healthy.grafts), (4 + 9, 9, 0));

    // These include the entry nodes of two zones, and inner nodes of all the others.
    let dead = [1, 2].into_iter().chain((13..200).step_by(7).take(18));
    dead.for_each(|node| world.kill(node));
    let unnoticed = world.spread(0);
    println!("20 nodes have just died: {unnoticed:?}");
    assert!(unnoticed.took_ms < 2_000, "the trees must repair themselves without waiting for a table comparison");

    // The first rows along the new trees prune the grafts.
    world.spread(0);
    world.run_for(1_000);
    let noticed = world.spread(0);
    println!("20 nodes are known to be dead: {noticed:?}");
    assert_eq!((noticed.at_writer, noticed.between_zones, noticed.grafts), (4 + 9, 9, 0));
}

#[test]
fn rows_propagate_along_line_topology() {
    const NODES: usize = 6;
    let mut world = World::new(1, Plan { nodes_min: NODES, nodes_max: NODES, zones: Zones::Exactly(1), ..LARGE });
    for node in 0..NODES {
        let neighbour = node.checked_sub(1).unwrap_or(1);
        world.nodes[node] = Node::new(world.now_ms, node, 1, vec![neighbour], 0, Number(0));
        (0..NODES).filter(|other| other.abs_diff(node) > 1).for_each(|other| world.network.cut(node, other));
    }
    world.run_for(3_000);
    let first = world.spread(0);
    assert!(first.grafts > 0 && first.took_ms < 3_000, "{first:?}");
    let second = world.spread(0);
    assert!(second.grafts == 0 && second.took_ms < first.took_ms, "{second:?}");
}

#[test]
fn live_message_enters_each_zone_once() {
    let mut world = cluster(12, 3);
    for node in 1..12 {
        let now_ms = world.now_of(node);
        let number = world.nodes[node].mesh.routes_mut().subscribe(now_ms, "a/b");
        world.nodes[node].subscriptions.insert("a/b", Subscription { number, acked_with: None });
    }
    world.run_for(1_000);
    world.sent = Some(Vec::new());
    world.publish(0, "a/b", false);
    world.run_for(1_000);
    assert_eq!(world.ledger.missing(), []);
    let sent = world.sent.take().unwrap();
    let live: Vec<_> = sent.iter().filter(|(.., frame)| frame.is_live()).collect();
    let crossings = live.iter().filter(|(from, to, _)| world.nodes[*from].zone != world.nodes[*to].zone);
    assert_eq!((live.len(), crossings.count()), (11, 2));
}
