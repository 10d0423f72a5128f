use primer_core::time::ClusterTime;
use proptest::prelude::*;

use super::{
    wire::{Message as _, Runs, SessionReport},
    *,
};
use crate::limits::{ASK_TIMEOUT_MS, EMPTY_PAGES_MAX, FETCH_TIMEOUT_MS, GAP_TIMEOUT_MS, PARKING_DISTANCE};

const OTHER: NodeId = NodeId(2);
const MESSAGE_ID: MessageId = MessageId { writer: 3, number: 9 };
const PUBLISHED: DeliveryPath = DeliveryPath::Published { is_merging: false };

/// Returns the leader of a session with this many messages, at the positions from 0.
fn leader(messages: u64) -> (SessionReplica, View) {
    let candidate = |node| Candidate {
        is_restarting: false,
        node,
        term: 0,
        steady_since_ms: 0,
        zone: String::new(),
        is_draining: false,
        is_full: false,
        is_unwritable: false,
        is_unsteady: false,
        is_program: false,
    };
    let view =
        View { own: NodeId(1), nodes: vec![candidate(NodeId(1)), candidate(OTHER)], copies: 2, ..View::default() };
    let mut replica = SessionReplica::new(7, MessageIdSet::default());
    replica.place(&view, "a", view.own);
    for position in 0..messages {
        let message_id = replica.next_message_id();
        replica.insert(position, message_id);
    }
    (replica, view)
}

/// Regression: the many runs were forgotten, and a node that had been off brought acknowledged messages back.
#[test]
fn messages_that_expire_between_others_are_not_forgotten() {
    let (mut replica, view) = leader(4_000);
    for first in [1, 0] {
        (first..4_000).step_by(2).for_each(|position| replica.finish(position));
        assert!(replica.poll(0, &view)[0].1.done.run_count() <= RUNS_PER_WRITER_MAX);
    }
    assert_eq!(replica.report(Purpose::Offer).done.len(), 4_000);
}

#[test]
fn restarts_of_other_nodes_take_bounded_memory_and_spare_an_active_writer() {
    let (mut replica, view) = leader(0);
    let active = MessageId { writer: 1, number: 1 };
    let mut report = replica.report(Purpose::Progress);
    replica.admit(0, active, PUBLISHED, 0);
    (1..1_000).for_each(|writer| report.done.insert(MessageId { writer, number: 1 }));
    replica.handle_report(&view, OTHER, &report);
    replica.poll(0, &view);
    assert_eq!(replica.report(Purpose::Offer).done.len(), DONE_RUNS_MAX as u64);
    assert!(replica.is_done(active));
}

#[test]
fn a_message_is_found_even_before_an_older_message() {
    let (mut replica, _) = leader(1_000);
    let early = replica.next_message_id();
    replica.finish(3);
    replica.insert(3, early);
    let mut wanted = MessageIdSet::default();
    wanted.insert_run(early.with(999), u64::MAX);
    assert_eq!(replica.find(&wanted).map(|(position, _)| position).collect::<Vec<_>>(), [3, 998, 999]);
}

/// Regression: the leader said "ready" after its follower had evicted confirmed copies.
#[test]
fn a_copy_that_is_lost_after_its_receipt_is_owed_again() {
    let (mut follower, _) = leader(3);
    let (mut leader, view) = leader(3);
    follower.lose(0, 1);
    let reports = follower.poll(0, &View { own: OTHER, ..view.clone() });
    assert!(leader.is_in_step());
    reports.iter().for_each(|(_, report)| assert!(leader.handle_report(&view, OTHER, report).is_empty()));
    assert!(!leader.is_in_step());
}

/// Regression: a node without room had searched in vain for a missed message. The search was about to end when the room
/// came back, and a new message overtook the missed ones.
#[test]
fn a_message_waits_for_older_ones_even_at_the_end_of_a_search() {
    let (mut replica, view) = leader(0);
    let view = View { nodes: view.nodes[..1].to_vec(), ..view }; // no answer is awaited
    let missed = MessageId { writer: 1, number: 1 };
    replica.miss(0, missed);
    replica.poll(OFFER_PAUSE_MS.first, &view);
    let end_ms = OFFER_PAUSE_MS.first + GAP_TIMEOUT_MS;
    assert_eq!(replica.admit(end_ms - 1, missed.with(3), PUBLISHED, 0), Some(PARKING_DISTANCE));
    replica.insert(PARKING_DISTANCE, missed.with(3));
    replica.poll(end_ms, &view);
    assert!(replica.is_catching_up());
    replica.poll(end_ms + GAP_TIMEOUT_MS, &view);
    assert!(!replica.is_catching_up(), "the wait is bounded");
}

/// Returns a message that was published at `OTHER`.
fn of_other(number: u64) -> MessageId {
    MessageId { writer: new_writer(ClusterTime::from_ms(5_000), OTHER, 0), number }
}

/// Returns the view while `OTHER` is silent.
fn cut_off(whole: &View) -> View {
    View { nodes: whole.nodes[..1].to_vec(), awaited: vec![OTHER], ..whole.clone() }
}

fn hold(replica: &mut SessionReplica, now_ms: u64, message_id: MessageId, path: DeliveryPath) {
    let end = replica.messages().last().map_or(0, |(position, _)| position + 1);
    let position = replica.admit(now_ms, message_id, path, end).unwrap();
    replica.insert(position, message_id);
}

/// Returns the numbers of the messages that the client gets now, and acknowledges.
fn deliver(replica: &mut SessionReplica, now_ms: u64) -> Vec<u64> {
    let mut queue: BTreeMap<u64, MessageId> = replica.messages().collect();
    let next = || {
        let position = replica.next_to_send(now_ms, |from| queue.range(from..).next().map(|(at, _)| *at))?;
        replica.finish(position);
        queue.remove(&position).map(|message_id| message_id.number)
    };
    std::iter::from_fn(next).collect()
}

/// Lets a client wait through one search that no node answers. Returns what it gets afterwards.
fn search(replica: &mut SessionReplica, now_ms: u64, view: &View) -> Vec<u64> {
    replica.place(view, "a", view.own);
    assert_eq!(deliver(replica, now_ms), [0; 0]);
    for waited_ms in [GAP_TIMEOUT_MS / 2, FETCH_TIMEOUT_MS + GAP_TIMEOUT_MS] {
        replica.poll(now_ms + waited_ms, view);
    }
    deliver(replica, now_ms + FETCH_TIMEOUT_MS + GAP_TIMEOUT_MS)
}

/// Returns a replica that has got the sixth message of `OTHER` just after a reunion, and no offer yet.
fn behind_a_backlog() -> (SessionReplica, View) {
    let (mut replica, view) = leader(0);
    hold(&mut replica, 0, of_other(6), DeliveryPath::Published { is_merging: true });
    (replica, view)
}

/// Regression: a node without room had taken later messages before older ones, and its client got them that way.
#[test]
fn messages_go_in_the_order_of_their_numbers_wherever_they_are_in_the_queue() {
    let (mut replica, _) = leader(0);
    for (position, number) in (0..).zip([4, 5, 2, 1, 3]) {
        replica.insert(position, of_other(number));
    }
    assert_eq!(deliver(&mut replica, 0), [1, 2, 3, 4, 5]);
    assert_eq!(in_sending_order(&[0, 1, 2, 3], |at| (at != 1).then(|| of_other(9 - at))), [3, 1, 2, 0]);
}

#[test]
fn fetched_messages_go_before_the_new_ones_of_other_writers() {
    let (mut replica, view) = leader(0);
    let alone = cut_off(&view);
    replica.catch_up();
    hold(&mut replica, 0, MessageId { writer: 1, number: 1 }, PUBLISHED);
    (1..=2).for_each(|number| hold(&mut replica, 0, of_other(number), DeliveryPath::Repaired));
    assert_eq!(deliver(&mut replica, 0), [1, 2]);
    replica.poll(0, &alone);
    assert_eq!(deliver(&mut replica, 0), [1]);
}

/// Regression: a publisher went from `OTHER` to this node and back, and its client got the spare copy first.
#[test]
fn a_spare_copy_takes_its_place_among_the_fetched_messages() {
    let (mut replica, view) = leader(0);
    let spare = replica.next_message_id();
    hold(&mut replica, 0, spare, DeliveryPath::Spare);
    replica.catch_up();
    assert_eq!(deliver(&mut replica, 0), [0; 0]);

    let at_holder = [of_other(1), of_other(2), spare, of_other(3)];
    let (_, question) =
        replica.poll(0, &view).into_iter().find(|(_, report)| report.purpose != Purpose::Offer).unwrap();
    let Purpose::Ask(round) = question.purpose else { panic!("{question:?}") };
    let mut answer = Report::empty(Purpose::Answer(round));
    at_holder.into_iter().for_each(|message_id| answer.held.insert(message_id));
    replica.handle_report(&view, OTHER, &answer);
    let fetch = Report { purpose: Purpose::Fetch, ..answer };
    assert!(replica.poll(0, &view).contains(&(OTHER, fetch)));

    for message_id in at_holder {
        let arrival = Arrival { message_id, path: DeliveryPath::Repaired, is_first: false };
        assert_eq!(replica.replace_spare(arrival, true), (message_id == spare).then_some(0));
        hold(&mut replica, 0, message_id, DeliveryPath::Repaired);
    }
    assert_eq!(deliver(&mut replica, 0), [1, 2, 1, 3]);
}

/// Polls a replica that is short of space, and answers its questions with `at_peer`. Returns true if it requests a page.
fn requests_page(replica: &mut SessionReplica, now_ms: u64, view: &View, at_peer: &[u64]) -> bool {
    let mut is_requested = false;
    for _ in 0..2 {
        replica.set_fetch_mode(FetchMode::Paced);
        for (_, report) in replica.poll(now_ms, view) {
            is_requested |= report.purpose == Purpose::Fetch;
            if let Purpose::Ask(round) = report.purpose {
                replica.handle_report(view, OTHER, &peer_report(Purpose::Answer(round), at_peer));
            }
        }
    }
    is_requested
}

fn peer_report(purpose: Purpose, held: &[u64]) -> Report {
    let mut report = Report::empty(purpose);
    held.iter().for_each(|number| report.held.insert(of_other(*number)));
    report
}

/// Regression: a session copied its peer's whole backlog onto a full disk, which evicted newer messages.
#[test]
fn full_disk_requests_page_only_when_client_is_idle() {
    let (mut replica, view) = leader(0);
    let at_peer = [1, 2];
    replica.catch_up();
    assert!(requests_page(&mut replica, 0, &view, &at_peer));
    hold(&mut replica, 0, of_other(1), DeliveryPath::Repaired);
    replica.handle_report(&view, OTHER, &peer_report(Purpose::Fetched, &at_peer));

    assert!(!requests_page(&mut replica, 2 * FETCH_TIMEOUT_MS, &view, &at_peer));
    assert_eq!(deliver(&mut replica, 2 * FETCH_TIMEOUT_MS), [1]);
    assert!(requests_page(&mut replica, 2 * FETCH_TIMEOUT_MS, &view, &at_peer));
}

/// Regression: each declined catch-up left a jump in the positions. The sparse backlog then used so much memory that
/// eviction stopped sparing small users.
#[test]
fn declined_catch_up_keeps_positions_contiguous() {
    let (mut replica, view) = leader(0);
    replica.set_fetch_mode(FetchMode::Declined);
    replica.handle_report(&view, OTHER, &peer_report(Purpose::Offer, &[1]));
    assert!(replica.is_catching_up());
    let message_id = replica.next_message_id();
    assert_eq!(replica.admit(0, message_id, PUBLISHED, 5), Some(5));
}

/// Regression: fetched messages waited behind an evicted one until the whole backlog had been fetched.
#[test]
fn catch_up_skips_all_evicted_messages_in_one_search() {
    let (mut replica, view) = leader(0);
    let at_peer = Vec::from_iter((1..=5_000).map(|number| 2 * number));
    replica.catch_up();
    assert!(requests_page(&mut replica, 0, &view, &at_peer));
    hold(&mut replica, 0, of_other(2), DeliveryPath::Repaired);
    replica.handle_report(&view, OTHER, &peer_report(Purpose::Fetched, &at_peer));
    assert_eq!(deliver(&mut replica, 0), [0; 0]);

    for now_ms in [0, GAP_TIMEOUT_MS - 1, GAP_TIMEOUT_MS] {
        assert!(!requests_page(&mut replica, now_ms, &view, &at_peer));
    }
    assert_eq!(deliver(&mut replica, GAP_TIMEOUT_MS), [2]);
    assert!(requests_page(&mut replica, GAP_TIMEOUT_MS, &view, &at_peer));
    hold(&mut replica, GAP_TIMEOUT_MS, of_other(4), DeliveryPath::Repaired);
    assert_eq!(deliver(&mut replica, GAP_TIMEOUT_MS), [4]);
}

#[test]
fn a_node_that_becomes_a_holder_parks_new_messages_behind_its_spare_copies() {
    let (mut replica, _) = leader(0);
    let spare = replica.next_message_id();
    hold(&mut replica, 0, spare, DeliveryPath::Spare);
    hold(&mut replica, 0, of_other(1), PUBLISHED);
    assert!(replica.first_reserved().is_some(), "the fetched twin of the spare copy gets a place before");
}

#[test]
fn a_message_waits_for_the_backlog_of_a_silent_node_while_the_view_awaits_it() {
    let (mut replica, whole) = behind_a_backlog();
    let alone = cut_off(&whole);
    assert_eq!(search(&mut replica, 0, &alone), [0; 0]);
    let own = replica.next_message_id();
    hold(&mut replica, 50_000, own, PUBLISHED);
    assert_eq!(deliver(&mut replica, 50_000), [1], "this side of the cut goes on");
    assert_eq!(search(&mut replica, 60_000, &View { awaited: Vec::new(), ..alone }), [6]);
}

#[test]
fn the_wait_for_a_backlog_outlives_a_restart() {
    let (mut before, whole) = behind_a_backlog();
    let (mut replica, _) = leader(0);
    replica.insert(0, of_other(6));
    replica.restore_gaps(before.take_unstored_gaps().unwrap().clone());
    assert_eq!(search(&mut replica, 0, &cut_off(&whole)), [0; 0]);
}

/// One thread has sent its message, and the node has died before the other thread could send an earlier one.
#[test]
fn a_gap_that_no_node_has_named_costs_one_search() {
    let (mut replica, whole) = leader(0);
    hold(&mut replica, 0, of_other(1), PUBLISHED);
    assert_eq!(deliver(&mut replica, 0), [1]);
    hold(&mut replica, 0, of_other(3), PUBLISHED);
    assert_eq!(search(&mut replica, 0, &cut_off(&whole)), [3]);
}

/// Regression: the publisher's node died before a new holder had fetched its backlog. That holder gave the later
/// messages to the leader, which knew of no others, and sent them.
#[test]
fn a_replica_learns_of_a_backlog_from_a_new_holder() {
    let (mut new_holder, whole) = leader(0);
    hold(&mut new_holder, 0, of_other(31), PUBLISHED);
    let (mut replica, _) = leader(0);
    replica.handle_report(&whole, NodeId(3), &new_holder.report(Purpose::Offer));
    hold(&mut replica, 0, of_other(31), DeliveryPath::Repaired);
    assert_eq!(search(&mut replica, 0, &cut_off(&whole)), [0; 0]);
}

#[test]
fn one_search_settles_all_gaps_of_a_writer() {
    let (mut replica, whole) = leader(0);
    for position in 1..=1_000 {
        replica.insert(position, of_other(2 * position));
    }
    assert_eq!(search(&mut replica, 0, &cut_off(&whole)).len(), 1_000);
}

/// Regression: the peer listed more expired messages than the replica remembers. Each report made the forgotten ones
/// look new, so the search never ended and the session stalled.
#[test]
fn repeated_report_does_not_reopen_gaps() {
    let (mut replica, view) = leader(0);
    let mut report = Report::empty(Purpose::Offer);
    (1..1_000).for_each(|number| report.missing.insert(of_other(2 * number)));
    replica.insert(0, of_other(2_000));
    replica.handle_report(&view, OTHER, &report);
    assert_eq!(deliver(&mut replica, 0), [0; 0]);
    replica.poll(0, &view);
    replica.stop_waiting();
    replica.handle_report(&view, OTHER, &report);
    assert_eq!(deliver(&mut replica, 0), [2_000]);
}

/// Regression: each search brought the run back, which the replica then forgot again.
#[test]
fn a_message_does_not_wait_for_done_ones_that_the_replica_has_forgotten() {
    let (mut replica, view) = leader(0);
    let mut report = replica.report(Purpose::Progress);
    (1..1_000).for_each(|writer| report.done.insert(MessageId { writer, number: 1 }));
    replica.insert(0, MessageId { writer: 1, number: 2 });
    replica.handle_report(&view, OTHER, &report);
    replica.poll(0, &view);
    assert_eq!(deliver(&mut replica, 0), [2]);
}

#[test]
fn a_full_queue_ends_the_wait_of_its_client() {
    let (mut replica, _) = behind_a_backlog();
    assert_eq!(deliver(&mut replica, 0), [0; 0]);
    let arrival = Arrival { message_id: of_other(7), path: PUBLISHED, is_first: true };
    replica.take_in(0, arrival, Err(Refused::QueueFull), PARKING_DISTANCE + 1);
    assert_eq!(deliver(&mut replica, 0), [6]);
}

/// The older messages may be at a silent third node.
#[test]
fn a_publisher_on_this_side_of_a_cut_does_not_wait_for_its_backlog() {
    let (mut replica, view) = behind_a_backlog();
    assert_eq!(search(&mut replica, 0, &View { awaited: vec![NodeId(3)], ..view }), [6]);
}

/// Regression: only a client that stayed for a whole search ever got the messages behind a lost one.
#[test]
fn a_client_that_leaves_during_the_search_gets_its_messages_the_next_time() {
    let (mut replica, view) = behind_a_backlog();
    assert_eq!(deliver(&mut replica, 0), [0; 0]);
    replica.handle_disconnect();
    replica.poll(GAP_TIMEOUT_MS, &view);
    replica.poll(GAP_TIMEOUT_MS + FETCH_TIMEOUT_MS, &view);
    assert_eq!(deliver(&mut replica, 60_000), [6]);
}

/// Returns a replica whose client waits, and that has asked `OTHER` for the backlog, with the report of `OTHER`.
fn fetching() -> (SessionReplica, View, Report) {
    let (mut replica, view) = behind_a_backlog();
    assert_eq!(deliver(&mut replica, 0), [0; 0]);
    let mut offer = replica.report(Purpose::Offer);
    offer.held.insert_run(of_other(1), 5);
    replica.handle_report(&view, OTHER, &offer);
    assert!(replica.poll(0, &view).iter().any(|(_, report)| report.purpose == Purpose::Fetch));
    (replica, view, Report { purpose: Purpose::Fetched, ..offer })
}

/// Regression: at 10 kB/s a page took longer than the wait for it, and the newer messages overtook the backlog.
#[test]
fn a_slow_page_is_waited_for_as_long_as_its_messages_arrive() {
    let (mut replica, view, _) = fetching();
    for number in 1..5 {
        let now_ms = number * (FETCH_TIMEOUT_MS - 1);
        hold(&mut replica, now_ms, of_other(number), DeliveryPath::Repaired);
        replica.poll(now_ms + 1, &view);
        replica.poll(now_ms + 1 + ASK_TIMEOUT_MS, &view);
        assert_eq!(deliver(&mut replica, now_ms + 1 + ASK_TIMEOUT_MS), [number]);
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

fn number() -> impl Strategy<Value = u64> {
    prop_oneof![0..12_u64, Just(7), u64::MAX - 2..=u64::MAX]
}

fn message_ids() -> impl Strategy<Value = MessageIdSet> {
    prop::collection::vec(number(), 0..13)
        .prop_map(|numbers| MessageIdSet::from(&Runs { numbers, bitmaps: Vec::new() }))
}

proptest! {
    #[test]
    #[ignore = "slow"]
    fn any_reports_and_message_ids_of_a_peer_survive_the_wire_and_do_no_harm(
        steps in prop::collection::vec((0..9_usize, message_ids(), message_ids(), number(), number()), 0..20),
    ) {
        use Purpose::*;
        let (mut replica, view) = leader(10);
        for ((kind, done, held, writer, number), position) in steps.into_iter().zip(10..) {
            let purpose = [Progress, Offer, Receipt, Ask(number), Answer(number), Fetch, Fetched, Withdraw, Lost][kind];
            let report = Report { purpose, missing: held.without(&done), done, held };
            let message_id = MessageId { writer, number };
            let bytes = SessionReport::new("a", 0, &report, None).encode_to_vec();
            prop_assert_eq!(&SessionReport::decode(&*bytes).unwrap().report().unwrap(), &report);
            replica.handle_report(&view, OTHER, &report);
            let is_new = replica.admit(0, message_id, [PUBLISHED, DeliveryPath::Repaired][kind % 2], position).is_some();
            prop_assert_eq!(replica.insert(position, message_id), is_new);
            replica.poll(position * 400, &view);
            if kind % 3 == 0 {
                deliver(&mut replica, position * 400);
            }
            prop_assert!(replica.messages().all(|(_, message_id)| !replica.is_done(message_id)));
        }
    }
}

#[test]
fn a_replica_whose_messages_are_done_wakes_up_as_it_was() {
    let mut replica = SessionReplica::new(7, MESSAGE_ID.into());
    replica.holders = vec![NodeId(1), NodeId(2)];
    replica.order = SendOrder::at(5);
    replica.note_arrival(MESSAGE_ID);
    replica.gaps.give_up(MESSAGE_ID.with(1), 8);
    let before = format!("{replica:?}");
    assert_eq!(format!("{:?}", SessionReplica::from(replica.hibernate().unwrap())), before);
}

#[test]
fn a_replica_with_work_stays_awake() {
    let mut replica = SessionReplica::new(7, MessageIdSet::default());
    replica.offer(0);
    assert!(replica.hibernate().is_none());
}
