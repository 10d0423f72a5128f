//! The smallest schedules of seeds that have failed. Each runs under the load and the checkers of a random run.

use std::ops::Range;

use crate::{
    run::run,
    schedule::{Fault, Schedule, Spell, Workload, WrongTime},
    world::{Observers, SLOW_BYTES},
};

/// Runs faults, each at a node and for a range of steps, and asserts that all invariants hold.
#[track_caller]
fn replay(seed: u64, nodes: usize, workloads: &[Workload], faults: &[(Fault, usize, Range<u64>)]) {
    let spells = faults.iter().cloned().map(|(fault, node, steps)| Spell { fault, node, steps }).collect();
    let schedule = Schedule { seed, nodes, workloads: workloads.iter().copied().collect(), spells };
    assert!(run(&schedule, Observers::default()).is_empty(), "{}", crate::story::tell(&schedule));
}

/// Does the same with the whole schedule of a seed.
#[track_caller]
fn replay_seed(seed: u64) {
    let violations = run(&Schedule::of(seed), Observers::default());
    assert!(violations.is_empty(), "{violations:?}");
}

/// Windows closed repeatedly when clocks differed, and each side of a partition reported the other side's meters.
#[test]
#[ignore = "slow"]
fn stateful_rules_tolerate_clock_skew_and_partition() {
    let workloads = [Workload::StatefulRules, Workload::SkewedClocks];
    replay(5000, 2, &workloads, &[]);
    replay(5000, 2, &workloads, &[(Fault::Split, 0, 900..2900)]);
}

/// The session expired while the CONNECT was waiting for the other node to respond over a slow link.
#[test]
#[ignore = "slow"]
fn brief_session_survives_move_over_slow_link() {
    let faults = [
        (Fault::Split, 0, 900..1356),
        (Fault::ThinLinks(SLOW_BYTES), 0, 1356..1856),
        (Fault::DiskReadOnly, 0, 850..1848),
    ];
    replay(620_009, 2, &[Workload::BriefSession, Workload::Queues, Workload::Bridge, Workload::Expiry], &faults);
}

/// A draining node redirects the client to a frozen node. The session has expired by the time it tries the third node.
#[test]
#[ignore = "slow"]
fn brief_session_may_expire_while_client_waits_for_frozen_node() {
    let faults = [(Fault::Sleep, 1, 900..1128), (Fault::Drains, 0, 963..1013), (Fault::NeverReturns, 0, 1100..1150)];
    replay(2_040_493, 3, &[Workload::BriefSession], &faults);
}

/// The only voter had stored a record but not yet forwarded it, so the publisher's node appended the record again.
/// Seed 3010188 failed in the same way.
#[test]
#[ignore = "slow"]
fn readmitted_voter_may_duplicate_records_in_flight() {
    let faults =
        [(Fault::PowerCut, 1, 900..1300), (Fault::Forgotten, 1, 1300..1350), (Fault::Readmitted, 1, 1500..1550)];
    replay(3_040_464, 2, &[Workload::Log, Workload::Bridge, Workload::Expiry], &faults);
    replay(3_040_464, 2, &[Workload::Log], &faults);
}

/// The subscriber left a node that could not reach its follower, and that node was then lost with the open exchanges.
#[test]
#[ignore = "slow"]
fn pubrel_may_be_lost_with_unreplicated_leader() {
    let faults = [
        (Fault::Isolation, 1, 900..958),
        (Fault::ThinLinks(SLOW_BYTES), 1, 958..1458),
        (Fault::ThinLinks(SLOW_BYTES), 0, 1455..1910),
        (Fault::NeverReturns, 2, 1282..1332),
    ];
    replay(2_020_231, 3, &[Workload::Sessions, Workload::Queues, Workload::Log, Workload::Bulk], &faults);
}

/// The other node was killed while the will was on its way to the log, and the only disk with the will was then lost.
#[test]
#[ignore = "slow"]
fn will_in_flight_may_be_lost_with_its_only_disk() {
    let faults = [(Fault::OldImage, 0, 900..1058), (Fault::Kill, 1, 916..985)];
    replay(2_021_081, 2, &[Workload::Log, Workload::Wills], &faults);
}

/// Both sides took turns on the remote's session, and each side's commands reached the other's valves after the merge.
#[test]
#[ignore = "slow"]
fn valves_end_on_newest_command_after_partition() {
    for seed in 0..4 {
        replay(seed, 2, &[Workload::Commands], &[(Fault::Split, 0, 900..2900)]);
    }
}

/// The only node with some records gave no answer while it was reconciling, and the group gave the records up.
#[test]
#[ignore = "slow"]
fn a_group_waits_for_the_records_of_a_node_that_returns_from_an_old_image() {
    let faults = [
        (Fault::SyncFails, 0, 900..974),
        (Fault::Isolation, 0, 1096..1563),
        (Fault::ThinLinks(SLOW_BYTES), 0, 1563..2063),
        (Fault::OldImage, 0, 1950..2111),
    ];
    replay(116_841, 2, &[Workload::Sessions, Workload::Log, Workload::Devices, Workload::Bulk], &faults);
}

/// The node with the full disk handed the wills of the far side to a third node at once, which took the clients for
/// dead.
#[test]
#[ignore = "slow"]
fn refused_wills_from_a_cut_wait_until_the_rows_have_merged() {
    let faults = [
        (Fault::BootsWith(WrongTime::MonthAhead), 0, 900..956),
        (Fault::Split, 0, 1304..1736),
        (Fault::BootsWith(WrongTime::HourLate), 0, 850..937),
        (Fault::DiskSmall(0), 0, 850..2236),
    ];
    replay(122_962, 3, &[Workload::Subscriptions, Workload::Rule, Workload::Bridge, Workload::Devices], &faults);
}

/// The will was in the outbox of the log, on one disk, when the other node was told that it was published.
#[test]
#[ignore = "slow"]
fn a_will_stays_in_its_row_until_the_log_has_it() {
    let faults = [(Fault::OldImage, 1, 900..1386), (Fault::JumpsTo(WrongTime::Year1970), 1, 1350..1426)];
    replay(129_755, 2, &[Workload::Log, Workload::Wills], &faults);
}

/// The other replica had a hole where the histories had parted. New records filled the place of the real ones, which
/// the reader had passed.
#[test]
#[ignore = "slow"]
fn records_from_an_old_image_do_not_fill_a_hole_of_the_real_history() {
    let faults = [
        (Fault::Sleep, 0, 900..2108),
        (Fault::Isolation, 1, 2475..2671),
        (Fault::ThinLinks(SLOW_BYTES), 1, 2671..3171),
        (Fault::OldImage, 1, 2746..2942),
    ];
    replay(129_160, 2, &[Workload::Queues, Workload::Log, Workload::Bulk], &faults);
}

/// The head had many requests of the outbox in its uncommitted tail, and readers got the later ones from there first.
#[test]
#[ignore = "slow"]
fn provisional_records_keep_their_order_over_two_restarts_of_the_head() {
    let faults = [
        (Fault::NeverReturns, 1, 900..992),
        (Fault::PowerCut, 0, 2743..2801),
        (Fault::BootsWith(WrongTime::MonthAhead), 0, 3315..3366),
    ];
    replay(129_605, 2, &[Workload::Log], &faults);
}

/// The node with the missing messages returned just before the end of the search, which then gave the messages up.
#[test]
#[ignore = "slow"]
fn a_search_asks_a_node_that_returns_at_its_end() {
    let faults =
        [(Fault::NeverReturns, 2, 900..983), (Fault::Sleep, 0, 1500..1683), (Fault::LargePacketsLost, 0, 1650..1831)];
    let workloads = [Workload::Sessions, Workload::Queues, Workload::Log, Workload::Expiry, Workload::Devices];
    replay(132_716, 3, &workloads, &faults);
}

/// Only the far side knew the subscription. The UNSUBSCRIBE was confirmed from memory, and a restart undid it.
#[test]
#[ignore = "slow"]
fn a_failed_disk_in_a_cut_confirms_no_unsubscribe() {
    let faults =
        [(Fault::DiskReadOnly, 0, 1693..2135), (Fault::Kill, 0, 2134..2231), (Fault::LargePacketsLost, 0, 850..2827)];
    let workloads = [Workload::Subscriptions, Workload::Queues, Workload::Bridge, Workload::Wills, Workload::Expiry];
    replay(133_964, 2, &workloads, &faults);
}

/// The connection outlived a short cut. The status said `connected` while a subscription of that time was on its way.
#[test]
#[ignore = "slow"]
fn a_node_is_syncing_until_the_rows_of_a_short_silence_have_arrived() {
    let faults = [
        (Fault::BootsWith(WrongTime::MonthAhead), 1, 1042..1119),
        (Fault::Isolation, 1, 1224..1415),
        (Fault::ThinLinks(SLOW_BYTES), 1, 1415..1665),
        (Fault::LargePacketsLost, 1, 850..1283),
    ];
    replay(134_262, 3, &[Workload::Bulk], &faults);
}

/// The clock was set while the start waited for the disk. The node told the new time, and its rows had the old one.
#[test]
#[ignore = "slow"]
fn a_node_that_starts_on_a_hung_disk_follows_its_clock() {
    let faults = [
        (Fault::Blackout, 0, 900..2077),
        (Fault::DiskHangs, 0, 1824..3190),
        (Fault::BootsWith(WrongTime::HourLate), 0, 850..2270),
    ];
    replay(135_283, 2, &[Workload::Devices], &faults);
}

/// The start set a sound file aside, and the node counted as a new disk. With it, two of three voters were gone.
#[test]
#[ignore = "slow"]
fn one_failed_sync_at_a_start_costs_no_vote() {
    let faults =
        [(Fault::NeverReturns, 0, 1787..1848), (Fault::PowerCut, 1, 2903..3101), (Fault::SyncFails, 1, 3006..3163)];
    replay(150_985, 4, &[Workload::Log], &faults);
}

/// A former head took a record at an offset that a reader had passed in the lost history, and then took the vote.
#[test]
#[ignore = "slow"]
fn a_restarted_head_takes_no_record_before_it_has_heard_its_chain() {
    let faults = [(Fault::DiskSmall(3), 0, 900..2276), (Fault::OldImage, 1, 1806..1903), (Fault::Kill, 0, 2265..2319)];
    replay(149_371, 2, &[Workload::Sessions, Workload::BriefSession, Workload::Log, Workload::Rule], &faults);
}

/// Only the follower had stored an open exchange. It forgot that when it heard of the client's next connection.
#[test]
#[ignore = "slow"]
fn a_follower_reports_the_exchanges_that_a_leader_has_lost() {
    let faults = [(Fault::DiskFull, 0, 900..1372), (Fault::PowerCut, 0, 1336..1393), (Fault::PowerCut, 1, 1377..1980)];
    replay(148_687, 2, &[Workload::Sessions, Workload::Queues], &faults);
}

/// The disk had no room for the messages of two wills, but took their removal. The next restart ended them.
#[test]
#[ignore = "slow"]
fn a_refused_will_stays_in_the_store() {
    let faults = [(Fault::Kill, 0, 900..2334), (Fault::DiskSmall(5), 0, 2315..2730), (Fault::Kill, 0, 3059..3115)];
    replay(149_708, 1, &[Workload::Log, Workload::Rule, Workload::Bridge, Workload::Wills, Workload::Devices], &faults);
}

/// The node with the failed disk took the wills of the other node out of their rows, and lost them with its power.
#[test]
#[ignore = "slow"]
fn a_refused_will_stays_in_its_row() {
    let faults = [(Fault::Kill, 1, 1930..2399), (Fault::Blackout, 1, 2600..2655), (Fault::DiskReadOnly, 0, 850..3539)];
    replay(1_002_920, 2, &[Workload::Bridge, Workload::Wills], &faults);
}

/// The dead node had numbered jobs for a member that it could not store. Later jobs waited ten minutes for these.
#[test]
#[ignore = "slow"]
fn the_jobs_of_a_share_group_do_not_wait_for_a_dead_node() {
    let faults = [
        (Fault::ThinLinks(SLOW_BYTES), 1, 1607..1805),
        (Fault::PowerCut, 1, 1726..1788),
        (Fault::DiskHangs, 0, 1735..3038),
        (Fault::NeverReturns, 0, 2632..2695),
    ];
    replay(1_002_976, 2, &[Workload::Sessions, Workload::Log], &faults);
}

/// The node went on from a time before its last stored row. Its first write passed for a stored one.
#[test]
#[ignore = "slow"]
fn the_first_write_after_a_start_is_later_than_the_stored_rows() {
    let faults = [
        (Fault::Isolation, 1, 900..1299),
        (Fault::Sleep, 0, 1258..1435),
        (Fault::BootsWith(WrongTime::MonthAhead), 0, 1386..1478),
    ];
    let workloads =
        [Workload::Sessions, Workload::Log, Workload::Rule, Workload::Bridge, Workload::Expiry, Workload::Keys];
    replay(1_000_321, 3, &workloads, &faults);
}

/// The node with the members fell silent. The wills came back to their node, whose disk had become full meanwhile.
#[test]
#[ignore = "slow"]
fn a_will_that_comes_back_to_a_full_disk_is_published_again() {
    let faults = [(Fault::Isolation, 0, 900..971), (Fault::DiskFull, 0, 934..999), (Fault::PowerCut, 1, 968..1054)];
    replay(1_006_315, 2, &[Workload::Sessions, Workload::Log, Workload::Wills], &faults);
}

/// The node woke up, and took its client back after 1.5 s. The thin link brought that after the session had expired.
#[test]
#[ignore = "slow"]
fn a_session_outlives_its_expiry_until_a_node_that_wakes_up_has_taken_it_back() {
    let faults =
        [(Fault::Sleep, 0, 1671..3082), (Fault::Sleep, 0, 3231..3716), (Fault::ThinLinks(SLOW_BYTES), 0, 3735..4123)];
    replay(1_008_820, 2, &[Workload::Sessions, Workload::BriefSession, Workload::Log], &faults);
}

/// The leader with the failed disk cancelled a fetch when its client reconnected, and gave the messages up.
#[test]
#[ignore = "slow"]
fn a_fetch_outlives_a_reconnect_at_a_failed_disk() {
    let faults = [
        (Fault::Isolation, 1, 900..1396),
        (Fault::ThinLinks(SLOW_BYTES), 1, 1396..1896),
        (Fault::DiskReadOnly, 1, 850..2140),
    ];
    let workloads = [Workload::Sessions, Workload::Subscriptions, Workload::Rule, Workload::Retained, Workload::Expiry];
    replay(1_009_676, 2, &workloads, &faults);
}

/// A refused message replaced an acknowledged deletion in the store. After a restart, an older message came back.
#[test]
#[ignore = "slow"]
fn a_deletion_stays_stored_behind_a_refused_message() {
    let boot = Fault::BootsWith(WrongTime::Year1970);
    let faults = [
        (Fault::Isolation, 0, 2616..4008),
        (boot, 0, 3731..3793),
        (boot, 0, 850..920),
        (Fault::DiskSmall(0), 0, 850..5270),
    ];
    replay(1_010_839, 2, &[Workload::Retained], &faults);
}

/// The node went back to an old image, took the session over again, and chose the same packet identifiers as before.
#[test]
#[ignore = "slow"]
fn a_node_on_an_old_image_does_not_repeat_its_packet_identifiers() {
    let faults =
        [(Fault::OldImage, 1, 1918..2403), (Fault::LargePacketsLost, 2, 2303..2363), (Fault::Sleep, 2, 2341..2731)];
    replay(161_037, 3, &[Workload::Sessions, Workload::Log, Workload::Rule, Workload::Devices], &faults);
}

/// Two other nodes held what node 2 had taken in the first split. The second split left it with the client alone.
#[test]
#[ignore = "slow"]
fn a_node_that_changes_sides_does_not_overtake_its_own_backlog() {
    let faults = [(Fault::Split, 2, 900..2179), (Fault::ThinLinks(1250), 2, 2179..2429), (Fault::Split, 1, 2379..2593)];
    replay(187_046, 4, &[Workload::Sessions, Workload::Bulk], &faults);
}

/// The client changed sides before its PUBREL. Its former leader died, and the follower forgot the exchange in the
/// merge.
#[test]
#[ignore = "slow"]
fn a_follower_reports_the_exchanges_of_a_leader_that_has_died_in_a_cut() {
    replay_seed(200_470);
}

/// The will went to another node, and overtook the row that had released it on its way through a third one.
#[test]
#[ignore = "slow"]
fn a_refused_will_does_not_overtake_its_row() {
    replay_seed(200_383);
}

/// A value reached a node that had slept, before any row of its topic. The only row that followed was the deletion.
#[test]
#[ignore = "slow"]
fn a_subscriber_hears_of_the_deletion_of_a_value_whose_row_has_never_come() {
    let faults = [(Fault::Sleep, 4, 900..1084), (Fault::Sleep, 4, 1058..2343), (Fault::Kill, 3, 2329..2384)];
    replay(207_983, 6, &[Workload::Retained], &faults);
}

/// Both disks had refused the will, so it waited at its node and at the successor. Each left it to the other.
#[test]
#[ignore = "slow"]
fn a_will_that_waits_at_two_nodes_is_published_by_one() {
    replay_seed(213_143);
}

/// The node had heard the others, and not their rows. The stored will of a client that had moved on got a new stamp.
#[test]
#[ignore = "slow"]
fn a_will_from_an_old_image_loses_against_rows_that_are_still_on_their_way() {
    replay_seed(225_570);
}

/// The will was in the outbox of the log when that disk failed, and the other nodes were told that it was published.
#[test]
#[ignore = "slow"]
fn a_will_in_the_outbox_of_a_failed_disk_goes_to_another_node() {
    replay_seed(226_486);
}

/// The head had never been silent for long, but its link was too thin. The second box therefore did not wait to rejoin
/// the chain, and emptied its outbox into the first box, whose disk then went back.
#[test]
#[ignore = "slow"]
fn an_outbox_waits_for_its_box_to_rejoin_after_a_thin_link() {
    replay_seed(228_868);
}

/// In a merge, the deletion of a retained value arrived as a message before its row. A client that subscribed in
/// between got the old value and kept it, because the other subscribers already had the new one.
#[test]
#[ignore = "slow"]
fn a_subscriber_between_a_deletion_and_its_row_gets_the_deletion() {
    replay_seed(234_248);
}

/// After a cut on a thin link, a rule finished messages whose results had one copy. The other box was told, and deleted
/// the messages also from the old image to which the first box then went back.
#[test]
#[ignore = "slow"]
fn a_message_outlives_its_rule_until_the_result_has_its_copies() {
    replay_seed(231_784);
}

/// The link from the rule's node to the holder of its results had stuck, and the link to the holder of its inputs had
/// not. Nobody had a backlog, so the ends of the inputs were told at once.
#[test]
#[ignore = "slow"]
fn a_message_outlives_its_rule_while_one_link_is_stuck() {
    replay_seed(240_510);
}

/// The head started with a clock that was a month ahead, and forgot all appenders for their age. An outbox then
/// repeated a request that the log had taken.
#[test]
#[ignore = "slow"]
fn a_head_with_a_wrong_date_takes_no_request_twice() {
    replay_seed(243_251);
}

/// A full disk held up a batch of the head, and the other box took the repeated request. That box then went back to an
/// old image. The former head committed its batch by force, and the reconciliation appended the record again.
#[test]
#[ignore = "slow"]
fn a_batch_that_a_full_disk_has_held_up_is_not_in_both_histories() {
    replay_seed(305_813);
}

/// An old image had a record above its stored watermark, and the only replica that answered had not fetched it. The
/// node took it for one that it had written on the old image, and appended it again.
#[test]
#[ignore = "slow"]
fn the_last_record_of_an_old_image_is_not_appended_again() {
    replay_seed(313_640);
}

/// A node had adopted a short session, and restarted just as the client's node woke up. It ended the session at once.
#[test]
#[ignore = "slow"]
fn a_restarted_node_lets_a_waking_one_take_its_session_back() {
    replay_seed(323_837);
}

/// The only replica started on an old image, and emptied its outbox a second time before it heard of that.
#[test]
#[ignore = "slow"]
fn the_outbox_of_an_old_image_is_not_appended_again() {
    replay_seed(324_551);
}

/// The hello of the other node had waited for 6 s while the disk hung. The node dated its new rows by that old time.
#[test]
#[ignore = "slow"]
fn a_node_that_starts_on_a_hung_disk_learns_the_present_time() {
    replay_seed(333_746);
}

/// The node had not heard that the chain had gone on without it, and its reader went straight to the outbox.
#[test]
#[ignore = "slow"]
fn the_outbox_does_not_overtake_the_records_of_a_node_that_was_left_out_unawares() {
    replay_seed(345_963);
}

/// A fault of the simulator: it looked for expired messages a moment after the waking node had accepted them.
#[test]
#[ignore = "slow"]
fn messages_that_a_waking_node_reads_late_expire() {
    replay_seed(331_796);
    replay_seed(338_111);
}

/// A node delivered stale commands, and lost power before it had resent the newest one.
#[test]
#[ignore = "slow"]
fn valve_ends_on_newest_command_after_bridge_node_restarts() {
    let faults = [
        (Fault::Blackout, 0, 900..986),
        (Fault::DiskHangs, 0, 977..1695),
        (Fault::BootsWith(WrongTime::MonthAhead), 0, 1740..1811),
    ];
    replay(333_746, 2, &[Workload::Commands], &faults);
}

/// A valve changed sides, received an old command again as a redelivery, and ended on it.
#[test]
#[ignore = "slow"]
fn valve_ends_on_newest_command_after_redelivery_on_other_side() {
    replay_seed(900_018);
}

/// Timers resumed with too little time left, before the other node's readings had reached the rule.
#[test]
#[ignore = "slow"]
fn silence_rule_waits_for_readings_after_slow_merge() {
    replay_seed(67);
    replay_seed(1_900_091);
}
