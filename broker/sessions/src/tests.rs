use primer_core::time::ClusterTime;
use primer_mesh::{
    copies::placement::Candidate,
    message_id::{WireMessageIds, new_writer},
};
use proptest::prelude::*;

use super::{
    wire::{Message as _, SessionReport},
    *,
};
use crate::limits::{ASK_TIMEOUT_MS, EMPTY_PAGES_MAX, FETCH_TIMEOUT_MS, GAP_TIMEOUT_MS, PARKING_DISTANCE};

const OTHER: NodeId = NodeId(2);
const MESSAGE_ID: MessageId = MessageId { writer: 3, number: 9 };
const PUBLISHED: DeliveryPath = DeliveryPath::Published { is_merging: false };

/// Returns a session's leader replica holding `messages` messages, at positions starting from 0.
fn leader(messages: u64) -> (SessionReplica, ClusterView) {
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
    let view = ClusterView {
        own: NodeId(1),
        nodes: vec![candidate(NodeId(1)), candidate(OTHER)],
        copies: 2,
        ..ClusterView::default()
    };
    let mut replica = SessionReplica::new(7, MessageIdSet::default());
    replica.place(&view, "a", view.own);
    for position in 0..messages {
        let message_id = replica.next_message_id();
        replica.insert(position, message_id);
    }
    (replica, view)
}

/// Regression: the many runs were pruned, and a node that had been offline resurrected acknowledged messages.
#[test]
fn interleaved_done_messages_are_not_pruned() {
    let (mut replica, view) = leader(4_000);
    for first in [1, 0] {
        (first..4_000).step_by(2).for_each(|position| replica.finish(position));
        assert!(replica.poll(0, &view)[0].1.done.run_count() <= RUNS_PER_WRITER_MAX);
    }
    assert_eq!(replica.report(ReportPurpose::Offer).done.len(), 4_000);
}

/// Regression: a report of released exchanges overtook the progress report with their messages. The leader failed in
/// between, and the follower delivered the messages a second time.
#[test]
fn report_of_released_exchanges_marks_their_messages_as_done() {
    let (mut replica, view) = leader(1);
    let own = replica.inspect().message_id_at(0).unwrap();
    replica.insert(1, MESSAGE_ID);
    let done_in_report = |replica: &mut SessionReplica, purpose, released: &[u32]| {
        let mut report = ReplicaReport::empty(purpose);
        replica.add_released(&mut report, &Exchanges { released: released.to_vec(), ..Exchanges::default() });
        [own, MESSAGE_ID].map(|message_id| report.done.contains(message_id))
    };

    replica.finish(0);
    let _unsent = replica.poll(0, &view);
    assert_eq!(done_in_report(&mut replica, ReportPurpose::Progress, &[1]), [true, false]);
    replica.finish(1);
    assert_eq!(done_in_report(&mut replica, ReportPurpose::Fetch, &[1, 2]), [true, true]);

    // Completed exchanges must not make every later report larger.
    replica.poll(0, &view);
    assert_eq!(done_in_report(&mut replica, ReportPurpose::Progress, &[]), [false, false]);
    assert_eq!(done_in_report(&mut replica, ReportPurpose::Progress, &[3]), [false, false]);
}

#[test]
fn done_set_is_bounded_and_keeps_active_writer() {
    let (mut replica, view) = leader(0);
    let active = MessageId { writer: 1, number: 1 };
    let mut report = replica.report(ReportPurpose::Progress);
    replica.admit(0, active, PUBLISHED, 0);
    (1..1_000).for_each(|writer| report.done.insert(MessageId { writer, number: 1 }));
    replica.handle_report(&view, OTHER, &report);
    replica.poll(0, &view);
    assert_eq!(replica.report(ReportPurpose::Offer).done.len(), DONE_RUNS_MAX as u64);
    assert!(replica.inspect().is_done(active));
}

#[test]
fn find_handles_message_positioned_before_older_ones() {
    let (mut replica, _) = leader(1_000);
    let early = replica.next_message_id();
    replica.finish(3);
    replica.insert(3, early);
    let mut wanted = MessageIdSet::default();
    wanted.insert_run(early.with(999), u64::MAX);
    assert_eq!(replica.find(&wanted).map(|(position, _)| position).collect::<Vec<_>>(), [3, 998, 999]);
}

/// Regression: the leader reported "ready" after its follower had evicted confirmed copies.
#[test]
fn copy_lost_after_receipt_is_offered_again() {
    let (mut follower, _) = leader(3);
    let (mut leader, view) = leader(3);
    follower.lose(0, 1);
    let reports = follower.poll(0, &ClusterView { own: OTHER, ..view.clone() });
    assert!(leader.inspect().is_in_sync());
    reports.iter().for_each(|(_, report)| assert!(leader.handle_report(&view, OTHER, report).is_empty()));
    assert!(!leader.inspect().is_in_sync());
}

/// Regression: a node with no space had failed to find a missed message. The search was about to end when space
/// became available, and a new message overtook the missed ones.
#[test]
fn new_message_restarts_search_for_older_ones() {
    let (mut replica, view) = leader(0);
    let view = ClusterView { nodes: view.nodes[..1].to_vec(), ..view }; // no answer is awaited
    let missed = MessageId { writer: 1, number: 1 };
    replica.miss(0, missed);
    replica.poll(OFFER_PAUSE_MS.first, &view);
    let end_ms = OFFER_PAUSE_MS.first + GAP_TIMEOUT_MS;
    assert_eq!(replica.admit(end_ms - 1, missed.with(3), PUBLISHED, 0), Some(PARKING_DISTANCE));
    replica.insert(PARKING_DISTANCE, missed.with(3));
    replica.poll(end_ms, &view);
    assert!(replica.inspect().is_catching_up());
    replica.poll(end_ms + GAP_TIMEOUT_MS, &view);
    assert!(!replica.inspect().is_catching_up(), "the wait must be bounded");
}

/// Returns the ID of a message published on `OTHER`.
fn remote_message_id(number: u64) -> MessageId {
    MessageId { writer: new_writer(ClusterTime::from_ms(5_000), OTHER, 0), number }
}

/// Returns the view while `OTHER` is silent.
fn cut_off(whole: &ClusterView) -> ClusterView {
    ClusterView { nodes: whole.nodes[..1].to_vec(), awaited: vec![OTHER], ..whole.clone() }
}

fn hold(replica: &mut SessionReplica, now_ms: u64, message_id: MessageId, path: DeliveryPath) {
    let end = replica.inspect().messages().last().map_or(0, |(position, _)| position + 1);
    let position = replica.admit(now_ms, message_id, path, end).unwrap();
    replica.insert(position, message_id);
}

/// Delivers and acknowledges every message that can be sent now, and returns their numbers.
fn deliver(replica: &mut SessionReplica, now_ms: u64) -> Vec<u64> {
    let mut queue: BTreeMap<u64, MessageId> = replica.inspect().messages().collect();
    let next = || {
        let position = replica.sending().next_to_send(now_ms, |from| queue.range(from..).next().map(|(at, _)| *at))?;
        replica.finish(position);
        queue.remove(&position).map(|message_id| message_id.number)
    };
    std::iter::from_fn(next).collect()
}

/// Makes a client wait through one search that no node answers. Returns what it receives afterwards.
fn search(replica: &mut SessionReplica, now_ms: u64, view: &ClusterView) -> Vec<u64> {
    replica.place(view, "a", view.own);
    assert_eq!(deliver(replica, now_ms), [0; 0]);
    for waited_ms in [GAP_TIMEOUT_MS / 2, FETCH_TIMEOUT_MS + GAP_TIMEOUT_MS] {
        replica.poll(now_ms + waited_ms, view);
    }
    deliver(replica, now_ms + FETCH_TIMEOUT_MS + GAP_TIMEOUT_MS)
}

/// Returns a replica that received `OTHER`'s sixth message just after a partition healed, but no offer yet.
fn replica_behind_backlog() -> (SessionReplica, ClusterView) {
    let (mut replica, view) = leader(0);
    hold(&mut replica, 0, remote_message_id(6), DeliveryPath::Published { is_merging: true });
    (replica, view)
}

/// Regression: a node with no space had accepted later messages before older ones, and delivered them in that order.
#[test]
fn messages_are_sent_by_number_not_queue_position() {
    let (mut replica, _) = leader(0);
    for (position, number) in (0..).zip([4, 5, 2, 1, 3]) {
        replica.insert(position, remote_message_id(number));
    }
    assert_eq!(deliver(&mut replica, 0), [1, 2, 3, 4, 5]);
    assert_eq!(in_sending_order(&[0, 1, 2, 3], |at| (at != 1).then(|| remote_message_id(9 - at))), [3, 1, 2, 0]);
}

#[test]
fn fetched_messages_precede_new_ones_from_other_writers() {
    let (mut replica, view) = leader(0);
    let alone = cut_off(&view);
    replica.catch_up();
    hold(&mut replica, 0, MessageId { writer: 1, number: 1 }, PUBLISHED);
    (1..=2).for_each(|number| hold(&mut replica, 0, remote_message_id(number), DeliveryPath::Repaired));
    assert_eq!(deliver(&mut replica, 0), [1, 2]);
    replica.poll(0, &alone);
    assert_eq!(deliver(&mut replica, 0), [1]);
}

/// Regression: a publisher moved from `OTHER` to this node and back, and the client received the spare copy first.
#[test]
fn spare_copy_is_ordered_among_fetched_messages() {
    let (mut replica, view) = leader(0);
    let spare = replica.next_message_id();
    hold(&mut replica, 0, spare, DeliveryPath::Spare);
    replica.catch_up();
    assert_eq!(deliver(&mut replica, 0), [0; 0]);

    let at_holder = [remote_message_id(1), remote_message_id(2), spare, remote_message_id(3)];
    let (_, question) =
        replica.poll(0, &view).into_iter().find(|(_, report)| report.purpose != ReportPurpose::Offer).unwrap();
    let ReportPurpose::Ask(round) = question.purpose else { panic!("{question:?}") };
    let mut answer = ReplicaReport::empty(ReportPurpose::Answer(round));
    at_holder.into_iter().for_each(|message_id| answer.held.insert(message_id));
    replica.handle_report(&view, OTHER, &answer);
    let fetch = ReplicaReport { purpose: ReportPurpose::Fetch, ..answer };
    assert!(replica.poll(0, &view).contains(&(OTHER, fetch)));

    for message_id in at_holder {
        let arrival = HolderArrival { message_id, path: DeliveryPath::Repaired, is_first: false };
        assert_eq!(replica.replace_spare(arrival, true), (message_id == spare).then_some(0));
        hold(&mut replica, 0, message_id, DeliveryPath::Repaired);
    }
    assert_eq!(deliver(&mut replica, 0), [1, 2, 1, 3]);
}

/// Polls a replica that is short of space, and answers its queries with `at_peer`. Returns true if it requests a page.
fn requests_page(replica: &mut SessionReplica, now_ms: u64, view: &ClusterView, at_peer: &[u64]) -> bool {
    let mut is_requested = false;
    for _ in 0..2 {
        replica.set_fetch_mode(FetchMode::Paced);
        for (_, report) in replica.poll(now_ms, view) {
            is_requested |= report.purpose == ReportPurpose::Fetch;
            if let ReportPurpose::Ask(round) = report.purpose {
                replica.handle_report(view, OTHER, &peer_report(ReportPurpose::Answer(round), at_peer));
            }
        }
    }
    is_requested
}

fn peer_report(purpose: ReportPurpose, held: &[u64]) -> ReplicaReport {
    let mut report = ReplicaReport::empty(purpose);
    held.iter().for_each(|number| report.held.insert(remote_message_id(*number)));
    report
}

/// Regression: a session copied its peer's whole backlog onto a full disk, which evicted newer messages.
#[test]
fn full_disk_requests_page_only_when_client_is_idle() {
    let (mut replica, view) = leader(0);
    let at_peer = [1, 2];
    replica.catch_up();
    assert!(requests_page(&mut replica, 0, &view, &at_peer));
    hold(&mut replica, 0, remote_message_id(1), DeliveryPath::Repaired);
    replica.handle_report(&view, OTHER, &peer_report(ReportPurpose::Fetched, &at_peer));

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
    replica.handle_report(&view, OTHER, &peer_report(ReportPurpose::Offer, &[1]));
    assert!(replica.inspect().is_catching_up());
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
    hold(&mut replica, 0, remote_message_id(2), DeliveryPath::Repaired);
    replica.handle_report(&view, OTHER, &peer_report(ReportPurpose::Fetched, &at_peer));
    assert_eq!(deliver(&mut replica, 0), [0; 0]);

    for now_ms in [0, GAP_TIMEOUT_MS - 1, GAP_TIMEOUT_MS] {
        assert!(!requests_page(&mut replica, now_ms, &view, &at_peer));
    }
    assert_eq!(deliver(&mut replica, GAP_TIMEOUT_MS), [2]);
    assert!(requests_page(&mut replica, GAP_TIMEOUT_MS, &view, &at_peer));
    hold(&mut replica, GAP_TIMEOUT_MS, remote_message_id(4), DeliveryPath::Repaired);
    assert_eq!(deliver(&mut replica, GAP_TIMEOUT_MS), [4]);
}

#[test]
fn new_holder_parks_messages_behind_spare_copies() {
    let (mut replica, _) = leader(0);
    let spare = replica.next_message_id();
    hold(&mut replica, 0, spare, DeliveryPath::Spare);
    hold(&mut replica, 0, remote_message_id(1), PUBLISHED);
    assert!(
        replica.inspect().first_reserved().is_some(),
        "an earlier position must be reserved for the fetched duplicate of the spare copy"
    );
}

#[test]
fn message_waits_for_backlog_while_silent_node_is_awaited() {
    let (mut replica, whole) = replica_behind_backlog();
    let alone = cut_off(&whole);
    assert_eq!(search(&mut replica, 0, &alone), [0; 0]);
    let own = replica.next_message_id();
    hold(&mut replica, 50_000, own, PUBLISHED);
    assert_eq!(deliver(&mut replica, 50_000), [1], "this side of the partition must keep delivering");
    assert_eq!(search(&mut replica, 60_000, &ClusterView { awaited: Vec::new(), ..alone }), [6]);
}

#[test]
fn backlog_wait_survives_restart() {
    let (mut before, whole) = replica_behind_backlog();
    let (mut replica, _) = leader(0);
    replica.insert(0, remote_message_id(6));
    replica.storage().restore_gaps(before.storage().take_unstored_gaps().unwrap().clone());
    assert_eq!(search(&mut replica, 0, &cut_off(&whole)), [0; 0]);
}

/// One thread sent its message, and the node died before another thread could send an earlier one.
#[test]
fn unreported_gap_is_skipped_after_one_search() {
    let (mut replica, whole) = leader(0);
    hold(&mut replica, 0, remote_message_id(1), PUBLISHED);
    assert_eq!(deliver(&mut replica, 0), [1]);
    hold(&mut replica, 0, remote_message_id(3), PUBLISHED);
    assert_eq!(search(&mut replica, 0, &cut_off(&whole)), [3]);
}

/// Regression: the publisher's node died before a new holder had fetched its backlog. That holder passed the later
/// messages to the leader, which knew of no others and sent them.
#[test]
fn replica_learns_of_backlog_from_new_holder() {
    let (mut new_holder, whole) = leader(0);
    hold(&mut new_holder, 0, remote_message_id(31), PUBLISHED);
    let (mut replica, _) = leader(0);
    replica.handle_report(&whole, NodeId(3), &new_holder.report(ReportPurpose::Offer));
    hold(&mut replica, 0, remote_message_id(31), DeliveryPath::Repaired);
    assert_eq!(search(&mut replica, 0, &cut_off(&whole)), [0; 0]);
}

#[test]
fn one_search_resolves_all_gaps_for_writer() {
    let (mut replica, whole) = leader(0);
    for position in 1..=1_000 {
        replica.insert(position, remote_message_id(2 * position));
    }
    assert_eq!(search(&mut replica, 0, &cut_off(&whole)).len(), 1_000);
}

/// Regression: the peer listed more expired messages than the replica remembers. Each report made the forgotten ones
/// look new, so the search never ended and the session stalled.
#[test]
fn repeated_report_does_not_reopen_gaps() {
    let (mut replica, view) = leader(0);
    let mut report = ReplicaReport::empty(ReportPurpose::Offer);
    (1..1_000).for_each(|number| report.missing.insert(remote_message_id(2 * number)));
    replica.insert(0, remote_message_id(2_000));
    replica.handle_report(&view, OTHER, &report);
    assert_eq!(deliver(&mut replica, 0), [0; 0]);
    replica.poll(0, &view);
    replica.sending().stop_waiting();
    replica.handle_report(&view, OTHER, &report);
    assert_eq!(deliver(&mut replica, 0), [2_000]);
}

/// Regression: each search brought the run back, and the replica then pruned it again.
#[test]
fn pruned_completed_messages_do_not_block_delivery() {
    let (mut replica, view) = leader(0);
    let mut report = replica.report(ReportPurpose::Progress);
    (1..1_000).for_each(|writer| report.done.insert(MessageId { writer, number: 1 }));
    replica.insert(0, MessageId { writer: 1, number: 2 });
    replica.handle_report(&view, OTHER, &report);
    replica.poll(0, &view);
    assert_eq!(deliver(&mut replica, 0), [2]);
}

#[test]
fn full_queue_releases_held_back_messages() {
    let (mut replica, _) = replica_behind_backlog();
    assert_eq!(deliver(&mut replica, 0), [0; 0]);
    let arrival = HolderArrival { message_id: remote_message_id(7), path: PUBLISHED, is_first: true };
    replica.take_in(0, arrival, Err(Refused::QueueFull), PARKING_DISTANCE + 1);
    assert_eq!(deliver(&mut replica, 0), [6]);
}

/// The older messages may be on a silent third node.
#[test]
fn reachable_publisher_does_not_wait_for_its_backlog() {
    let (mut replica, view) = replica_behind_backlog();
    assert_eq!(search(&mut replica, 0, &ClusterView { awaited: vec![NodeId(3)], ..view }), [6]);
}

/// Regression: the messages behind a lost one were only ever delivered to a client that stayed connected for a whole
/// search.
#[test]
fn client_leaving_during_search_gets_messages_on_reconnect() {
    let (mut replica, view) = replica_behind_backlog();
    assert_eq!(deliver(&mut replica, 0), [0; 0]);
    replica.sending().handle_disconnect();
    replica.poll(GAP_TIMEOUT_MS, &view);
    replica.poll(GAP_TIMEOUT_MS + FETCH_TIMEOUT_MS, &view);
    assert_eq!(deliver(&mut replica, 60_000), [6]);
}

/// Returns a replica with a waiting client that has requested the backlog from `OTHER`, along with `OTHER`'s report.
fn fetching() -> (SessionReplica, ClusterView, ReplicaReport) {
    let (mut replica, view) = replica_behind_backlog();
    assert_eq!(deliver(&mut replica, 0), [0; 0]);
    let mut offer = replica.report(ReportPurpose::Offer);
    offer.held.insert_run(remote_message_id(1), 5);
    replica.handle_report(&view, OTHER, &offer);
    assert!(replica.poll(0, &view).iter().any(|(_, report)| report.purpose == ReportPurpose::Fetch));
    (replica, view, ReplicaReport { purpose: ReportPurpose::Fetched, ..offer })
}

/// Regression: at 10 kB/s, a page took longer than its timeout, and newer messages overtook the backlog.
#[test]
fn slow_page_does_not_time_out_while_messages_arrive() {
    let (mut replica, view, _) = fetching();
    for number in 1..5 {
        let now_ms = number * (FETCH_TIMEOUT_MS - 1);
        hold(&mut replica, now_ms, remote_message_id(number), DeliveryPath::Repaired);
        replica.poll(now_ms + 1, &view);
        replica.poll(now_ms + 1 + ASK_TIMEOUT_MS, &view);
        assert_eq!(deliver(&mut replica, now_ms + 1 + ASK_TIMEOUT_MS), [number]);
    }
}

#[test]
fn empty_page_is_retried_up_to_limit() {
    let (mut replica, view, fetched) = fetching();
    let is_requested = |_: &u32| {
        replica.handle_report(&view, OTHER, &fetched);
        replica.poll(0, &view).iter().any(|(_, report)| report.purpose == ReportPurpose::Fetch)
    };
    assert_eq!((0..100).take_while(is_requested).count(), EMPTY_PAGES_MAX as usize);
}

fn number() -> impl Strategy<Value = u64> {
    prop_oneof![0..12_u64, Just(7), u64::MAX - 2..=u64::MAX]
}

fn message_ids() -> impl Strategy<Value = MessageIdSet> {
    prop::collection::vec(number(), 0..13)
        .prop_map(|numbers| MessageIdSet::from(&WireMessageIds { numbers, bitmaps: Vec::new() }))
}

proptest! {
    #[test]
    #[ignore = "slow"]
    fn arbitrary_reports_round_trip_and_preserve_invariants(
        steps in prop::collection::vec((0..9_usize, message_ids(), message_ids(), number(), number()), 0..20),
    ) {
        use ReportPurpose::*;
        let (mut replica, view) = leader(10);
        for ((kind, done, held, writer, number), position) in steps.into_iter().zip(10..) {
            let purpose = [Progress, Offer, Receipt, Ask(number), Answer(number), Fetch, Fetched, Withdraw, Lost][kind];
            let report = ReplicaReport { purpose, missing: held.without(&done), done, held };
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
            prop_assert!(replica.inspect().messages().all(|(_, message_id)| !replica.inspect().is_done(message_id)));
        }
    }
}

#[test]
fn hibernation_preserves_replica_state() {
    let mut replica = SessionReplica::new(7, MESSAGE_ID.into());
    replica.holders = vec![NodeId(1), NodeId(2)];
    replica.order = SendOrder::at(5);
    replica.record_arrival(MESSAGE_ID);
    replica.gaps.give_up(MESSAGE_ID.with(1), 8);
    let before = format!("{replica:?}");
    assert_eq!(format!("{:?}", SessionReplica::from(replica.hibernate().unwrap())), before);
}

#[test]
fn replica_with_pending_work_does_not_hibernate() {
    let mut replica = SessionReplica::new(7, MessageIdSet::default());
    replica.offer(0);
    assert!(replica.hibernate().is_none());
}
