//! Tests of the decisions about one message.

use super::*;
use crate::limits::PARKING_DISTANCE;
use crate::replica::{Candidate, DotSet};

const OWN: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);
const FAILED: Refused = Refused::DiskFailed;

fn arrival(number: u64, is_first: bool) -> Arrival {
    let supply = Supply::Published { is_merging: false };
    Arrival { dot: Dot { actor: 9, number }, supply, is_first }
}

/// Returns the replica at the home of a session. The disk of the home has failed.
fn at_failed_home() -> (Replica, View) {
    let candidate = |node| Candidate { node, is_unwritable: node == OWN, ..Candidate::default() };
    let view = View { own: OWN, nodes: vec![candidate(OWN), candidate(OTHER)], awaited: Vec::new(), copies: 2 };
    let mut replica = Replica::new(1, DotSet::default());
    replica.place(&view, "pump", OWN);
    (replica, view)
}

#[test]
fn a_failed_home_refuses_only_what_needs_all_copies() {
    let (mut replica, view) = at_failed_home();
    let mut strict = replica.address(&view, Short::Wait).unwrap();
    assert!(replica.handle_own_refusal(OWN, &mut strict));

    let mut ordinary = replica.address(&view, Short::Accept).unwrap();
    assert_eq!((ordinary.dot, ordinary.first), (strict.dot, Some(OTHER)), "a refused message leaves no gap");
    assert!(!replica.handle_own_refusal(OWN, &mut ordinary) && ordinary.counts_as_short());
}

#[test]
fn memory_serves_a_connected_client_if_another_holder_decides() {
    let storage = |is_first, disk, is_connected, short| arrival(1, is_first).storage(disk, is_connected, || short);
    let failed = DiskHealth::Refusing(FAILED);
    assert_eq!(storage(false, failed, true, Short::Accept), Storage::Memory(FAILED));
    assert_eq!(storage(false, DiskHealth::Hung, true, Short::Accept), Storage::Memory(FAILED));
    assert_eq!(storage(false, failed, false, Short::Accept), Storage::Nowhere(FAILED));
    assert_eq!(storage(false, failed, true, Short::Wait), Storage::Nowhere(FAILED));
    assert_eq!(storage(true, failed, true, Short::Accept), Storage::Nowhere(FAILED));
    assert_eq!(storage(true, DiskHealth::Hung, true, Short::Accept), Storage::Disk);
}

#[test]
fn a_follower_without_room_drops_nothing_and_keeps_the_order() {
    let (mut replica, _) = at_failed_home();
    let full = Refused::QueueFull;
    assert_eq!(replica.take_in(0, arrival(1, false), Err(full), 0), Intake::Miss(full));
    assert_eq!(replica.take_in(0, arrival(2, false), Ok(()), 0), Intake::Keep(PARKING_DISTANCE));
    assert_eq!(replica.take_in(0, arrival(3, true), Err(full), 0), Intake::ByPolicy(PARKING_DISTANCE));
}

#[test]
fn the_publishers_node_stands_in_unless_every_copy_is_required() {
    for answer in [None, Some(Err(NOT_HELD))] {
        assert_eq!(Reaction::to(answer, Short::Wait, true), Reaction::StandIn);
        assert_eq!(Reaction::to(answer, Short::Reject, true), Reaction::Reject);
    }
    assert_eq!(Reaction::to(Some(Err(FAILED)), Short::Accept, true), Reaction::Withdraw(FAILED));
}
