//! Tests of the decisions about one message.

use super::*;
use crate::{
    limits::PARKING_DISTANCE,
    session::{Candidate, MessageIdSet, SessionReplica, View},
};

const OWN: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);
const FAILED: Refused = Refused::DiskFailed;

fn arrival(number: u64, is_first: bool) -> Arrival {
    let path = DeliveryPath::Published { is_merging: false };
    Arrival { message_id: MessageId { writer: 9, number }, path, is_first }
}

/// Returns the replica at the leader of a session. The disk of the leader has failed.
fn at_failed_leader() -> (SessionReplica, View) {
    let candidate = |node| Candidate { node, is_unwritable: node == OWN, ..Candidate::default() };
    let view = View { own: OWN, nodes: vec![candidate(OWN), candidate(OTHER)], copies: 2, ..View::default() };
    let mut replica = SessionReplica::new(1, MessageIdSet::default());
    replica.place(&view, "pump", OWN);
    (replica, view)
}

#[test]
fn a_failed_leader_refuses_only_what_needs_all_copies() {
    let (mut replica, view) = at_failed_leader();
    let mut strict = replica.address(&view, UnderReplicated::Wait).unwrap();
    assert!(replica.handle_own_refusal(OWN, &mut strict));

    let mut ordinary = replica.address(&view, UnderReplicated::Accept).unwrap();
    assert_eq!(
        (ordinary.message_id, ordinary.first),
        (strict.message_id, Some(OTHER)),
        "a refused message leaves no gap"
    );
    assert!(!replica.handle_own_refusal(OWN, &mut ordinary) && ordinary.counts_as_under_replicated());
}

#[test]
fn memory_serves_a_connected_client_if_another_holder_decides() {
    let storage = |is_first, disk, is_connected, short| arrival(1, is_first).storage(disk, is_connected, || short);
    let failed = DiskHealth::Refusing(FAILED);
    assert_eq!(storage(false, failed, true, UnderReplicated::Accept), Storage::Memory(FAILED));
    assert_eq!(storage(false, DiskHealth::Hung, true, UnderReplicated::Accept), Storage::Memory(FAILED));
    assert_eq!(storage(false, failed, false, UnderReplicated::Accept), Storage::Nowhere(FAILED));
    assert_eq!(storage(false, failed, true, UnderReplicated::Wait), Storage::Nowhere(FAILED));
    assert_eq!(storage(true, failed, true, UnderReplicated::Accept), Storage::Nowhere(FAILED));
    assert_eq!(storage(true, DiskHealth::Hung, true, UnderReplicated::Accept), Storage::Disk);
}

#[test]
fn a_follower_without_room_drops_nothing_and_keeps_the_order() {
    let (mut replica, _) = at_failed_leader();
    let full = Refused::QueueFull;
    assert_eq!(replica.take_in(0, arrival(1, false), Err(full), 0), Intake::Miss(full));
    assert_eq!(replica.take_in(0, arrival(2, false), Ok(()), 0), Intake::Keep(PARKING_DISTANCE));
    assert_eq!(replica.take_in(0, arrival(3, true), Err(full), 0), Intake::ByPolicy(PARKING_DISTANCE));
}
