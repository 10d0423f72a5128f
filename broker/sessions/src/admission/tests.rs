//! Tests for message admission.

use primer_mesh::{
    copies::placement::{Candidate, ClusterView},
    message_id::MessageIdSet,
};

use super::*;
use crate::{SessionReplica, limits::PARKING_DISTANCE};

const OWN: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);
const FAILED: Refused = Refused::DiskFailed;

fn arrival(number: u64, is_first: bool) -> HolderArrival {
    let path = DeliveryPath::Published { is_merging: false };
    HolderArrival { message_id: MessageId { writer: 9, number }, path, is_first }
}

/// Returns the replica on a session's leader, whose disk has failed.
fn replica_on_failed_leader() -> (SessionReplica, ClusterView) {
    let candidate = |node| Candidate { node, is_unwritable: node == OWN, ..Candidate::default() };
    let view =
        ClusterView { own: OWN, nodes: vec![candidate(OWN), candidate(OTHER)], copies: 2, ..ClusterView::default() };
    let mut replica = SessionReplica::new(1, MessageIdSet::default());
    replica.place(&view, "pump", OWN);
    (replica, view)
}

#[test]
fn failed_leader_rejects_only_if_all_copies_are_required() {
    let (mut replica, view) = replica_on_failed_leader();
    let mut strict = replica.address(&view, UnderReplicated::Wait).unwrap();
    assert!(replica.handle_own_refusal(OWN, &mut strict));

    let mut ordinary = replica.address(&view, UnderReplicated::Accept).unwrap();
    assert_eq!(
        (ordinary.message_id, ordinary.first),
        (strict.message_id, Some(OTHER)),
        "a rejected message must not leave a gap"
    );
    assert!(!replica.handle_own_refusal(OWN, &mut ordinary) && ordinary.counts_as_under_replicated());
}

#[test]
fn non_deciding_holder_uses_memory_for_connected_client() {
    let storage = |is_first, disk, is_connected, under_replicated| {
        arrival(1, is_first).storage(disk, is_connected, || under_replicated)
    };
    let failed = DiskHealth::Refusing(FAILED);
    assert_eq!(storage(false, failed, true, UnderReplicated::Accept), StorageTarget::Memory(FAILED));
    assert_eq!(storage(false, DiskHealth::Hung, true, UnderReplicated::Accept), StorageTarget::Memory(FAILED));
    assert_eq!(storage(false, failed, false, UnderReplicated::Accept), StorageTarget::Nowhere(FAILED));
    assert_eq!(storage(false, failed, true, UnderReplicated::Wait), StorageTarget::Nowhere(FAILED));
    assert_eq!(storage(true, failed, true, UnderReplicated::Accept), StorageTarget::Nowhere(FAILED));
    assert_eq!(storage(true, DiskHealth::Hung, true, UnderReplicated::Accept), StorageTarget::Disk);
}

#[test]
fn full_follower_drops_nothing_and_preserves_order() {
    let (mut replica, _) = replica_on_failed_leader();
    let full = Refused::QueueFull;
    assert_eq!(replica.take_in(0, arrival(1, false), Err(full), 0), IntakeAction::Miss(full));
    assert_eq!(replica.take_in(0, arrival(2, false), Ok(()), 0), IntakeAction::Keep(PARKING_DISTANCE));
    assert_eq!(replica.take_in(0, arrival(3, true), Err(full), 0), IntakeAction::ByPolicy(PARKING_DISTANCE));
}
