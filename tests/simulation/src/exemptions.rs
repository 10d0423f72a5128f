//! Exceptions to the cluster's guarantees under a schedule's faults. Each exemption applies to one node and one time
//! range.

use std::ops::Range;

use crate::{
    schedule::{Fault, Schedule, ScheduledFault},
    world::SECOND,
};

/// Steps allowed after a fault for the cluster to catch up on replication.
const RECOVERY: u64 = 5 * SECOND;

/// Steps for which a follower may hold a confirmed copy only in memory, under the simulated load.
const FOLLOWER_LAG: u64 = SECOND / 4;

/// Steps from the end of a connection until its will has reached all destinations, under the simulated load.
const WILL_IN_FLIGHT: u64 = SECOND / 4;

/// Maximum number of steps until a link that delays messages is flagged as slow.
const SLOW_LINK_DETECTION: u64 = 8 * SECOND;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExemptionReason {
    /// The node's disk was lost while the cluster was under-replicated.
    DiskLost,
    /// A lost disk may have held the only copy of something the node acknowledged. That is either its own disk, or
    /// another node's if its own was rejecting writes.
    OnlyCopy,
    /// The same, for messages that the node received while its disk was hung or rejecting writes. Another destination can
    /// delay the acknowledgment until after the disk is lost.
    OnlyCopyElsewhere,
    /// Some node's disk was lost while the cluster was under-replicated, and may have been the log's entire chain.
    OnlyReplica,
    /// The same disk is rolled back to an image, so the log has two histories. Records from the losing history are
    /// placed after newer ones (docs/design/logs.md#stale-disks).
    TwoHistories,
    /// The only other node has been unable to store anything since it started, so nobody notices that this disk was
    /// rolled back. The log reuses offsets, and a reader that saw the lost records skips the same number of new ones.
    ImageUnnoticed,
    /// The cluster was under-replicated from the end of a connection, or just after it, until a disk was lost. That
    /// disk's node may have published the will at any time in between.
    OnlyCopyOfWill,
    /// Two nodes failed: one lost its disk, and the other had not yet written its most recent copies.
    Unwritten,
    /// The node's disk was rejecting writes, and another node lost power just after this CONNECT. The CONNACK does not
    /// wait for any other disk, so both nodes had the will only in memory (docs/design/replication.md#wills).
    ConnectUnwritten,
    /// The node's disk was rejecting writes, so a client's will was held in memory and lost in a restart.
    WillInMemory,
    /// The node started with a wrong clock, could not ask another node, and never learned the correct time: it stopped
    /// again first, the other node's clock was also wrong, or the link delayed its hello.
    TimeNeverLearnt,
    /// The node started with a wrong clock during another fault, so its bridges may have timestamped messages before it
    /// learned the cluster time (docs/reference/bridges.md#order-of-incoming-messages).
    StampedWithWrongTime,
    /// The node left or failed for good shortly after another fault, possibly before it had resent the newest commands
    /// (docs/reference/bridges.md#order-of-incoming-messages).
    CorrectionLost,
    /// The node delivered commands during a partition, and restarted before the merge had finished. It no longer knows
    /// what it sent to a valve that came from the other side (docs/reference/bridges.md#order-of-incoming-messages).
    DeliveriesForgotten,
    /// A node has just returned after it was forgotten. The others stopped recording the newest commands when it was
    /// removed, so they cannot resend them (docs/reference/bridges.md#order-of-incoming-messages).
    NewestCommandsDiscarded,
    /// A slow link delays the merge after a partition, in which a short session may have expired on this node's side
    /// (docs/reference/cluster-limits.md#session-expiry).
    ExpiredBeforeMerge,
    /// A link delays messages, but is not yet flagged as slow (docs/guides/cluster-queues.md#silence-rules). Recorded
    /// for node 0, because it does not matter which node runs the rule.
    SlowLinkUndetected,
    /// The node is on one side of a partition, and may have no copy of a session that returns to it.
    CutOff,
    /// The node may be missing messages that other nodes have, so a client that moves there can receive newer ones
    /// first.
    Behind,
    /// The node's disk was rejecting writes, so messages published to it exist only on other nodes. It was cut off
    /// before it could fetch them, and its clients received newer ones first.
    OwnMessagesElsewhere,
    /// The node closed connections because it is draining, has stopped, or has a failed disk.
    ConnectionsEnded,
    /// The node is permanently down. The others cannot distinguish that from a partition that may hide connected
    /// clients, so they keep expired sessions for longer than a run lasts. `stories::merges` checks that these sessions
    /// do expire.
    MayHaveClients,
    /// Other nodes need not list this node, because they may not have met it yet or were told to forget it.
    NoMember,
    /// A rule may fail over, repeat a batch that it failed to commit, run on both sides of a partition, or have its
    /// clock set back. Recorded for node 0, because it does not matter which node runs the rule.
    RuleRunsTwice,
    /// A node may have run a rule without the latest state from another node. The later value of each key then wins.
    RuleStateOverwritten,
    /// A disk is lost, possibly with the only copy of some readings or of a rule's latest state.
    RuleStateRestored,
    /// A node stopped at this step, and was then forgotten and readmitted. The log continued in a new range without the
    /// records that were in flight, and they reappear in the old one (docs/reference/logs.md#readmitted-nodes).
    RecordsReappear,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Exemption {
    reason: ExemptionReason,
    node: usize,
    steps: Range<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Exemptions(Vec<Exemption>);

impl Exemptions {
    pub(crate) fn of(schedule: &Schedule) -> Self {
        let mut all = Self::default();
        for entry in &schedule.faults {
            let node = entry.node;
            all.add_for_rules(schedule, entry);
            all.add_for_interrupted_merge(schedule, entry);
            match entry.fault {
                Fault::NeverReturns | Fault::OldImage => all.add_loss(schedule, entry),
                Fault::BootsWith(_) | Fault::JumpsTo(_) => {
                    for steps in unknown_time_periods(schedule, entry) {
                        if never_learns_time(schedule, node, &steps) {
                            all.add(ExemptionReason::TimeNeverLearnt, node, steps);
                        }
                    }
                }
                Fault::Joins => all.add(ExemptionReason::NoMember, node, 0..schedule.end()),
                Fault::Drains => all.add(ExemptionReason::ConnectionsEnded, node, entry.steps.start..u64::MAX),
                Fault::Leaves => {
                    all.add(ExemptionReason::ConnectionsEnded, node, entry.steps.start..u64::MAX);
                    all.add(ExemptionReason::NoMember, node, entry.steps.start..u64::MAX);
                }
                Fault::Forgotten => all.add(ExemptionReason::NoMember, node, entry.steps.start..u64::MAX),
                Fault::Readmitted => all.add_readmission(schedule, entry),
                fault if fault.is_split() => {
                    (0..schedule.nodes).for_each(|node| all.add(ExemptionReason::CutOff, node, entry.steps.clone()));
                }
                fault if fault.rejects_writes() => {
                    all.add(ExemptionReason::WillInMemory, node, will_in_memory(schedule, entry));
                }
                _ => {}
            }
            if stops_writing(entry.fault) {
                let others = (0..schedule.nodes).filter(|other| *other != node);
                let ends = others.flat_map(|other| restarts(schedule, other)).map(|off| off.start);
                for end in ends.filter(|end| entry.steps.contains(end)) {
                    all.add(ExemptionReason::ConnectUnwritten, node, end.saturating_sub(FOLLOWER_LAG)..end);
                }
            }
            if boots_during_other_fault(schedule, entry) {
                all.add(ExemptionReason::StampedWithWrongTime, node, entry.steps.clone());
            }
            if entry.fault == Fault::NeverReturns {
                all.add(ExemptionReason::MayHaveClients, node, entry.downtime_steps());
                if schedule.has_join() {
                    all.add(ExemptionReason::NoMember, node, schedule.end() - SECOND..u64::MAX);
                }
            }
            let Some(steps) = replication_outage(entry) else { continue };
            // The only copy of a message can be on any other node, so every partition matters.
            let is_split =
                |step| schedule.faults.iter().any(|other| other.fault.is_split() && other.steps.contains(&step));
            let is_running = |step| !restarts(schedule, node).any(|off| off.contains(&step));
            let runs_cut_off = |step| (is_alone(schedule, node, step) || is_split(step)) && is_running(step);
            if stops_writing(entry.fault) && steps.clone().any(runs_cut_off) {
                all.add(ExemptionReason::OwnMessagesElsewhere, node, entry.steps.clone());
            }
            for node in 0..schedule.nodes {
                all.add(ExemptionReason::Behind, node, steps.clone());
                if entry.affects(node) && (entry.fault.rejects_writes() || !entry.downtime_steps().is_empty()) {
                    all.add(ExemptionReason::ConnectionsEnded, node, steps.clone());
                }
            }
        }
        all
    }

    fn add_for_interrupted_merge(&mut self, schedule: &Schedule, entry: &ScheduledFault) {
        let is_recovering = |other: &&ScheduledFault| {
            *other != entry && replication_outage(other).is_some_and(|steps| steps.contains(&entry.steps.start))
        };
        let mut earlier = schedule.faults.iter().filter(is_recovering);
        match entry.fault {
            Fault::Leaves | Fault::NeverReturns if earlier.next().is_some() => {
                self.add(ExemptionReason::CorrectionLost, entry.node, entry.steps.clone());
            }
            Fault::ThinLinks(_) if earlier.any(|other| other.fault.is_split()) => {
                for node in 0..schedule.nodes {
                    self.add(ExemptionReason::ExpiredBeforeMerge, node, entry.steps.start..entry.steps.end + SECOND);
                }
            }
            // A link needs both directions, so a one-way cut also keeps the nodes from merging.
            fault if fault.is_split() || fault == Fault::OneWayCut => {
                for node in 0..schedule.nodes {
                    let until_merged = entry.steps.start..entry.steps.end + RECOVERY;
                    for off in restarts(schedule, node).filter(|off| until_merged.contains(&off.start)) {
                        self.add(ExemptionReason::DeliveriesForgotten, node, entry.steps.start..off.start);
                    }
                }
            }
            _ => {}
        }
    }

    fn add_for_rules(&mut self, schedule: &Schedule, entry: &ScheduledFault) {
        let steps = entry.steps.start..entry.steps.end + RECOVERY;
        if !matches!(entry.fault, Fault::Stalls | Fault::Rotates | Fault::Forgotten | Fault::Readmitted) {
            self.add(ExemptionReason::RuleRunsTwice, 0, steps.clone());
        }
        if entry.fault.loses_disk() {
            self.add(ExemptionReason::RuleStateRestored, 0, steps.clone());
        }
        if matches!(entry.fault, Fault::ThinLinks(_)) {
            let detected_at = entry.steps.end.min(entry.steps.start + SLOW_LINK_DETECTION);
            self.add(ExemptionReason::SlowLinkUndetected, 0, entry.steps.start..detected_at + 1);
        }
        let is_link_fault = matches!(entry.fault, Fault::OneWayCut | Fault::LargePacketsLost | Fault::ThinLinks(_));
        // After a second fault, a node may take over before it has caught up from the first.
        let is_interrupted = schedule.faults.iter().any(|other| other != entry && steps.contains(&other.steps.start));
        if schedule.nodes > 1 && (entry.fault.is_split() || is_link_fault || is_interrupted) || entry.fault.loses_disk()
        {
            self.add(ExemptionReason::RuleStateOverwritten, 0, steps);
        }
    }

    fn add_loss(&mut self, schedule: &Schedule, loss: &ScheduledFault) {
        let under_replicated = under_replicated_period(schedule, loss);
        let kept_until = if loss.fault == Fault::OldImage { loss.steps.start } else { 0 };
        let steps = under_replicated.start.max(kept_until)..under_replicated.end;
        self.add(ExemptionReason::DiskLost, loss.node, steps.clone());
        self.add(ExemptionReason::OnlyCopy, loss.node, steps.clone());
        let wills = if under_replicated.is_empty() {
            under_replicated.clone()
        } else {
            under_replicated.start - WILL_IN_FLIGHT..under_replicated.end
        };
        for node in 0..schedule.nodes {
            self.add(ExemptionReason::OnlyCopyOfWill, node, wills.clone());
            self.add(ExemptionReason::OnlyReplica, node, steps.clone());
            if loss.fault == Fault::OldImage && !under_replicated.is_empty() {
                // A record may have waited in an outbox for half a second.
                self.add(
                    ExemptionReason::TwoHistories,
                    node,
                    under_replicated.start - SECOND / 2..loss.steps.end + RECOVERY,
                );
            }
        }
        for disk_fault in schedule.faults.iter().filter(|entry| stops_writing(entry.fault)) {
            let both = steps.start.max(disk_fault.steps.start)..steps.end.min(disk_fault.steps.end + RECOVERY);
            self.add(ExemptionReason::OnlyCopyElsewhere, disk_fault.node, both.clone());
            if disk_fault.fault.rejects_writes() {
                self.add(ExemptionReason::OnlyCopy, disk_fault.node, both);
            }
        }
        if loss.fault == Fault::OldImage && has_no_witness(schedule, loss) {
            // The load is slower between its faults than around them.
            let catching_up = loss.steps.end..loss.steps.end + (loss.steps.end - loss.steps.start) + RECOVERY;
            (0..schedule.nodes).for_each(|node| self.add(ExemptionReason::ImageUnnoticed, node, catching_up.clone()));
        }
        let lost_at = loss.downtime_steps().start;
        for other in schedule.faults.iter().filter(|entry| *entry != loss) {
            let stops_at = match other.downtime_steps() {
                _ if stops_writing(other.fault) => other.steps.start,
                off if off.is_empty() => continue,
                off => off.start,
            };
            if steps.contains(&stops_at) || stops_at >= lost_at {
                let unreplicated = stops_at.saturating_sub(FOLLOWER_LAG)..stops_at.min(lost_at) + 1;
                (0..schedule.nodes).for_each(|node| self.add(ExemptionReason::Unwritten, node, unreplicated.clone()));
            }
        }
    }

    fn add_readmission(&mut self, schedule: &Schedule, readmission: &ScheduledFault) {
        let earlier = restarts(schedule, readmission.node).filter(|off| off.start < readmission.steps.start);
        let Some(Range { start: stop, end: restart }) = earlier.max_by_key(|off| off.start) else { return };
        for node in 0..schedule.nodes {
            self.add(ExemptionReason::RecordsReappear, node, stop..stop + 1);
            self.add(ExemptionReason::NewestCommandsDiscarded, node, restart..restart.saturating_add(RECOVERY));
        }
    }

    pub(crate) fn add(&mut self, reason: ExemptionReason, node: usize, steps: Range<u64>) {
        self.0.push(Exemption { reason, node, steps });
    }

    /// Returns true if this exemption applies anywhere in the run.
    pub(crate) fn has(&self, reason: ExemptionReason) -> bool {
        self.0.iter().any(|exemption| exemption.reason == reason && !exemption.steps.is_empty())
    }

    /// Returns true if this exemption applies to the node at any time.
    pub(crate) fn has_at(&self, reason: ExemptionReason, node: usize) -> bool {
        self.0.iter().any(|exemption| exemption.reason == reason && exemption.node == node)
    }

    /// Returns true if this exemption applies to `node` at `step`.
    pub(crate) fn covers(&self, reason: ExemptionReason, node: usize, step: u64) -> bool {
        self.0
            .iter()
            .any(|exemption| exemption.reason == reason && exemption.node == node && exemption.steps.contains(&step))
    }
}

fn stops_writing(fault: Fault) -> bool {
    fault.rejects_writes() || fault == Fault::DiskHangs
}

/// Returns the period in which a fault can block replication, including recovery, or `None` if it cannot.
fn replication_outage(entry: &ScheduledFault) -> Option<Range<u64>> {
    let blocked = match entry.fault {
        Fault::JumpsTo(_) | Fault::Forgotten | Fault::Readmitted | Fault::Rotates | Fault::Stalls => return None,
        Fault::Reset | Fault::NeverReturns | Fault::Joins | Fault::Drains | Fault::Leaves | Fault::Resumes => {
            entry.steps.start..entry.steps.start
        }
        Fault::BootsWith(_) | Fault::OldImage => entry.downtime_steps(),
        _ => entry.steps.clone(),
    };
    Some(blocked.start..blocked.end + RECOVERY)
}

/// Returns the period before a disk loss in which other faults kept the cluster from replicating.
fn under_replicated_period(schedule: &Schedule, loss: &ScheduledFault) -> Range<u64> {
    let lost_at = loss.downtime_steps().start;
    if schedule.nodes == 1 {
        return loss.steps.start..lost_at + 1;
    }
    let others = schedule.faults.iter().filter(|entry| *entry != loss);
    let mut outages: Vec<Range<u64>> = others.filter_map(replication_outage).collect();
    outages.sort_by_key(|steps| std::cmp::Reverse(steps.end));
    let mut since = lost_at;
    for steps in outages {
        if steps.contains(&since) {
            since = steps.start;
        }
    }
    // The node's client connections end one step after the node does, and their wills count from then on.
    if since < lost_at { since..lost_at + 2 } else { 0..0 }
}

/// Returns true if the only other node started on a disk that rejects writes until the old image is restored.
fn has_no_witness(schedule: &Schedule, image: &ScheduledFault) -> bool {
    let cannot_write = |entry: &&ScheduledFault| entry.node != image.node && stops_writing(entry.fault);
    let mut disk_faults =
        schedule.faults.iter().filter(cannot_write).filter(|entry| entry.steps.contains(&image.steps.end));
    let has_started_in =
        |entry: &ScheduledFault| restarts(schedule, entry.node).any(|off| entry.steps.contains(&off.end));
    schedule.nodes == 2 && disk_faults.any(has_started_in)
}

/// Returns the period of a disk failure, if its node restarts before recovering.
fn will_in_memory(schedule: &Schedule, failing: &ScheduledFault) -> Range<u64> {
    // A node that is asleep when its disk fails has not yet noticed that connections have closed.
    let is_asleep = |entry: &&ScheduledFault| entry.fault == Fault::Sleep && entry.steps.contains(&failing.steps.start);
    let sleeps = schedule.faults.iter().filter(|entry| entry.affects(failing.node)).filter(is_asleep);
    let since = sleeps.map(|sleep| sleep.steps.start).fold(failing.steps.start, u64::min);
    // The disk may fail again or hang before the store has recovered, or the node may sleep through that time.
    let delays = |entry: &&ScheduledFault| stops_writing(entry.fault) || entry.fault == Fault::Sleep;
    let mut steps = since..failing.steps.end + RECOVERY;
    for next in schedule.faults.iter().filter(|entry| entry.node == failing.node).filter(delays) {
        if steps.contains(&next.steps.start) {
            steps.end = steps.end.max(next.steps.end + RECOVERY);
        }
    }
    // A node that is rolled back to an image restarts from the moment the image was taken.
    let images = schedule.faults.iter().filter(|entry| entry.node == failing.node && entry.fault == Fault::OldImage);
    let mut ends = restarts(schedule, failing.node).map(|off| off.start).chain(images.map(|image| image.steps.start));
    if ends.any(|end| steps.contains(&end)) { steps } else { 0..0 }
}

/// Returns true if `wrong` is a wrong clock, and its node boots with it while another fault is active.
fn boots_during_other_fault(schedule: &Schedule, wrong: &ScheduledFault) -> bool {
    let is_during_fault = |boot: u64| schedule.faults.iter().any(|other| other != wrong && other.steps.contains(&boot));
    let mut boots = restarts(schedule, wrong.node).map(|off| off.end).filter(|boot| wrong.steps.contains(boot));
    match wrong.fault {
        Fault::BootsWith(_) => is_during_fault(wrong.downtime_steps().end) || boots.any(is_during_fault),
        // A running node ignores the jump, so only a restart before the correction matters.
        Fault::JumpsTo(_) => boots.any(is_during_fault),
        _ => false,
    }
}

/// Returns the period from each boot with a wrong clock until the node could have met another node.
fn unknown_time_periods(schedule: &Schedule, wrong: &ScheduledFault) -> Vec<Range<u64>> {
    let boots = restarts(schedule, wrong.node).map(|off| off.end).filter(|boot| wrong.steps.contains(boot));
    let until_met = |boot: u64| {
        let has_met = |step: &u64| {
            let is_held_up = schedule.faults.iter().any(|entry| delays_hellos(entry) && entry.steps.contains(step));
            !is_held_up && !is_alone(schedule, wrong.node, *step)
        };
        let met_at = (boot..wrong.steps.end).find(has_met);
        // A node that starts on a hung disk, or is frozen immediately, meets no peers and never reads its clock.
        let is_hung = |entry: &&ScheduledFault| {
            matches!(entry.fault, Fault::DiskHangs | Fault::Sleep) && entry.affects(wrong.node)
        };
        let hangs = schedule.faults.iter().filter(is_hung).filter(|hang| hang.steps.contains(&boot));
        let known_at = hangs.map(|hang| hang.steps.end).fold(met_at.unwrap_or(wrong.steps.end), u64::max);
        // A node dials once a second.
        (known_at > boot).then_some(boot..known_at + SECOND)
    };
    if schedule.nodes == 1 { Vec::new() } else { boots.filter_map(until_met).collect() }
}

/// Returns true if the node may still have the wrong time after the `unknown` period ends.
fn never_learns_time(schedule: &Schedule, node: usize, unknown: &Range<u64>) -> bool {
    let misleads = |entry: &ScheduledFault| match entry.fault {
        Fault::BootsWith(_) | Fault::JumpsTo(_) => entry.node != node,
        _ => delays_hellos(entry) && entry.steps.end > unknown.start,
    };
    restarts(schedule, node).any(|off| unknown.contains(&off.start))
        || schedule.faults.iter().any(|entry| entry.steps.start < unknown.end && misleads(entry))
}

fn delays_hellos(entry: &ScheduledFault) -> bool {
    entry.fault == Fault::LargePacketsLost
}

fn is_alone(schedule: &Schedule, node: usize, step: u64) -> bool {
    let cut = schedule.links(step).cut;
    let is_down = |other: usize| {
        let is_asleep = |entry: &ScheduledFault| entry.fault == Fault::Sleep && entry.steps.contains(&step);
        let mut faults = schedule.faults.iter().filter(|entry| entry.affects(other));
        faults.any(|entry| entry.downtime_steps().contains(&step) || is_asleep(entry))
    };
    let is_cut_off = |other| cut.contains(&(node, other)) || cut.contains(&(other, node));
    (0..schedule.nodes).filter(|other| *other != node).all(|other| is_down(other) || is_cut_off(other))
}

/// Returns the periods during which a node is down.
fn restarts(schedule: &Schedule, node: usize) -> impl Iterator<Item = Range<u64>> {
    schedule
        .faults
        .iter()
        .filter(move |entry| entry.affects(node))
        .map(ScheduledFault::downtime_steps)
        .filter(|off| !off.is_empty())
}
