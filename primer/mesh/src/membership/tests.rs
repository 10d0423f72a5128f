//! Tests for the cluster view.

use super::*;
use crate::limits::MESH_TICK_MS;

const OTHER: NodeId = NodeId(2);

/// How far cluster time is ahead of the node's clock.
const LEAD_MS: u64 = 1_000_000;

fn member(node: u64, is_steady: bool) -> ObservedMember {
    let candidate = Candidate { node: NodeId(node), ..Candidate::default() };
    ObservedMember { candidate, is_steady, has_introduced_itself: true, ..ObservedMember::default() }
}

fn observe(membership: &mut Membership, now_ms: u64, other: ObservedMember, has_backlog: bool) -> bool {
    let members = vec![member(1, true), other];
    let observation = Observation { time: ClusterTime::from_ms(LEAD_MS + now_ms), members, has_backlog };
    membership.handle_members(now_ms, &observation)
}

/// Returns the view of a node whose peer was silent from second 10 to second 20.
fn after_partition() -> Membership {
    let mut membership = Membership::new(NodeId(1), 2);
    observe(&mut membership, 0, member(2, true), false);
    observe(&mut membership, 10_000 + QUIET_MS, member(2, false), false);
    assert_eq!(membership.silent_since_ms(11_000, OTHER), 10_000);
    assert!(membership.lacks_members() && membership.may_miss_clients(15_000));
    observe(&mut membership, 20_000, member(2, true), true);
    membership
}

#[test]
fn unchanged_members_keep_existing_views() {
    let mut membership = Membership::new(NodeId(1), 2);
    assert!(observe(&mut membership, 0, member(2, true), false));
    let queues = Arc::clone(membership.queues());
    assert!(!observe(&mut membership, 200, member(2, true), true));
    assert_eq!(membership.number(), 1);
    assert!(Arc::ptr_eq(&queues, membership.queues()));
}

#[test]
fn queue_view_excludes_witnesses_and_unknown_members() {
    let witness = ObservedMember { is_witness: true, ..member(2, true) };
    let unknown = ObservedMember { has_introduced_itself: false, ..member(2, true) };
    for other in [witness, unknown] {
        let mut membership = Membership::new(NodeId(1), 2);
        observe(&mut membership, 0, other, false);
        assert_eq!((membership.sessions().nodes.len(), membership.queues().nodes.len()), (2, 1));
    }
}

#[test]
fn partition_span_covers_period_of_silence() {
    let membership = after_partition();
    let covers = |at_ms| membership.is_within_partition(20_000, ClusterTime::from_ms(LEAD_MS + at_ms));
    assert_eq!([9_000, 10_000, 19_999, 20_000].map(covers), [false, true, true, false]);
}

#[test]
fn healing_lasts_until_backlog_drains_or_timeout() {
    for (backlog_ms, healing_ms) in [(10_000, 10_000), (600_000, HEAL_TIMEOUT_MS)] {
        let mut membership = after_partition();
        let is_healed = |since_ms: &u64| {
            observe(&mut membership, 20_000 + since_ms, member(2, true), *since_ms < backlog_ms);
            !membership.is_healing(20_000 + since_ms)
        };
        let healed_ms = (0..700_000).step_by(MESH_TICK_MS as usize).find(is_healed);
        assert_eq!(healed_ms, Some(healing_ms + HEALING_MS - MESH_TICK_MS));
    }
}

#[test]
fn local_pause_is_detected_and_not_counted_as_peer_silence() {
    let mut membership = Membership::new(NodeId(1), 2);
    observe(&mut membership, 0, member(2, false), false);
    assert!(!membership.is_waking(60_000), "a slow disk may delay the first tick");
    assert!(!membership.handle_tick(60_000));
    let queues = Arc::clone(membership.queues());

    assert!(membership.is_waking(90_000));
    assert_eq!(membership.silent_since_ms(90_000, OTHER), 90_000, "any task may be the first to run");
    assert!(membership.handle_tick(90_000));
    assert!(membership.is_waking(90_000 + WAKING_MS - 1) && !membership.is_waking(90_000 + WAKING_MS));
    assert_eq!(membership.silent_since_ms(90_000, OTHER), 90_000);
    assert!(!Arc::ptr_eq(&queues, membership.queues()), "another node may now lead a queue");

    membership.end();
    assert!(!membership.is_waking(200_000));
}

#[test]
fn silent_node_backlog_is_awaited_for_ten_minutes() {
    let mut membership = Membership::new(NodeId(1), 2);
    observe(&mut membership, 0, member(2, true), false);
    let mut awaited_at = |now_ms| {
        observe(&mut membership, now_ms, member(2, false), false);
        membership.sessions().awaited.clone()
    };
    let silent_since_ms = 2 * SILENT_BACKLOG_MS;
    assert_eq!(awaited_at(silent_since_ms + QUIET_MS), [OTHER]);
    assert_eq!(awaited_at(silent_since_ms + SILENT_BACKLOG_MS - 1), [OTHER]);
    assert_eq!(awaited_at(silent_since_ms + SILENT_BACKLOG_MS), []);
}

#[test]
fn waking_is_extended_unless_peer_was_already_lost() {
    for (was_steady, waking_ms) in [(true, WAKING_MS_MAX), (false, WAKING_MS)] {
        let mut membership = Membership::new(NodeId(1), 2);
        observe(&mut membership, 0, member(2, was_steady), false);
        membership.handle_tick(LOST_MS);
        let is_awake = |since_ms: &u64| {
            membership.handle_tick(60_000 + since_ms);
            observe(&mut membership, 60_000 + since_ms, member(2, false), false);
            !membership.is_waking(60_000 + since_ms)
        };
        assert_eq!((0..60_000).step_by(100).find(is_awake), Some(waking_ms));
    }
}

#[test]
fn live_brokers_excludes_lost_nodes_and_applications() {
    let mut membership = after_partition();
    observe(&mut membership, 30_000 + QUIET_MS, member(2, false), false);
    assert_eq!([LOST_MS - 1, LOST_MS].map(|silence_ms| membership.live_brokers(30_000 + silence_ms).count()), [2, 1]);
    let mut program = member(2, true);
    program.candidate.is_program = true;
    observe(&mut membership, 40_000, program, false);
    assert!(membership.live_brokers(40_000).eq([NodeId(1)]));
}
