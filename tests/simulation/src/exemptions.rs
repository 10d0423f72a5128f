//! What the promises of a cluster leave out under the faults of a schedule. Each exemption names one node and a time.

use std::ops::Range;

use crate::{
    schedule::{Fault, Schedule, Spell},
    world::SECOND,
};

/// Steps that a cluster gets after a fault to make the copies that it could not make before.
const RECOVERY: u64 = 5 * SECOND;

/// Steps for which a follower may have a confirmed copy only in memory, under the load of a run.
const FOLLOWER_LAG: u64 = SECOND / 4;

/// Steps from the end of a connection until its will has reached all destinations, under the load of a run.
const WILL_IN_FLIGHT: u64 = SECOND / 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The node's disk is lost while the cluster was short of copies.
    DiskLost,
    /// A disk is lost that may have had the only copy of what the node acknowledged: its own, or that of another node
    /// while its own took no writes.
    OnlyCopy,
    /// The same for what the node has taken in while its disk hung. The acknowledgement may come much later.
    OnlyCopyDuringHang,
    /// The disk of any node is lost while the cluster was short of copies, and may have been the whole chain of the
    /// log.
    OnlyReplica,
    /// The same disk goes back to an image, so that the log has two histories. The records of the one that loses come
    /// behind newer ones (docs/design/logs.md#stale-disks).
    TwoHistories,
    /// The only other node could not store anything since its start, so nobody notices that this disk has gone back.
    /// The log gives out offsets again, and a reader that has had the lost records passes over as many new ones.
    ImageUnnoticed,
    /// The cluster was short of copies from the end of a connection, or from just after it, until the loss of a disk.
    /// The node of that disk may have published the will at any time in between.
    OnlyCopyOfWill,
    /// Two nodes have failed: one has lost its disk, and the other has not written the copies of its last moments.
    Unwritten,
    /// The node's disk took no writes, and another node lost its power just after this CONNECT. The CONNACK waits for
    /// no other disk, so the will was in memory at both (docs/design/replication.md#wills).
    ConnectUnwritten,
    /// The node's disk took no writes, so a will of its clients waited in memory, where a restart has ended it.
    WillInMemory,
    /// The node has started with a wrong clock and could not ask another node, and has not learnt the right time
    /// afterwards: it has stopped again first, the other node's clock was wrong too, or the link has held up its hello.
    TimeNeverLearnt,
    /// The node has started with a wrong clock during another fault, so its bridges may have stamped messages before it
    /// learned the cluster time (docs/reference/bridges.md#order-of-incoming-messages).
    StampedWithWrongTime,
    /// The node is on one side of a split, and a session that returns to it may have no copy there.
    CutOff,
    /// The node may lack messages that other nodes have, so a client that moves there can get newer ones first.
    Behind,
    /// The node's disk took no writes, so only other nodes have what was published at it. It was cut off before it had
    /// fetched these messages, and its clients got newer ones first.
    OwnMessagesElsewhere,
    /// The node has closed connections, because it drains or has stopped, or because its disk has failed.
    ConnectionsEnded,
    /// The node is off for good. The others cannot tell that from a cut, behind which clients may be connected, and
    /// keep expired sessions for longer than a run lasts. `stories::merges` checks that these sessions end.
    MayHaveClients,
    /// Other nodes need not list the node: they may not have met it yet, or were told to forget it.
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
    reason: Reason,
    node: usize,
    steps: Range<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Exemptions(Vec<Exemption>);

impl Exemptions {
    pub(crate) fn of(schedule: &Schedule) -> Self {
        let mut all = Self::default();
        for spell in &schedule.spells {
            let node = spell.node;
            all.add_for_rules(schedule, spell);
            match spell.fault {
                Fault::NeverReturns | Fault::OldImage => all.add_loss(schedule, spell),
                Fault::BootsWith(_) | Fault::JumpsTo(_) => {
                    for steps in time_unknown(schedule, spell) {
                        if never_learns_time(schedule, node, &steps) {
                            all.add(Reason::TimeNeverLearnt, node, steps);
                        }
                    }
                }
                Fault::Joins => all.add(Reason::NoMember, node, 0..schedule.end()),
                Fault::Drains => all.add(Reason::ConnectionsEnded, node, spell.steps.start..u64::MAX),
                Fault::Leaves => {
                    all.add(Reason::ConnectionsEnded, node, spell.steps.start..u64::MAX);
                    all.add(Reason::NoMember, node, spell.steps.start..u64::MAX);
                }
                Fault::Forgotten => all.add(Reason::NoMember, node, spell.steps.start..u64::MAX),
                Fault::Readmitted => all.add_readmission(schedule, spell),
                fault if fault.is_split() => {
                    (0..schedule.nodes).for_each(|node| all.add(Reason::CutOff, node, spell.steps.clone()));
                }
                fault if fault.refuses_writes() => all.add(Reason::WillInMemory, node, will_in_memory(schedule, spell)),
                _ => {}
            }
            if stops_writing(spell.fault) {
                let others = (0..schedule.nodes).filter(|other| *other != node);
                let ends = others.flat_map(|other| restarts(schedule, other)).map(|off| off.start);
                for end in ends.filter(|end| spell.steps.contains(end)) {
                    all.add(Reason::ConnectUnwritten, node, end.saturating_sub(FOLLOWER_LAG)..end);
                }
            }
            let is_during = |other: &Spell| other != spell && other.steps.contains(&spell.steps_off().end);
            if matches!(spell.fault, Fault::BootsWith(_)) && schedule.spells.iter().any(is_during) {
                all.add(Reason::StampedWithWrongTime, node, spell.steps.clone());
            }
            if spell.fault == Fault::NeverReturns {
                all.add(Reason::MayHaveClients, node, spell.steps_off());
                if schedule.has_join() {
                    all.add(Reason::NoMember, node, schedule.end() - SECOND..u64::MAX);
                }
            }
            let Some(steps) = until_recovered(spell) else { continue };
            // The only copy of a message can be at any other node, so every split counts.
            let is_split = |step| schedule.spells.iter().any(|one| one.fault.is_split() && one.steps.contains(&step));
            let is_running = |step| !restarts(schedule, node).any(|off| off.contains(&step));
            let runs_cut_off = |step| (is_alone(schedule, node, step) || is_split(step)) && is_running(step);
            if stops_writing(spell.fault) && steps.clone().any(runs_cut_off) {
                all.add(Reason::OwnMessagesElsewhere, node, spell.steps.clone());
            }
            for node in 0..schedule.nodes {
                all.add(Reason::Behind, node, steps.clone());
                if spell.hits(node) && (spell.fault.refuses_writes() || !spell.steps_off().is_empty()) {
                    all.add(Reason::ConnectionsEnded, node, steps.clone());
                }
            }
        }
        all
    }

    fn add_for_rules(&mut self, schedule: &Schedule, spell: &Spell) {
        let steps = spell.steps.start..spell.steps.end + RECOVERY;
        if !matches!(spell.fault, Fault::Stalls | Fault::Rotates | Fault::Forgotten | Fault::Readmitted) {
            self.add(Reason::RuleRunsTwice, 0, steps.clone());
        }
        if spell.fault.loses_disk() {
            self.add(Reason::RuleStateRestored, 0, steps.clone());
        }
        let is_link_fault = matches!(spell.fault, Fault::OneWayCut | Fault::LargePacketsLost | Fault::ThinLinks(_));
        // After a second fault, a node may take over before it has caught up from the first.
        let is_interrupted = schedule.spells.iter().any(|other| other != spell && steps.contains(&other.steps.start));
        if schedule.nodes > 1 && (spell.fault.is_split() || is_link_fault || is_interrupted) || spell.fault.loses_disk()
        {
            self.add(Reason::RuleStateOverwritten, 0, steps);
        }
    }

    fn add_loss(&mut self, schedule: &Schedule, loss: &Spell) {
        let short = short_of_copies(schedule, loss);
        let kept_until = if loss.fault == Fault::OldImage { loss.steps.start } else { 0 };
        let steps = short.start.max(kept_until)..short.end;
        self.add(Reason::DiskLost, loss.node, steps.clone());
        self.add(Reason::OnlyCopy, loss.node, steps.clone());
        let wills = if short.is_empty() { short.clone() } else { short.start - WILL_IN_FLIGHT..short.end };
        for node in 0..schedule.nodes {
            self.add(Reason::OnlyCopyOfWill, node, wills.clone());
            self.add(Reason::OnlyReplica, node, steps.clone());
            if loss.fault == Fault::OldImage && !short.is_empty() {
                // A record may have waited in an outbox for half a second.
                self.add(Reason::TwoHistories, node, short.start - SECOND / 2..loss.steps.end + RECOVERY);
            }
        }
        for sick in schedule.spells.iter().filter(|spell| stops_writing(spell.fault)) {
            let both = steps.start.max(sick.steps.start)..steps.end.min(sick.steps.end + RECOVERY);
            let reason = if sick.fault == Fault::DiskHangs { Reason::OnlyCopyDuringHang } else { Reason::OnlyCopy };
            self.add(reason, sick.node, both);
        }
        if loss.fault == Fault::OldImage && has_no_witness(schedule, loss) {
            // The load is slower between its faults than around them.
            let catching_up = loss.steps.end..loss.steps.end + (loss.steps.end - loss.steps.start) + RECOVERY;
            (0..schedule.nodes).for_each(|node| self.add(Reason::ImageUnnoticed, node, catching_up.clone()));
        }
        let lost_at = loss.steps_off().start;
        for other in schedule.spells.iter().filter(|spell| *spell != loss) {
            let stops_at = match other.steps_off() {
                _ if stops_writing(other.fault) => other.steps.start,
                off if off.is_empty() => continue,
                off => off.start,
            };
            if steps.contains(&stops_at) || stops_at >= lost_at {
                let last_moments = stops_at.saturating_sub(FOLLOWER_LAG)..stops_at.min(lost_at) + 1;
                (0..schedule.nodes).for_each(|node| self.add(Reason::Unwritten, node, last_moments.clone()));
            }
        }
    }

    fn add_readmission(&mut self, schedule: &Schedule, readmission: &Spell) {
        let stops = restarts(schedule, readmission.node).map(|off| off.start);
        if let Some(stop) = stops.filter(|stop| *stop < readmission.steps.start).max() {
            (0..schedule.nodes).for_each(|node| self.add(Reason::RecordsReappear, node, stop..stop + 1));
        }
    }

    pub(crate) fn add(&mut self, reason: Reason, node: usize, steps: Range<u64>) {
        self.0.push(Exemption { reason, node, steps });
    }

    /// Returns true if anything in the run is exempt for this reason.
    pub(crate) fn has(&self, reason: Reason) -> bool {
        self.0.iter().any(|exemption| exemption.reason == reason && !exemption.steps.is_empty())
    }

    /// Returns true if what the node did at this step is exempt for this reason.
    pub(crate) fn covers(&self, reason: Reason, node: usize, step: u64) -> bool {
        self.0.iter().any(|one| one.reason == reason && one.node == node && one.steps.contains(&step))
    }
}

fn stops_writing(fault: Fault) -> bool {
    fault.refuses_writes() || fault == Fault::DiskHangs
}

/// Returns the time in which a spell can keep nodes from copying, with the recovery; `None` if it cannot.
fn until_recovered(spell: &Spell) -> Option<Range<u64>> {
    let hindered = match spell.fault {
        Fault::JumpsTo(_) | Fault::Forgotten | Fault::Readmitted | Fault::Rotates | Fault::Stalls => return None,
        Fault::Reset | Fault::NeverReturns | Fault::Joins | Fault::Drains | Fault::Leaves | Fault::Resumes => {
            spell.steps.start..spell.steps.start
        }
        Fault::BootsWith(_) | Fault::OldImage => spell.steps_off(),
        _ => spell.steps.clone(),
    };
    Some(hindered.start..hindered.end + RECOVERY)
}

/// Returns the time before the loss of a disk in which other faults have kept the cluster from copying.
fn short_of_copies(schedule: &Schedule, loss: &Spell) -> Range<u64> {
    let lost_at = loss.steps_off().start;
    if schedule.nodes == 1 {
        return loss.steps.start..lost_at + 1;
    }
    let others = schedule.spells.iter().filter(|spell| *spell != loss);
    let mut hindrances: Vec<Range<u64>> = others.filter_map(until_recovered).collect();
    hindrances.sort_by_key(|steps| std::cmp::Reverse(steps.end));
    let mut since = lost_at;
    for steps in hindrances {
        if steps.contains(&since) {
            since = steps.start;
        }
    }
    // The connections of the node's clients end one step after the node, and their wills count from then on.
    if since < lost_at { since..lost_at + 2 } else { 0..0 }
}

/// Returns true if the only other node has started on a disk that takes no writes until an old image returns.
fn has_no_witness(schedule: &Schedule, image: &Spell) -> bool {
    let is_sick = |spell: &&Spell| spell.node != image.node && stops_writing(spell.fault);
    let mut sick = schedule.spells.iter().filter(is_sick).filter(|spell| spell.steps.contains(&image.steps.end));
    let has_started_in = |spell: &Spell| restarts(schedule, spell.node).any(|off| spell.steps.contains(&off.end));
    schedule.nodes == 2 && sick.any(has_started_in)
}

/// Returns the time of a failing disk, if its node restarts before it has recovered.
fn will_in_memory(schedule: &Schedule, failing: &Spell) -> Range<u64> {
    // A node that sleeps when its disk fails has not seen yet that connections have ended.
    let is_asleep = |spell: &&Spell| spell.fault == Fault::Sleep && spell.steps.contains(&failing.steps.start);
    let sleeps = schedule.spells.iter().filter(|spell| spell.hits(failing.node)).filter(is_asleep);
    let since = sleeps.map(|sleep| sleep.steps.start).fold(failing.steps.start, u64::min);
    // The disk may fail again before the store has recovered, or the node may sleep through that time.
    let delays = |spell: &&Spell| spell.fault.refuses_writes() || spell.fault == Fault::Sleep;
    let mut steps = since..failing.steps.end + RECOVERY;
    for next in schedule.spells.iter().filter(|spell| spell.node == failing.node).filter(delays) {
        if steps.contains(&next.steps.start) {
            steps.end = steps.end.max(next.steps.end + RECOVERY);
        }
    }
    // A node that goes back to an image restarts from the moment of that image.
    let images = schedule.spells.iter().filter(|spell| spell.node == failing.node && spell.fault == Fault::OldImage);
    let mut ends = restarts(schedule, failing.node).map(|off| off.start).chain(images.map(|image| image.steps.start));
    if ends.any(|end| steps.contains(&end)) { steps } else { 0..0 }
}

/// Returns the time from each boot with a wrong clock until the node can have met another node.
fn time_unknown(schedule: &Schedule, wrong: &Spell) -> Vec<Range<u64>> {
    let boots = restarts(schedule, wrong.node).map(|off| off.end).filter(|boot| wrong.steps.contains(boot));
    let until_met = |boot: u64| {
        let has_met = |step: &u64| {
            let is_held_up = schedule.spells.iter().any(|spell| holds_up_hellos(spell) && spell.steps.contains(step));
            !is_held_up && !is_alone(schedule, wrong.node, *step)
        };
        let met_at = (boot..wrong.steps.end).find(has_met);
        // A node that starts on a hung disk, or is frozen at once, meets nobody and does not look at its clock.
        let is_hung = |spell: &&Spell| matches!(spell.fault, Fault::DiskHangs | Fault::Sleep) && spell.hits(wrong.node);
        let hangs = schedule.spells.iter().filter(is_hung).filter(|hang| hang.steps.contains(&boot));
        let known_at = hangs.map(|hang| hang.steps.end).fold(met_at.unwrap_or(wrong.steps.end), u64::max);
        // A node dials once a second.
        (known_at > boot).then_some(boot..known_at + SECOND)
    };
    if schedule.nodes == 1 { Vec::new() } else { boots.filter_map(until_met).collect() }
}

/// Returns true if the end of a time in which a node does not know the time need not bring the right one.
fn never_learns_time(schedule: &Schedule, node: usize, unknown: &Range<u64>) -> bool {
    let misleads = |spell: &Spell| match spell.fault {
        Fault::BootsWith(_) | Fault::JumpsTo(_) => spell.node != node,
        _ => holds_up_hellos(spell) && spell.steps.end > unknown.start,
    };
    restarts(schedule, node).any(|off| unknown.contains(&off.start))
        || schedule.spells.iter().any(|spell| spell.steps.start < unknown.end && misleads(spell))
}

fn holds_up_hellos(spell: &Spell) -> bool {
    spell.fault == Fault::LargePacketsLost
}

fn is_alone(schedule: &Schedule, node: usize, step: u64) -> bool {
    let cut = schedule.links(step).cut;
    let is_away = |other: usize| {
        let is_asleep = |spell: &Spell| spell.fault == Fault::Sleep && spell.steps.contains(&step);
        let mut spells = schedule.spells.iter().filter(|spell| spell.hits(other));
        spells.any(|spell| spell.steps_off().contains(&step) || is_asleep(spell))
    };
    let is_cut_off = |other| cut.contains(&(node, other)) || cut.contains(&(other, node));
    (0..schedule.nodes).filter(|other| *other != node).all(|other| is_away(other) || is_cut_off(other))
}

/// Returns the times for which a node is off.
fn restarts(schedule: &Schedule, node: usize) -> impl Iterator<Item = Range<u64>> {
    schedule.spells.iter().filter(move |spell| spell.hits(node)).map(Spell::steps_off).filter(|off| !off.is_empty())
}
