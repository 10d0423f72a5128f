//! A run's plan as plain data: nodes, workloads and faults. Each seed yields a schedule, and a failing schedule can be
//! shrunk into smaller ones.

use std::{collections::BTreeSet, fmt, ops::Range};

use crate::{
    rng::Rng,
    world::{LinkFaults, SECOND, SLOW_BYTES, seconds},
};

/// Earliest step at which a fault may begin. The load is set up by then.
pub(crate) const BEGIN: u64 = 8 * SECOND;

/// Steps for which a node is down during a restart.
const RESTART: u64 = SECOND / 4;

/// First seed of the crowded schedules, which have few nodes and five faults. Lower seeds can produce such schedules
/// too, but rarely do, and these account for most failures.
const CROWDED_FROM: u64 = 1_000_000;

/// First seed of the schedules in which a node joins, departs, or both.
pub(crate) const MEMBERSHIP_CHANGES_FROM: u64 = 2_000_000;

/// First seed of the routine-operations schedules: two zones, stalls, and the commands from the maintenance guide.
pub(crate) const ROUTINE_FROM: u64 = 3_000_000;

/// Bytes per step at 1 Mbit/s.
const MEGABIT: usize = 1250;

/// One component of the load, along with the broker features it needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Workload {
    /// Persistent sessions that stay put, move or are offline, and a share group.
    Sessions,
    /// A session with an expiry of 5 s, whose client stays connected.
    BriefSession,
    /// QoS 1 publishers in addition to the QoS 2 ones.
    Qos1,
    /// A session that subscribes, unsubscribes and moves.
    Subscriptions,
    Queues,
    Log,
    Rule,
    Bridge,
    /// Commands that inbound bridges deliver to valves.
    Commands,
    /// Retained messages that are replaced and deleted.
    Retained,
    Wills,
    /// Sessions and messages with a short expiry.
    Expiry,
    /// Connected devices, and registrations that are added and removed.
    Devices,
    /// API keys that are added and removed.
    Keys,
    /// Large retained messages during each partition, so that the merge is slow.
    Bulk,
    /// A hundred QoS 0 messages per second, none of which may be lost. Only for schedules whose only faults are stalls.
    Stream,
    /// The `network = "wan"` setting.
    Wan,
    /// A meter on each node, and rules that use windows, a counter and `silence`.
    StatefulRules,
    /// Each node's wall clock is off by up to a second, in addition to any [`WrongTime`].
    SkewedClocks,
}

pub(crate) type Workloads = BTreeSet<Workload>;

impl Workload {
    const ALL: [Self; 14] = [
        Self::Sessions,
        Self::BriefSession,
        Self::Qos1,
        Self::Subscriptions,
        Self::Queues,
        Self::Log,
        Self::Rule,
        Self::Bridge,
        Self::Retained,
        Self::Wills,
        Self::Expiry,
        Self::Devices,
        Self::Keys,
        Self::Bulk,
    ];
}

/// The way in which a wall clock is wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WrongTime {
    /// Every boot starts in 1970.
    Year1970,
    HourLate,
    MonthAhead,
}

/// The condition of one node or its links for the duration of a [`ScheduledFault`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    PowerCut,
    /// All nodes lose power.
    Blackout,
    /// kill -9.
    Kill,
    /// A power cut after which the node stays down.
    NeverReturns,
    /// The process is frozen.
    Sleep,
    /// The process is repeatedly frozen for half a second.
    Stalls,
    /// No traffic passes between the zones.
    ZoneCut,
    /// The node cannot reach any other node.
    Isolation,
    /// Nodes up to and including this one cannot reach any of the later ones.
    Split,
    /// No traffic passes from this node to the next one.
    OneWayCut,
    /// Large packets from this node to the next one are dropped.
    LargePacketsLost,
    /// The node's connections are reset at the start of the fault.
    Reset,
    /// All links are limited to this many bytes per step.
    ThinLinks(usize),
    DiskHangs,
    DiskReadOnly,
    /// Every write fails for lack of space.
    DiskFull,
    /// The file system has this many free pages. Space that the broker frees can be reused.
    DiskSmall(usize),
    /// One sync fails.
    SyncFails,
    /// The disk is rolled back to its state at the start of the fault, and the node restarts at the end.
    OldImage,
    /// The node boots with a wrong clock, which is corrected at the end of the fault.
    BootsWith(WrongTime),
    /// The running node's clock jumps, and is corrected at the end of the fault.
    JumpsTo(WrongTime),
    /// The node, which must be the last one, is created at the start of the fault.
    Joins,
    /// An operator drains the node.
    Drains,
    /// An operator tells another node to forget this one.
    Forgotten,
    /// An operator tells another node to readmit this one.
    Readmitted,
    /// An operator cancels the drain.
    Resumes,
    /// An operator tells the node to leave the cluster.
    Leaves,
    /// An operator rotates the secret.
    Rotates,
    /// The node begins a graceful shutdown, as on SIGTERM, and restarts at the end of the fault.
    Restarts,
}

impl Fault {
    fn any(rng: &mut Rng, nodes: usize) -> Self {
        let wrong_time = rng.pick(&[WrongTime::Year1970, WrongTime::HourLate, WrongTime::MonthAhead]);
        let single_node_faults = [
            Self::PowerCut,
            Self::PowerCut,
            Self::Kill,
            Self::Sleep,
            Self::DiskHangs,
            Self::DiskReadOnly,
            Self::DiskFull,
            Self::DiskSmall(rng.index(8)),
            Self::SyncFails,
            Self::OldImage,
            Self::BootsWith(wrong_time),
            Self::BootsWith(wrong_time),
            Self::JumpsTo(wrong_time),
        ];
        let cluster_faults = [
            Self::Blackout,
            Self::NeverReturns,
            Self::OldImage,
            Self::Isolation,
            Self::Isolation,
            Self::Split,
            Self::Split,
            Self::OneWayCut,
            Self::LargePacketsLost,
            Self::Reset,
            Self::thin_links(rng),
        ];
        if nodes == 1 {
            rng.pick(&single_node_faults)
        } else {
            rng.pick(&[&single_node_faults[..], &cluster_faults].concat())
        }
    }

    /// Returns a 160 kbit/s or 1 Mbit/s link limit.
    fn thin_links(rng: &mut Rng) -> Self {
        Self::ThinLinks(rng.pick(&[SLOW_BYTES, MEGABIT]))
    }

    /// Returns true if the node loses data that it has synced.
    pub(crate) const fn loses_disk(self) -> bool {
        matches!(self, Self::NeverReturns | Self::OldImage)
    }

    /// Returns true if writes or syncs fail on the node's disk.
    pub(crate) const fn rejects_writes(self) -> bool {
        matches!(self, Self::DiskReadOnly | Self::DiskFull | Self::DiskSmall(_) | Self::SyncFails)
    }

    pub(crate) const fn is_split(self) -> bool {
        matches!(self, Self::Isolation | Self::Split | Self::ZoneCut)
    }
}

/// A fault applied to one node for a range of steps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ScheduledFault {
    pub(crate) fault: Fault,
    pub(crate) node: usize,
    pub(crate) steps: Range<u64>,
}

impl ScheduledFault {
    /// Minimum length of a fault.
    const STEPS_MIN: u64 = SECOND / 2;

    /// Returns a fault that begins during the previous one, just before its end, during recovery, or well after it.
    fn after(last: Option<&Self>, rng: &mut Rng, nodes: usize) -> Self {
        let start = last.map_or(BEGIN + SECOND, |last| match rng.below(4) {
            0 => rng.within(last.steps.clone()),
            1 => last.steps.end - rng.within(1..Self::STEPS_MIN),
            2 => last.steps.end + rng.below(3 * SECOND / 2),
            _ => last.steps.end + rng.within(2 * SECOND..4 * SECOND),
        });
        // Durations below the thresholds for a node to count as silent or lost, above them, and above the time the
        // status may take to update.
        let longest = rng.pick(&[3 * SECOND / 4, 2 * SECOND, 5 * SECOND, 5 * SECOND, 15 * SECOND]);
        let length = rng.within(longest * 3 / 4..longest);
        let node = match last {
            Some(last) if rng.one_in(2) => last.node,
            _ => rng.index(nodes),
        };
        let fault = match last {
            Some(last) if rng.one_in(6) => last.fault,
            _ => Fault::any(rng, nodes),
        };
        Self { fault, node, steps: start..start + length }
    }

    /// Returns the chronic faults of a low-quality gateway, which persist while other faults come and go.
    fn chronic(rng: &mut Rng, node: usize, end: u64) -> Vec<Self> {
        let clock = Fault::BootsWith(rng.pick(&[WrongTime::Year1970, WrongTime::Year1970, WrongTime::HourLate]));
        let disk = rng.pick(&[Fault::DiskReadOnly, Fault::DiskReadOnly, Fault::DiskSmall(0)]);
        let link = rng.pick(&[Fault::ThinLinks(MEGABIT), Fault::LargePacketsLost]);
        let choices: [&[Fault]; 4] = [&[clock], &[disk], &[link], &[clock, disk]];
        let faults = rng.pick(&choices);
        faults.iter().map(|fault| Self { fault: *fault, node, steps: BEGIN + SECOND / 2..end }).collect()
    }

    /// Returns the actions of an operator who removes a node without waiting for it to finish draining.
    fn departure(rng: &mut Rng, node: usize, start: u64) -> [Self; 3] {
        let off = start + rng.within(SECOND..8 * SECOND);
        let forgotten = off + rng.within(4 * SECOND..8 * SECOND);
        let entry = |fault, start| Self { fault, node, steps: start..start + SECOND };
        [entry(Fault::Drains, start), entry(Fault::NeverReturns, off), entry(Fault::Forgotten, forgotten)]
    }

    /// Returns the faults for one routine operation or routine fault.
    fn routine(rng: &mut Rng, node: usize, start: u64) -> Vec<Self> {
        let entry = |fault, seconds: Range<u64>| Self {
            fault,
            node,
            steps: start + seconds.start * SECOND..start + seconds.end * SECOND,
        };
        match rng.below(8) {
            0 | 1 => vec![entry(Fault::ZoneCut, 0..5)],
            2 | 3 => vec![entry(Fault::Restarts, 0..rng.within(3..7))],
            4 => vec![entry(Fault::Drains, 0..1), entry(Fault::Resumes, 3..4)],
            5 => vec![entry(Fault::Drains, 0..1), entry(Fault::Restarts, 3..6)],
            6 => vec![entry(Fault::Rotates, 0..1), entry(Fault::Stalls, 0..4)],
            _ => vec![entry(Fault::PowerCut, 0..8), entry(Fault::Forgotten, 4..5), entry(Fault::Readmitted, 6..7)],
        }
    }

    pub(crate) fn affects(&self, node: usize) -> bool {
        self.node == node || self.fault == Fault::Blackout
    }

    /// Returns the steps during which the fault keeps its node down.
    pub(crate) const fn downtime_steps(&self) -> Range<u64> {
        let Range { start, end } = self.steps;
        match self.fault {
            Fault::PowerCut | Fault::Blackout | Fault::Kill => start..end,
            Fault::NeverReturns => start..u64::MAX,
            Fault::OldImage | Fault::Restarts => end - RESTART..end,
            Fault::BootsWith(_) => start..start + RESTART,
            _ => start..start,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Schedule {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    pub(crate) workloads: Workloads,
    pub(crate) faults: Vec<ScheduledFault>,
}

impl Schedule {
    /// Returns the schedule for a seed. Each schedule has only some of the workloads and a few faults. This finds more
    /// bugs than enabling everything, where one fault can mask another (Groce et al., "Swarm Testing", 2012).
    pub(crate) fn of(seed: u64) -> Self {
        let mut schedule = Self::draw(seed);
        schedule.workloads.insert(Workload::SkewedClocks);
        // These are drawn separately, so that a seed keeps its other workloads and its faults.
        schedule.workloads.extend(Rng::new(seed, "has commands").one_in(2).then_some(Workload::Commands));
        schedule.workloads.extend(Rng::new(seed, "stateful rules").one_in(2).then_some(Workload::StatefulRules));
        schedule
    }

    fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed, "schedule");
        if seed >= ROUTINE_FROM {
            return Self::routine(seed, &mut rng);
        }
        let (node_counts, fault_counts): (&[usize], &[usize]) = if seed >= MEMBERSHIP_CHANGES_FROM {
            (&[2, 2, 3, 3, 3, 4, 4, 5], &[0, 1, 1, 2, 2, 2, 3, 3])
        } else if seed < CROWDED_FROM {
            (
                &[1, 2, 2, 2, 2, 2, 2, 2, 3, 3, 3, 3, 3, 3, 3, 3, 4, 5, 6, 7],
                &[0, 1, 1, 2, 2, 2, 2, 2, 3, 3, 3, 3, 3, 4, 4, 5],
            )
        } else {
            (&[1, 2, 2, 2, 2, 2, 2, 3], &[5])
        };
        let nodes = rng.pick(node_counts);
        let has_all = rng.one_in(8);
        let workloads = Workload::ALL.into_iter().filter(|_| rng.one_in(2) || has_all).collect();
        let mut faults: Vec<ScheduledFault> = Vec::new();
        for _ in 0..rng.pick(fault_counts) {
            let entry = ScheduledFault::after(faults.last(), &mut rng, nodes);
            // Two copies of a message cannot survive the loss of two disks.
            if entry.fault.loses_disk() && faults.iter().any(|earlier| earlier.fault.loses_disk()) {
                continue;
            }
            let merge = entry.steps.end..entry.steps.end + 5 * SECOND;
            let is_merge_slow = entry.fault.is_split() && rng.one_in(3);
            let node = entry.node;
            faults.push(entry);
            if is_merge_slow {
                faults.push(ScheduledFault { fault: Fault::thin_links(&mut rng), node, steps: merge });
            }
        }
        let mut schedule = Self { seed, nodes, workloads, faults };
        if let Some(first) = schedule.faults.first().filter(|_| nodes > 1 && rng.one_in(4)) {
            let chronic = ScheduledFault::chronic(&mut rng, first.node, schedule.end() + 4 * SECOND);
            schedule.faults.extend(chronic);
        }
        if seed >= MEMBERSHIP_CHANGES_FROM {
            schedule.change_members(&mut rng);
        }
        schedule
    }

    /// Returns a schedule whose events do not overlap.
    fn routine(seed: u64, rng: &mut Rng) -> Self {
        let nodes = rng.pick(&[2, 3, 3, 3, 4, 5, 6]);
        let workloads = Workload::ALL.into_iter().filter(|_| rng.one_in(2)).collect();
        let mut schedule = Self { seed, nodes, workloads, faults: Vec::new() };
        schedule.workloads.extend(seed.is_multiple_of(5).then_some(Workload::Wan));
        let mut start = BEGIN + SECOND;
        if rng.one_in(6) {
            schedule.workloads.insert(Workload::Stream);
            let steps = start..start + 8 * SECOND;
            schedule.faults.push(ScheduledFault { fault: Fault::Stalls, node: rng.index(nodes), steps });
            return schedule;
        }
        for _ in 0..rng.within(1..3) {
            let node = rng.index(nodes);
            schedule.faults.extend(ScheduledFault::routine(rng, node, start));
            start = schedule.end() + rng.within(SECOND..4 * SECOND);
        }
        if rng.one_in(3) {
            // The node keeps running for a while, and its clients keep trying to connect to it.
            let node = rng.index(nodes);
            let entry = |fault, start| ScheduledFault { fault, node, steps: start..start + SECOND };
            schedule.faults.extend([entry(Fault::Leaves, start), entry(Fault::NeverReturns, start + 7 * SECOND)]);
        }
        schedule
    }

    /// Adds a join, a departure or both, at any point during the other faults.
    fn change_members(&mut self, rng: &mut Rng) {
        let during_faults = BEGIN + SECOND..self.end();
        let departs = rng.one_in(2) && !self.faults.iter().any(|entry| entry.fault.loses_disk());
        if departs {
            let node = rng.index(self.nodes);
            let start = rng.within(during_faults.clone());
            self.faults.extend(ScheduledFault::departure(rng, node, start));
        }
        if !departs || rng.one_in(2) {
            let start = rng.within(during_faults);
            self.faults.push(ScheduledFault {
                fault: Fault::Joins,
                node: self.nodes,
                steps: start..start + 3 * SECOND,
            });
            self.nodes += 1;
        }
    }

    /// Returns true if the last node joins during the run.
    pub(crate) fn has_join(&self) -> bool {
        self.faults.iter().any(|entry| entry.fault == Fault::Joins)
    }

    /// Returns the step at which the load ends.
    pub(crate) fn end(&self) -> u64 {
        self.faults.iter().map(|entry| entry.steps.end).max().unwrap_or(BEGIN + 4 * SECOND) + SECOND
    }

    /// Returns the network faults in effect at a step.
    pub(crate) fn links(&self, now: u64) -> LinkFaults {
        let nodes = self.nodes;
        let pairs = || (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        let mut links = LinkFaults::default();
        for &ScheduledFault { fault, node, .. } in self.faults.iter().filter(|entry| entry.steps.contains(&now)) {
            let next = (node + 1) % nodes;
            match fault {
                Fault::Isolation => links.cut.extend(pairs().filter(|(from, to)| (*from == node) != (*to == node))),
                Fault::Split => {
                    let is_left = |at: usize| at <= node.min(nodes - 2);
                    links.cut.extend(pairs().filter(|(from, to)| is_left(*from) != is_left(*to)));
                }
                Fault::ZoneCut => links.cut.extend(pairs().filter(|(from, to)| from % 2 != to % 2)),
                Fault::OneWayCut => links.cut.extend([(node, next)]),
                Fault::LargePacketsLost => links.drops_large_packets.extend([(node, next)]),
                Fault::ThinLinks(bytes) => links.bandwidth = Some(bytes),
                _ => {}
            }
        }
        links
    }

    /// Returns the schedules that are one step smaller, most promising first.
    pub(crate) fn smaller(&self) -> Vec<Self> {
        let mut smaller = Vec::new();
        let mut add = |change: &dyn Fn(&mut Self)| {
            let mut schedule = self.clone();
            change(&mut schedule);
            smaller.push(schedule);
        };
        for workload in &self.workloads {
            add(&|schedule| schedule.workloads.retain(|other| other != workload));
        }
        for index in 0..self.faults.len() {
            add(&|schedule| {
                schedule.faults.remove(index);
            });
        }
        // Never shrink a cluster to a single node, which has different guarantees.
        if self.nodes > 2 && !self.has_join() {
            add(&Self::remove_last_node);
        }
        for (index, ScheduledFault { steps, .. }) in self.faults.iter().enumerate() {
            let half = (steps.end - steps.start) / 2;
            if half >= ScheduledFault::STEPS_MIN {
                add(&|schedule| schedule.faults[index].steps.end -= half);
            }
        }
        smaller
    }

    fn remove_last_node(&mut self) {
        self.nodes -= 1;
        for entry in &mut self.faults {
            entry.node = entry.node.min(self.nodes - 1);
        }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}: {} nodes, workloads {:?}", self.seed, self.nodes, self.workloads)?;
        for ScheduledFault { fault, node, steps } in &self.faults {
            write!(f, "\n  {} to {}: {fault:?} at node{node}", seconds(steps.start), seconds(steps.end))?;
        }
        Ok(())
    }
}
