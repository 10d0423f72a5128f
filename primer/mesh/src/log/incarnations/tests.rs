//! Tests for tracking the incarnations that a node sees.

use super::*;
use crate::copies::placement::Candidate;

const OWN: IncarnationId = 10;
const OTHER: IncarnationId = 20;

fn incarnations() -> Incarnations {
    Incarnations::new(0, NodeIdentity { incarnation: OWN, ..NodeIdentity::default() }, 5, 1_000)
}

fn member(node: u64, is_steady: bool, logs: Option<LogMember>) -> ObservedMember {
    let candidate = Candidate { node: NodeId(node), ..Candidate::default() };
    ObservedMember { candidate, is_steady, logs, ..ObservedMember::default() }
}

fn other(incarnation: IncarnationId, previous_start: u64, start: u64) -> ObservedMember {
    member(2, true, Some(LogMember { incarnation, start, previous_start, ..LogMember::default() }))
}

fn observe(incarnations: &mut Incarnations, others: &[ObservedMember]) -> ReachableNodes {
    let members = [&[member(1, true, None)], others].concat();
    incarnations.observe(
        0,
        Some(ClusterSnapshot { absent: &[], members: &members, is_ready: true, voters_max: 3 }),
        |_| false,
    )
}

#[test]
fn disk_missing_known_start_is_outdated() {
    let mut incarnations = incarnations();
    observe(&mut incarnations, &[other(OTHER, 1, 2)]);
    assert!(observe(&mut incarnations, &[other(OTHER, 2, 3)]).all_reachable);
    let reach = observe(&mut incarnations, &[other(OTHER, 2, 4)]);
    assert_eq!((reach.outdated.len(), reach.view.get(OTHER), reach.all_reachable), (1, None, false));
}

#[test]
fn incarnation_ends_on_new_disk_or_departure_but_not_silence() {
    let silent = ObservedMember { is_steady: false, ..other(OTHER, 1, 2) };
    for (others, has_ended) in [(vec![silent], false), (vec![other(21, 0, 3)], true), (Vec::new(), true)] {
        let mut incarnations = incarnations();
        observe(&mut incarnations, &[other(OTHER, 1, 2)]);
        assert_eq!(observe(&mut incarnations, &others).view.ended.contains(&OTHER), has_ended);
    }
}

#[test]
fn joining_node_founds_only_with_peer_that_started_later() {
    let mut incarnations = incarnations();
    incarnations.own.wants_directory = true;
    assert!(!observe(&mut incarnations, &[]).must_found);
    assert!(!observe(&mut incarnations, &[other(OTHER, 0, 4)]).must_found);
    assert!(observe(&mut incarnations, &[other(OTHER, 4, 6)]).must_found);
}

#[test]
fn new_member_is_expected_until_identified_or_lost() {
    let mut incarnations = incarnations();
    let mut expects = |now_ms, newcomer| {
        let members = [member(1, true, None), newcomer];
        let cluster = ClusterSnapshot { absent: &[], members: &members, is_ready: true, voters_max: 3 };
        incarnations.observe(now_ms, Some(cluster), |_| false).view.expects_peer
    };
    assert!(expects(60_000, member(2, true, None)));
    assert!(!expects(60_100, other(OTHER, 1, 2)));
    assert!(expects(70_000, member(3, false, None)));
    assert!(!expects(70_000 + LOST_MS, member(3, false, None)));
}
