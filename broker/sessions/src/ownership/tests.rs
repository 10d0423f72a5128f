//! Tests for session ownership.

use super::*;

const A: NodeId = NodeId(1 << 32);
const B: NodeId = NodeId(2 << 32);
const C: NodeId = NodeId(3 << 32);

fn claim_by(node: NodeId, cluster_ms: u64) -> Stamp {
    claim::of(Stamp { time: ClusterTime::from_ms(cluster_ms), node })
}

fn row(leader: NodeId, is_connected: bool) -> SessionRow {
    SessionRow { leader: leader.0, is_connected, is_persistent: true, epoch: 7, ..SessionRow::default() }
}

fn connection(node: NodeId, cluster_ms: u64) -> LocalConnection {
    LocalConnection { node, claim: claim_by(node, cluster_ms), is_closing: false, is_waking: false }
}

#[test]
fn exactly_one_of_two_connections_yields() {
    for (at_a_ms, at_b_ms) in [(5, 6), (6, 5), (5, 5)] {
        let at_a = connection(A, at_a_ms);
        let at_b = connection(B, at_b_ms);
        let verdicts = [at_a.judge(Some(&row(B, true)), at_b.claim), at_b.judge(Some(&row(A, true)), at_a.claim)];
        assert!(
            verdicts.contains(&OwnershipDecision::Yield) && verdicts.contains(&OwnershipDecision::Replace),
            "{verdicts:?}"
        );
        assert_eq!(verdicts[1] == OwnershipDecision::Yield, at_a_ms > at_b_ms);
    }
}

#[test]
fn leader_reclaims_session_only_for_live_connection() {
    let live = connection(A, 5);
    let judge = |connection: LocalConnection| connection.judge(Some(&row(B, false)), claim::revise(live.claim, B));
    assert_eq!(judge(live), OwnershipDecision::TakeBack);
    assert_eq!(judge(LocalConnection { is_waking: true, ..live }), OwnershipDecision::Wait);
    assert_eq!(judge(LocalConnection { is_waking: true, is_closing: true, ..live }), OwnershipDecision::CancelWill);
    assert_eq!(live.judge(Some(&row(A, true)), live.claim), OwnershipDecision::Keep);
}

#[test]
fn expiry_starts_at_reported_disconnect_not_presumed_one() {
    let claim = claim_by(A, 5);
    let mut at_c = Ownership::new(C);
    assert_eq!(at_c.handle_row(100, &row(A, true), claim, None), RowEffect::NewTerms);
    assert_eq!(at_c.handle_row(150, &row(A, true), claim, Some(claim)), RowEffect::Known);
    assert_eq!((at_c.leader(), at_c.gone_at_ms), (A, None));

    let presumed = claim::revise(claim, B);
    at_c.handle_row(200, &row(B, false), presumed, Some(claim));
    at_c.handle_row(250, &row(B, false), claim::revise(presumed, B), Some(claim));
    assert_eq!(at_c.gone_at_ms, Some(200));

    at_c.handle_row(900, &row(A, false), claim::revise(claim, A), Some(claim));
    assert_eq!(at_c.gone_at_ms, Some(900));
}

#[test]
fn presumed_absence_is_ignored_by_node_that_missed_failover() {
    let claim = claim_by(A, 5);
    let mut at_c = Ownership::new(C);
    at_c.handle_row(100, &row(A, true), claim, None);
    let expired = SessionRow { is_presumed: true, absent_ms: 5_000, ..row(B, false) };
    at_c.handle_row(9_000, &expired, claim::revise(claim, B), Some(claim));
    assert_eq!(at_c.absent_ms(9_000), Some(0));
}

#[test]
fn leader_corrects_presumed_absence_only_if_it_kept_running() {
    let claim = claim_by(A, 5);
    let expired = SessionRow { is_presumed: true, absent_ms: 5_000, ..row(B, false) };
    let correct = |mut at_a: Ownership, was_cut_off| {
        at_a.correct(900, &expired, claim::revise(claim, B), was_cut_off).map(|row| (row.leader, row.absent_ms))
    };
    let mut running = Ownership::new(A);
    running.handle_connect();
    running.handle_disconnect(800, 0);
    assert_eq!(correct(running, false), Some((A.0, 100)));

    let mut restarted = Ownership::new(A);
    restarted.handle_disconnect(0, 0);
    restarted.handle_row(0, &row(A, true), claim, Some(claim));
    assert!(restarted.is_presumed());
    assert_eq!(correct(restarted.clone(), false), None);
    assert_eq!(correct(restarted, true), Some((A.0, 900)));
}

#[test]
fn move_starts_once_and_does_not_reset_expiry() {
    let old = claim_by(A, 5);
    let mut at_b = Ownership::new(B);
    at_b.handle_row(100, &row(A, false), old, None);
    assert!(at_b.begin_move(&row(A, false), old, ClusterTime::ZERO));
    assert!(!at_b.begin_move(&row(A, false), old, ClusterTime::ZERO), "a second CONNECT must wait for the same move");

    let new = claim_by(B, 9);
    at_b.handle_row(900, &row(B, false), new, Some(old));
    assert!(at_b.is_leader());
    assert_eq!(at_b.gone_at_ms, Some(100));

    at_b.end_move();
    assert!(!at_b.begin_move(&row(B, false), new, new.time), "the last connection was on this node");
}

#[test]
fn partitioned_nodes_pick_same_epoch_unless_clean_start() {
    let ended = (None, claim_by(C, 50));
    let [at_a, at_b] = [claim_by(A, 60), claim_by(B, 70)].map(|claim| first_epoch(claim, false, Some(&ended)));
    assert_eq!((at_a, at_b), (51, 51));
    let clean = SessionRow { epoch: first_epoch(claim_by(B, 70), true, Some(&ended)), ..row(B, true) };
    assert!(!continues(Some(&clean), at_a));
    assert!(continues(Some(&SessionRow { epoch: at_a, ..row(A, true) }), clean.epoch));
}

#[test]
fn only_unsubscribe_removes_subscription() {
    let claim = claim_by(A, 5);
    let own = Some(&b"own"[..]);
    let value = [&7_u64.to_le_bytes()[..], b"new"].concat();
    assert_eq!(merge_subscription(7, own, Some((None, claim))), SubscriptionStep::Remove);
    assert_eq!(merge_subscription(7, own, Some((None, claim::revise(claim, B)))), SubscriptionStep::Restore(b"own"));
    assert_eq!(merge_subscription(7, own, Some((Some(&value), claim))), SubscriptionStep::Set(b"new"));
    assert_eq!(
        merge_subscription(8, None, Some((Some(&value), claim))),
        SubscriptionStep::Keep,
        "a subscription from an older session must be ignored"
    );
}
