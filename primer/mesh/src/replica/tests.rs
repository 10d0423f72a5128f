use proptest::prelude::*;

use super::{
    wire::{Message as _, Runs, SessionReport},
    *,
};
use crate::limits::{
    ASK_PATIENCE_MS, DEFERRAL_DISTANCE, DEFERRAL_MS, EMPTY_PAGES_MAX, FETCH_PATIENCE_MS, PARKING_DISTANCE,
};

const OTHER: NodeId = NodeId(2);
const PUBLISHED: Supply = Supply::Published(Sender { node: OTHER, is_merging: false });

/// Returns the home of a session with this many messages, at the positions from 0.
fn home(messages: u64) -> (Replica, View) {
    let candidate = |node| Candidate {
        node,
        term: 0,
        steady_since_ms: 0,
        zone: String::new(),
        is_draining: false,
        is_full: false,
        is_unwritable: false,
        is_unsteady: false,
    };
    let view = View { own: NodeId(1), nodes: vec![candidate(NodeId(1)), candidate(OTHER)], copies: 2 };
    let mut replica = Replica::new(7, DotSet::default());
    replica.place(&view, "a", view.own);
    for position in 0..messages {
        let dot = replica.next_dot();
        replica.insert(position, dot);
    }
    (replica, view)
}

/// Regression: the many runs were forgotten, and a node that had been off brought acknowledged messages back.
#[test]
fn messages_that_expire_between_others_are_not_forgotten() {
    let (mut replica, view) = home(4_000);
    for first in [1, 0] {
        (first..4_000).step_by(2).for_each(|position| replica.finish(position));
        assert!(replica.poll(0, &view)[0].1.done.runs().len() <= RUNS_PER_ACTOR_MAX);
    }
    assert_eq!(replica.report(Purpose::Offer).done.len(), 4_000);
}

#[test]
fn restarts_of_other_nodes_take_bounded_memory_and_spare_an_active_actor() {
    let (mut replica, view) = home(0);
    let active = Dot { actor: 1, number: 1 };
    let mut report = replica.report(Purpose::Progress);
    replica.admit(0, active, PUBLISHED);
    (1..1_000).for_each(|actor| report.done.insert(Dot { actor, number: 1 }));
    replica.handle_report(&view, OTHER, &report);
    replica.poll(0, &view);
    assert_eq!(replica.report(Purpose::Offer).done.len(), DONE_RUNS_MAX as u64);
    assert!(replica.is_done(active));
}

#[test]
fn a_message_is_found_even_before_an_older_message() {
    let (mut replica, _) = home(1_000);
    let early = replica.next_dot();
    replica.finish(3);
    replica.insert(3, early);
    let mut wanted = DotSet::default();
    wanted.insert_run(early.with(999), u64::MAX);
    assert_eq!(replica.find(&wanted).map(|(position, _)| position).collect::<Vec<_>>(), [998, 999, 3]);
}

/// Regression: the home said "ready" after its follower had evicted confirmed copies.
#[test]
fn a_copy_that_is_lost_after_its_receipt_is_owed_again() {
    let (mut follower, _) = home(3);
    let (mut home, view) = home(3);
    follower.lose(0, 1);
    let reports = follower.poll(0, &View { own: OTHER, ..view.clone() });
    assert!(home.is_in_step());
    reports.iter().for_each(|(_, report)| assert!(home.handle_report(&view, OTHER, report).is_empty()));
    assert!(!home.is_in_step());
}

/// Regression: a node without room had searched in vain for a missed message. The search was about to end when the room
/// came back, and a new message overtook the missed ones.
#[test]
fn a_message_waits_for_older_ones_even_at_the_end_of_a_search() {
    let (mut replica, view) = home(0);
    let view = View { nodes: view.nodes[..1].to_vec(), ..view }; // no answer is awaited
    let missed = Dot { actor: 1, number: 1 };
    replica.miss(0, missed);
    replica.poll(OFFER_PAUSE_MS_MIN, &view);
    let end_ms = OFFER_PAUSE_MS_MIN + crate::limits::GAP_PATIENCE_MS;
    assert_eq!(replica.admit(end_ms - 1, missed.with(3), PUBLISHED), Admission::Park(2));
    replica.insert(2, missed.with(3));
    replica.poll(end_ms, &view);
    assert!(replica.is_catching_up());
    replica.poll(end_ms + crate::limits::GAP_PATIENCE_MS, &view);
    assert!(!replica.is_catching_up(), "the wait is bounded");
}

/// Returns a replica that has got the sixth message of `OTHER` just after a reunion, and no offer yet.
fn with_a_deferred_message() -> (Replica, View) {
    let (mut replica, view) = home(0);
    let sixth = Dot { actor: 1, number: 6 };
    let supply = Supply::Published(Sender { node: OTHER, is_merging: true });
    assert_eq!(replica.admit(0, sixth, supply), Admission::Park(DEFERRAL_DISTANCE + 5));
    replica.insert(DEFERRAL_DISTANCE + 5, sixth);
    (replica, view)
}

#[test]
fn a_deferred_message_waits_over_cuts_and_late_answers_but_not_for_ever() {
    let (mut replica, whole) = with_a_deferred_message();
    let alone = View { nodes: whole.nodes[..1].to_vec(), ..whole.clone() };
    replica.poll(10_000, &alone);
    assert_eq!(replica.take_released(), Some(0..PARKING_DISTANCE));
    let own = replica.next_dot();
    let local = Supply::Published(Sender { node: whole.own, is_merging: false });
    assert_eq!(replica.admit(10_000, own, local), Admission::Append);

    // The node returns, does not answer the question in time, and falls silent again.
    replica.poll(20_000, &whole);
    let reports = replica.poll(20_000 + ASK_PATIENCE_MS, &whole);
    assert!(matches!(&*reports, [(OTHER, Report { purpose: Purpose::Fetch, held, .. })] if held.len() == 5));
    replica.poll(10_000 + DEFERRAL_MS - 1, &alone);
    assert!(replica.is_suspended());
    replica.poll(10_000 + DEFERRAL_MS, &alone);
    assert!(!replica.is_catching_up());
}

/// Returns a replica that has asked `OTHER` for the five messages before a deferred one, and the report of `OTHER`.
fn fetching() -> (Replica, View, Report) {
    let (mut replica, view) = with_a_deferred_message();
    let mut offer = replica.report(Purpose::Offer);
    offer.held.insert_run(Dot { actor: 1, number: 1 }, 5);
    replica.handle_report(&view, OTHER, &offer);
    assert!(replica.poll(0, &view).iter().any(|(_, report)| report.purpose == Purpose::Fetch));
    (replica, view, Report { purpose: Purpose::Fetched, ..offer })
}

/// Regression: at 10 kB/s a page took longer than the wait for it, and the newer messages overtook the backlog.
#[test]
fn a_slow_page_is_waited_for_as_long_as_its_messages_arrive() {
    let (mut replica, view, _) = fetching();
    for number in 1..5 {
        let now_ms = number * (FETCH_PATIENCE_MS - 1);
        let dot = Dot { actor: 1, number };
        assert_eq!(replica.admit(now_ms, dot, Supply::Repaired), Admission::Append);
        replica.insert(number, dot);
        replica.poll(now_ms + 1, &view);
        replica.poll(now_ms + 1 + ASK_PATIENCE_MS, &view);
        assert!(replica.is_catching_up(), "after {number} messages");
    }
}

#[test]
fn an_empty_page_is_requested_again_a_few_times() {
    let (mut replica, view, fetched) = fetching();
    let is_requested = |_: &u32| {
        replica.handle_report(&view, OTHER, &fetched);
        replica.poll(0, &view).iter().any(|(_, report)| report.purpose == Purpose::Fetch)
    };
    assert_eq!((0..100).take_while(is_requested).count(), EMPTY_PAGES_MAX as usize);
}

/// The older messages may be at a silent third node.
#[test]
fn a_publisher_on_this_side_of_a_cut_does_not_wait_for_its_backlog() {
    let (mut replica, view) = with_a_deferred_message();
    replica.poll(10_000, &view);
    replica.poll(10_000 + ASK_PATIENCE_MS, &view);
    assert!(!replica.is_catching_up());
}

fn number() -> impl Strategy<Value = u64> {
    prop_oneof![0..12_u64, Just(7), u64::MAX - 2..=u64::MAX]
}

fn dots() -> impl Strategy<Value = DotSet> {
    prop::collection::vec(number(), 0..13).prop_map(|numbers| DotSet::from(&Runs { numbers }))
}

proptest! {
    #[test]
    fn any_reports_and_dots_of_a_peer_survive_the_wire_and_do_no_harm(
        steps in prop::collection::vec((0..9_usize, dots(), dots(), number(), number()), 0..20),
    ) {
        use Purpose::*;
        let (mut replica, view) = home(10);
        for ((kind, done, held, actor, number), position) in steps.into_iter().zip(10..) {
            let purpose = [Progress, Offer, Receipt, Ask(number), Answer(number), Fetch, Fetched, Withdraw, Lost][kind];
            let report = Report { purpose, done, held };
            let dot = Dot { actor, number };
            let bytes = SessionReport::new("a", 0, &report, None).encode_to_vec();
            prop_assert_eq!(&SessionReport::decode(&*bytes).unwrap().report().unwrap(), &report);
            replica.handle_report(&view, OTHER, &report);
            let is_new = replica.admit(0, dot, [PUBLISHED, Supply::Repaired][kind % 2]) != Admission::Known;
            prop_assert_eq!(replica.insert(position, dot), is_new);
            replica.poll(position * 400, &view);
            prop_assert!(replica.messages().all(|(_, dot)| !replica.is_done(dot)));
        }
    }
}
