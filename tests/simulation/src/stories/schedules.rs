//! Minimized schedules from seeds that once failed. Each runs with the load and checkers of a random run.

use std::ops::Range;

use crate::{
    run::run,
    schedule::{Fault, Schedule, ScheduledFault, Workload, WrongTime},
    world::{Observers, SLOW_BYTES},
};

/// Runs the given faults, each on a node for a range of steps, and asserts that all invariants hold.
#[track_caller]
fn replay(seed: u64, nodes: usize, workloads: &[Workload], faults: &[(Fault, usize, Range<u64>)]) {
    let faults = faults.iter().cloned().map(|(fault, node, steps)| ScheduledFault { fault, node, steps }).collect();
    let schedule = Schedule { seed, nodes, workloads: workloads.iter().copied().collect(), faults };
    assert!(run(&schedule, Observers::default()).is_empty(), "{}", crate::story::run_with_logs(&schedule));
}

/// Does the same for a seed's full schedule.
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
    // In these seeds, first node 0 and then node 1 is a second behind the other.
    replay(5156, 2, &workloads, &[]);
    replay(5124, 2, &workloads, &[]);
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

/// The only voter had stored a record but not yet forwarded it, so the publisher's node appended it again. Seed 3010188
/// failed in the same way.
#[test]
#[ignore = "slow"]
fn readmitted_voter_may_duplicate_records_in_flight() {
    // The node must stay off until it is readmitted. The binary would exit when rejected, but a simulated node doesn't.
    let faults =
        [(Fault::PowerCut, 1, 900..1700), (Fault::Forgotten, 1, 1300..1350), (Fault::Readmitted, 1, 1500..1550)];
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

/// The only node holding some records did not respond while it was reconciling, so the group gave up on them.
#[test]
#[ignore = "slow"]
fn group_waits_for_records_from_rolled_back_node() {
    let faults = [
        (Fault::SyncFails, 0, 900..974),
        (Fault::Isolation, 0, 1096..1563),
        (Fault::ThinLinks(SLOW_BYTES), 0, 1563..2063),
        (Fault::OldImage, 0, 1950..2111),
    ];
    replay(116_841, 2, &[Workload::Sessions, Workload::Log, Workload::Devices, Workload::Bulk], &faults);
}

/// The node with the full disk immediately handed the far side's wills to a third node, which assumed that the clients
/// were dead.
#[test]
#[ignore = "slow"]
fn rejected_wills_from_partition_wait_for_row_merge() {
    let faults = [
        (Fault::BootsWith(WrongTime::MonthAhead), 0, 900..956),
        (Fault::Split, 0, 1304..1736),
        (Fault::BootsWith(WrongTime::HourLate), 0, 850..937),
        (Fault::DiskSmall(0), 0, 850..2236),
    ];
    replay(122_962, 3, &[Workload::Subscriptions, Workload::Rule, Workload::Bridge, Workload::Devices], &faults);
}

/// The will was only in the log's outbox, on one disk, when the other node was told that it had been published.
#[test]
#[ignore = "slow"]
fn will_stays_in_row_until_logged() {
    let faults = [(Fault::OldImage, 1, 900..1386), (Fault::JumpsTo(WrongTime::Year1970), 1, 1350..1426)];
    replay(129_755, 2, &[Workload::Log, Workload::Wills], &faults);
}

/// The other replica had a hole where the histories diverged. New records took the place of the real ones, which the
/// reader had already passed.
#[test]
#[ignore = "slow"]
fn old_image_records_do_not_fill_hole_in_real_history() {
    let faults = [
        (Fault::Sleep, 0, 900..2108),
        (Fault::Isolation, 1, 2475..2671),
        (Fault::ThinLinks(SLOW_BYTES), 1, 2671..3171),
        (Fault::OldImage, 1, 2746..2942),
    ];
    replay(129_160, 2, &[Workload::Queues, Workload::Log, Workload::Bulk], &faults);
}

/// The head had many outbox requests in its uncommitted tail, and readers received the later ones from there first.
#[test]
#[ignore = "slow"]
fn provisional_records_keep_order_across_two_head_restarts() {
    let faults = [
        (Fault::NeverReturns, 1, 900..992),
        (Fault::PowerCut, 0, 2743..2801),
        (Fault::BootsWith(WrongTime::MonthAhead), 0, 3315..3366),
    ];
    replay(129_605, 2, &[Workload::Log], &faults);
}

/// The node with the missing messages returned just before the search ended, and the search gave up on them anyway.
#[test]
#[ignore = "slow"]
fn search_queries_node_returning_just_before_it_ends() {
    let faults =
        [(Fault::NeverReturns, 2, 900..983), (Fault::Sleep, 0, 1500..1683), (Fault::LargePacketsLost, 0, 1650..1831)];
    let workloads = [Workload::Sessions, Workload::Queues, Workload::Log, Workload::Expiry, Workload::Devices];
    replay(132_716, 3, &workloads, &faults);
}

/// Only the far side knew about the subscription. The UNSUBSCRIBE was confirmed from memory, and a restart undid it.
#[test]
#[ignore = "slow"]
fn failed_disk_rejects_unsubscribe_during_partition() {
    let faults =
        [(Fault::DiskReadOnly, 0, 1693..2135), (Fault::Kill, 0, 2134..2231), (Fault::LargePacketsLost, 0, 850..2827)];
    let workloads = [Workload::Subscriptions, Workload::Queues, Workload::Bridge, Workload::Wills, Workload::Expiry];
    replay(133_964, 2, &workloads, &faults);
}

/// The connection survived a short partition. The status reported `connected` while a subscription made during it was
/// still in transit.
#[test]
#[ignore = "slow"]
fn node_reports_syncing_until_missed_rows_arrive() {
    let faults = [
        (Fault::BootsWith(WrongTime::MonthAhead), 1, 1042..1119),
        (Fault::Isolation, 1, 1224..1415),
        (Fault::ThinLinks(SLOW_BYTES), 1, 1415..1665),
        (Fault::LargePacketsLost, 1, 850..1283),
    ];
    replay(134_262, 3, &[Workload::Bulk], &faults);
}

/// The clock was set while startup was waiting for the disk. The node reported the new time, but its rows had the old
/// one.
#[test]
#[ignore = "slow"]
fn node_starting_on_hung_disk_follows_clock_change() {
    let faults = [
        (Fault::Blackout, 0, 900..2077),
        (Fault::DiskHangs, 0, 1824..3190),
        (Fault::BootsWith(WrongTime::HourLate), 0, 850..2270),
    ];
    replay(135_283, 2, &[Workload::Devices], &faults);
}

/// Startup set an intact file aside, so the node was treated as having a new disk. That made two of three voters lost.
#[test]
#[ignore = "slow"]
fn failed_sync_at_startup_does_not_lose_vote() {
    let faults =
        [(Fault::NeverReturns, 0, 1787..1848), (Fault::PowerCut, 1, 2903..3101), (Fault::SyncFails, 1, 3006..3163)];
    replay(150_985, 4, &[Workload::Log], &faults);
}

/// A former head accepted a record at an offset that a reader had already passed in the lost history, and then took
/// over the vote.
#[test]
#[ignore = "slow"]
fn restarted_head_waits_for_chain_before_appending() {
    let faults = [(Fault::DiskSmall(3), 0, 900..2276), (Fault::OldImage, 1, 1806..1903), (Fault::Kill, 0, 2265..2319)];
    replay(149_371, 2, &[Workload::Sessions, Workload::BriefSession, Workload::Log, Workload::Rule], &faults);
}

/// Only the follower had stored an open exchange, and it discarded it on learning of the client's next connection.
#[test]
#[ignore = "slow"]
fn follower_reports_exchanges_lost_by_leader() {
    let faults = [(Fault::DiskFull, 0, 900..1372), (Fault::PowerCut, 0, 1336..1393), (Fault::PowerCut, 1, 1377..1980)];
    replay(148_687, 2, &[Workload::Sessions, Workload::Queues], &faults);
}

/// The disk had no space for two wills' messages, but accepted their removal. They were lost in the next restart.
#[test]
#[ignore = "slow"]
fn rejected_will_stays_in_store() {
    let faults = [(Fault::Kill, 0, 900..2334), (Fault::DiskSmall(5), 0, 2315..2730), (Fault::Kill, 0, 3059..3115)];
    replay(149_708, 1, &[Workload::Log, Workload::Rule, Workload::Bridge, Workload::Wills, Workload::Devices], &faults);
}

/// The node with the failed disk removed the other node's wills from their rows, then lost them in a power cut.
#[test]
#[ignore = "slow"]
fn rejected_will_stays_in_its_row() {
    let faults = [(Fault::Kill, 1, 1930..2399), (Fault::Blackout, 1, 2600..2655), (Fault::DiskReadOnly, 0, 850..3539)];
    replay(1_002_920, 2, &[Workload::Bridge, Workload::Wills], &faults);
}

/// The dead node had assigned numbers to a member's jobs that it could not store. Later jobs waited ten minutes for
/// them.
#[test]
#[ignore = "slow"]
fn share_group_jobs_do_not_wait_for_dead_node() {
    let faults = [
        (Fault::ThinLinks(SLOW_BYTES), 1, 1607..1805),
        (Fault::PowerCut, 1, 1726..1788),
        (Fault::DiskHangs, 0, 1735..3038),
        (Fault::NeverReturns, 0, 2632..2695),
    ];
    replay(1_002_976, 2, &[Workload::Sessions, Workload::Log], &faults);
}

/// The node resumed from a time earlier than its last stored row, so its first write was mistaken for a stored one.
#[test]
#[ignore = "slow"]
fn first_write_after_restart_is_newer_than_stored_rows() {
    let faults = [
        (Fault::Isolation, 1, 900..1299),
        (Fault::Sleep, 0, 1258..1435),
        (Fault::BootsWith(WrongTime::MonthAhead), 0, 1386..1478),
    ];
    let workloads =
        [Workload::Sessions, Workload::Log, Workload::Rule, Workload::Bridge, Workload::Expiry, Workload::Keys];
    replay(1_000_321, 3, &workloads, &faults);
}

/// The members' node went silent. The wills were returned to their own node, whose disk had filled up in the meantime.
#[test]
#[ignore = "slow"]
fn will_returned_to_full_disk_is_republished() {
    let faults = [(Fault::Isolation, 0, 900..971), (Fault::DiskFull, 0, 934..999), (Fault::PowerCut, 1, 968..1054)];
    replay(1_006_315, 2, &[Workload::Sessions, Workload::Log, Workload::Wills], &faults);
}

/// The node woke up and reclaimed its client after 1.5 s. Over the slow link, that update arrived after the session had
/// expired.
#[test]
#[ignore = "slow"]
fn session_expiry_waits_for_waking_node_to_reclaim_it() {
    let faults =
        [(Fault::Sleep, 0, 1671..3082), (Fault::Sleep, 0, 3231..3716), (Fault::ThinLinks(SLOW_BYTES), 0, 3735..4123)];
    replay(1_008_820, 2, &[Workload::Sessions, Workload::BriefSession, Workload::Log], &faults);
}

/// The leader with the failed disk canceled a fetch when its client reconnected, and gave up on the messages.
#[test]
#[ignore = "slow"]
fn fetch_survives_reconnect_on_failed_disk() {
    let faults = [
        (Fault::Isolation, 1, 900..1396),
        (Fault::ThinLinks(SLOW_BYTES), 1, 1396..1896),
        (Fault::DiskReadOnly, 1, 850..2140),
    ];
    let workloads = [Workload::Sessions, Workload::Subscriptions, Workload::Rule, Workload::Retained, Workload::Expiry];
    replay(1_009_676, 2, &workloads, &faults);
}

/// A rejected message replaced an acknowledged deletion in the store. After a restart, an older message came back.
#[test]
#[ignore = "slow"]
fn rejected_message_does_not_overwrite_stored_deletion() {
    let boot = Fault::BootsWith(WrongTime::Year1970);
    let faults = [
        (Fault::Isolation, 0, 2616..4008),
        (boot, 0, 3731..3793),
        (boot, 0, 850..920),
        (Fault::DiskSmall(0), 0, 850..5270),
    ];
    replay(1_010_839, 2, &[Workload::Retained], &faults);
}

/// The node was rolled back to an old image, took over the session again, and chose the same packet identifiers as
/// before.
#[test]
#[ignore = "slow"]
fn rolled_back_node_does_not_reuse_packet_ids() {
    let faults =
        [(Fault::OldImage, 1, 1918..2403), (Fault::LargePacketsLost, 2, 2303..2363), (Fault::Sleep, 2, 2341..2731)];
    replay(161_037, 3, &[Workload::Sessions, Workload::Log, Workload::Rule, Workload::Devices], &faults);
}

/// Two other nodes held what node 2 had accepted during the first partition. The second partition left it alone with
/// the client.
#[test]
#[ignore = "slow"]
fn node_switching_sides_does_not_overtake_own_backlog() {
    let faults = [(Fault::Split, 2, 900..2179), (Fault::ThinLinks(1250), 2, 2179..2429), (Fault::Split, 1, 2379..2593)];
    replay(187_046, 4, &[Workload::Sessions, Workload::Bulk], &faults);
}

/// The client switched sides before its PUBREL. Its former leader died, and the follower lost the exchange in the
/// merge.
#[test]
#[ignore = "slow"]
fn follower_reports_exchanges_of_leader_lost_in_partition() {
    replay_seed(200_470);
}

/// The will was sent to another node, and overtook the row that had released it, which was traveling through a third
/// node.
#[test]
#[ignore = "slow"]
fn rejected_will_does_not_overtake_its_row() {
    replay_seed(200_383);
}

/// A value reached a node that had been frozen, before any row for its topic. The only row that followed was the
/// deletion.
#[test]
#[ignore = "slow"]
fn subscriber_sees_deletion_of_value_without_row() {
    let faults = [(Fault::Sleep, 4, 900..1084), (Fault::Sleep, 4, 1058..2343), (Fault::Kill, 3, 2329..2384)];
    replay(207_983, 6, &[Workload::Retained], &faults);
}

/// Both disks had rejected the will, so it was pending on its own node and on the successor. Each deferred to the
/// other.
#[test]
#[ignore = "slow"]
fn will_pending_on_two_nodes_is_published_by_one() {
    replay_seed(213_143);
}

/// The node had heard from the others, but had not received their rows. The stored will of a client that had moved away
/// got a new timestamp.
#[test]
#[ignore = "slow"]
fn old_image_will_loses_to_rows_in_transit() {
    replay_seed(225_570);
}

/// The will was in the log's outbox when that disk failed, and the other nodes were told that it had been published.
#[test]
#[ignore = "slow"]
fn will_in_failed_disk_outbox_moves_to_another_node() {
    replay_seed(226_486);
}

/// The head had never been silent for long, but its link was too slow. The second node therefore did not wait to rejoin
/// the chain, and drained its outbox into the first node, whose disk was then rolled back.
#[test]
#[ignore = "slow"]
fn outbox_waits_for_chain_rejoin_after_slow_link() {
    replay_seed(228_868);
}

/// During a merge, the deletion of a retained value arrived as a message before its row. A client that subscribed in
/// between received the old value and kept it, because the other subscribers already had the new one.
#[test]
#[ignore = "slow"]
fn subscriber_joining_before_deletion_row_sees_deletion() {
    replay_seed(234_248);
}

/// After a partition on a slow link, a rule finished messages whose results had only one copy. The other node was
/// notified, and also deleted the messages from the old image that the first node was then rolled back to.
#[test]
#[ignore = "slow"]
fn rule_input_is_kept_until_result_is_replicated() {
    replay_seed(231_784);
}

/// The link from the rule's node to the holder of its results was stuck, but the link to the holder of its inputs was
/// not. No node had a backlog, so the inputs were immediately reported as finished.
#[test]
#[ignore = "slow"]
fn rule_input_is_kept_while_one_link_is_stuck() {
    replay_seed(240_510);
}

/// The head started with its clock a month ahead and expired all appenders. An outbox then retried a request that the
/// log had already accepted.
#[test]
#[ignore = "slow"]
fn head_with_wrong_date_does_not_append_twice() {
    replay_seed(243_251);
}

/// A full disk delayed one of the head's batches, and the other node accepted the retried request. That node was then
/// rolled back to an old image. The former head force-committed its batch, and reconciliation appended the record
/// again.
#[test]
#[ignore = "slow"]
fn batch_delayed_by_full_disk_is_not_duplicated() {
    replay_seed(305_813);
}

/// An old image had a record above its stored watermark, and the only replica that responded had not fetched it. The
/// node assumed that it had written the record on the old image, and appended it again.
#[test]
#[ignore = "slow"]
fn old_image_last_record_is_not_reappended() {
    replay_seed(313_640);
}

/// A node had adopted a short-lived session and restarted just as the client's node woke up. It expired the session
/// immediately.
#[test]
#[ignore = "slow"]
fn restarted_node_lets_waking_node_reclaim_session() {
    replay_seed(323_837);
}

/// The only replica started from an old image, and drained its outbox a second time before it learned of the rollback.
#[test]
#[ignore = "slow"]
fn old_image_outbox_is_not_reappended() {
    replay_seed(324_551);
}

/// The other node's hello had been waiting for 6 s while the disk hung. The node timestamped its new rows with that
/// stale time.
#[test]
#[ignore = "slow"]
fn node_starting_on_hung_disk_learns_current_time() {
    replay_seed(333_746);
}

/// The node did not know that the chain had continued without it, so its reader went straight to the outbox.
#[test]
#[ignore = "slow"]
fn outbox_does_not_overtake_records_after_unnoticed_chain_change() {
    replay_seed(345_963);
}

/// A simulator bug: it checked for expired messages just after the waking node had accepted them.
#[test]
#[ignore = "slow"]
fn messages_read_late_by_waking_node_expire() {
    replay_seed(331_796);
    replay_seed(338_111);
}

/// A node delivered stale commands and lost power before it had resent the newest one.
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

/// A valve switched sides, and the last command it received was a redelivery of an old one.
#[test]
#[ignore = "slow"]
fn valve_ends_on_newest_command_after_redelivery_on_other_side() {
    replay_seed(900_018);
    replay_seed(1_910_408);
}

/// After the merge, a session fetched a command from before the partition, with the same connection as newer ones.
#[test]
#[ignore = "slow"]
fn valve_ends_on_newest_command_after_late_fetch() {
    replay_seed(700_199);
}

/// Timers resumed with too little time left, before the other node's readings had reached the rule.
#[test]
#[ignore = "slow"]
fn silence_rule_waits_for_readings_after_slow_merge() {
    replay_seed(67);
    replay_seed(1_900_091);
}

/// A suspended node's running time fell behind, and the merge made its own meter's timer look overdue.
#[test]
#[ignore = "slow"]
fn merge_with_suspended_node_causes_no_false_silence() {
    let faults = [
        (Fault::Sleep, 0, 1348..2037),
        (Fault::LargePacketsLost, 0, 1842..3109),
        (Fault::BootsWith(WrongTime::HourLate), 1, 850..3771),
    ];
    replay(1_700_012, 2, &[Workload::StatefulRules], &faults);
    replay_seed(1_700_012);
}

/// A node that joined during a partition ran the bridges before it knew any subscriptions, and dropped the commands.
#[test]
#[ignore = "slow"]
fn new_node_runs_no_bridges_until_it_has_synced() {
    for seed in [2_860_035, 2_860_049, 2_860_071, 2_860_471] {
        replay_seed(seed);
    }
}

/// After its disk had stalled, a node ran the rule on prefetched readings, although the other node had taken over.
#[test]
#[ignore = "slow"]
fn rule_counter_survives_stalled_disk() {
    replay_seed(870_725);
}

/// A commit that had waited for a stalled disk overwrote the state that the other node had written since.
#[test]
#[ignore = "slow"]
fn stalled_commit_does_not_overwrite_newer_rule_state() {
    replay_seed(880_297);
}

/// A retained message was acknowledged while the other node had it only in memory.
#[test]
#[ignore = "slow"]
fn retained_message_survives_power_loss_and_lost_disk() {
    replay_seed(1_880_155);
}

/// A client subscribed before its node had stored a message that the disk had rejected, and was never sent it.
#[test]
#[ignore = "slow"]
fn subscriber_receives_retained_message_stored_after_disk_recovers() {
    replay_seed(2_930_429);
}

/// Each of these seeds reaches a documented limit that the checkers must tolerate.
#[test]
#[ignore = "slow"]
fn checkers_exempt_documented_limits_of_merges() {
    for seed in [
        910_500, 1_910_122, 1_910_420, 3_910_189, 1_700_226, 2_800_017, 1_860_580, 1_860_590, 1_860_611, 1_870_496,
        1_870_509, 1_880_304, 1_880_383, 1_930_257, 1_950_040, 3_950_744, 1_970_653,
    ] {
        replay_seed(seed);
    }
}
