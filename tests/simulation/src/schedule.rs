//! The plan of a run as a value: nodes, workloads and faults. A seed gives a schedule, and smaller schedules are
//! derived from one that fails.

use std::{collections::BTreeSet, fmt, ops::Range};

use crate::{
    dice::Dice,
    world::{Links, SECOND, SLOW_BYTES, seconds},
};

/// Step at which the first fault may begin. The load has been set up by then.
pub(crate) const BEGIN: u64 = 8 * SECOND;

/// Steps for which a node is off when it restarts.
const RESTART: u64 = SECOND / 4;

/// First seed of the crowded schedules, which have few nodes and five faults. Lower seeds can give the same schedules,
/// but rarely do, and most failures are among these.
const CROWDED_FROM: u64 = 1_000_000;

/// First seed of the schedules in which a node joins, or departs, or both.
pub(crate) const CHANGING_FROM: u64 = 2_000_000;

/// First seed of the schedules of everyday work: two zones, stalls, and the commands of the maintenance guide.
pub(crate) const EVERYDAY_FROM: u64 = 3_000_000;

/// Bytes in a step at 1 Mbit/s.
const MEGABIT: usize = 1250;

/// A part of the load, with the parts of the broker that it needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Workload {
    /// Persistent sessions that stay, move or are away, and a share group.
    Sessions,
    /// A session with an expiry of 5 s, whose client stays connected.
    BriefSession,
    /// Publishers at QoS 1 beside those at QoS 2.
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
    /// Large retained messages during each split, so that the merge takes long.
    Bulk,
    /// A hundred messages a second at QoS 0, of which none may be missing. Only for schedules with nothing but stalls.
    Stream,
    /// The setting `network = "wan"`.
    Wan,
    /// A meter at each node, and rules with windows, a counter and `silence`.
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

/// Wrong time of a wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WrongTime {
    /// Each boot begins in 1970.
    Year1970,
    HourLate,
    MonthAhead,
}

/// State of one node or of its links, for the time of a [`Spell`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    PowerCut,
    /// A power cut of all nodes.
    Blackout,
    /// kill -9.
    Kill,
    /// A power cut after which the node stays off.
    NeverReturns,
    /// The process is frozen.
    Sleep,
    /// The process is frozen for half a second, again and again.
    Stalls,
    /// Nothing passes between the zones.
    ZoneCut,
    /// The node reaches no other node.
    Isolation,
    /// The nodes up to this one reach none of the later ones.
    Split,
    /// Nothing passes from the node to the next one.
    OneWayCut,
    /// Large packets from the node to the next one are lost.
    LargePacketsLost,
    /// The node's connections end at the start of the spell.
    Reset,
    /// All cables take so many bytes in a step.
    ThinLinks(usize),
    DiskHangs,
    DiskReadOnly,
    /// Each write fails for lack of space.
    DiskFull,
    /// The file system has so many free pages. What the broker frees can be used again.
    DiskSmall(usize),
    /// One sync fails.
    SyncFails,
    /// The disk goes back to its state at the start of the spell, and the node restarts at the end.
    OldImage,
    /// The node boots with a wrong clock, which is corrected at the end of the spell.
    BootsWith(WrongTime),
    /// The clock of the running node jumps, and is corrected at the end of the spell.
    JumpsTo(WrongTime),
    /// The node, which is the last one, comes into being at the start of the spell.
    Joins,
    /// An operator lets the node drain.
    Drains,
    /// An operator tells another node to forget this one.
    Forgotten,
    /// An operator tells another node to let this one in again.
    Readmitted,
    /// An operator ends the draining.
    Resumes,
    /// An operator lets the node leave.
    Leaves,
    /// An operator changes the secret.
    Rotates,
    /// The node begins to stop as for SIGTERM, and starts again at the end of the spell.
    Restarts,
}

impl Fault {
    fn any(dice: &mut Dice, nodes: usize) -> Self {
        let wrong_time = dice.pick(&[WrongTime::Year1970, WrongTime::HourLate, WrongTime::MonthAhead]);
        let of_one_node = [
            Self::PowerCut,
            Self::PowerCut,
            Self::Kill,
            Self::Sleep,
            Self::DiskHangs,
            Self::DiskReadOnly,
            Self::DiskFull,
            Self::DiskSmall(dice.index(8)),
            Self::SyncFails,
            Self::OldImage,
            Self::BootsWith(wrong_time),
            Self::BootsWith(wrong_time),
            Self::JumpsTo(wrong_time),
        ];
        let of_clusters = [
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
            Self::thin_links(dice),
        ];
        if nodes == 1 { dice.pick(&of_one_node) } else { dice.pick(&[&of_one_node[..], &of_clusters].concat()) }
    }

    /// Returns links of 160 kbit/s or of 1 Mbit/s.
    fn thin_links(dice: &mut Dice) -> Self {
        Self::ThinLinks(dice.pick(&[SLOW_BYTES, MEGABIT]))
    }

    /// Returns true if the node loses what it has synced.
    pub(crate) const fn loses_disk(self) -> bool {
        matches!(self, Self::NeverReturns | Self::OldImage)
    }

    /// Returns true if writes or syncs of the node's disk fail.
    pub(crate) const fn refuses_writes(self) -> bool {
        matches!(self, Self::DiskReadOnly | Self::DiskFull | Self::DiskSmall(_) | Self::SyncFails)
    }

    pub(crate) const fn is_split(self) -> bool {
        matches!(self, Self::Isolation | Self::Split | Self::ZoneCut)
    }
}

/// A fault at a node, for a time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Spell {
    pub(crate) fault: Fault,
    pub(crate) node: usize,
    pub(crate) steps: Range<u64>,
}

impl Spell {
    /// Shortest spell.
    const STEPS_MIN: u64 = SECOND / 2;

    /// Returns a spell that begins during the last one, just before its end, during the recovery, or well after it.
    fn after(last: Option<&Self>, dice: &mut Dice, nodes: usize) -> Self {
        let start = last.map_or(BEGIN + SECOND, |last| match dice.below(4) {
            0 => dice.within(last.steps.clone()),
            1 => last.steps.end - dice.within(1..Self::STEPS_MIN),
            2 => last.steps.end + dice.below(3 * SECOND / 2),
            _ => last.steps.end + dice.within(2 * SECOND..4 * SECOND),
        });
        // Less than a node needs to count as silent or as lost, more than that, and more than the status may need.
        let longest = dice.pick(&[3 * SECOND / 4, 2 * SECOND, 5 * SECOND, 5 * SECOND, 15 * SECOND]);
        let length = dice.within(longest * 3 / 4..longest);
        let node = match last {
            Some(last) if dice.one_in(2) => last.node,
            _ => dice.index(nodes),
        };
        let fault = match last {
            Some(last) if dice.one_in(6) => last.fault,
            _ => Fault::any(dice, nodes),
        };
        Self { fault, node, steps: start..start + length }
    }

    /// Returns the faults of a poor gateway, which last while other faults come and go.
    fn lasting(dice: &mut Dice, node: usize, end: u64) -> Vec<Self> {
        let clock = Fault::BootsWith(dice.pick(&[WrongTime::Year1970, WrongTime::Year1970, WrongTime::HourLate]));
        let disk = dice.pick(&[Fault::DiskReadOnly, Fault::DiskReadOnly, Fault::DiskSmall(0)]);
        let link = dice.pick(&[Fault::ThinLinks(MEGABIT), Fault::LargePacketsLost]);
        let choices: [&[Fault]; 4] = [&[clock], &[disk], &[link], &[clock, disk]];
        let faults = dice.pick(&choices);
        faults.iter().map(|fault| Self { fault: *fault, node, steps: BEGIN + SECOND / 2..end }).collect()
    }

    /// Returns the steps of an operator who takes a node away, and does not wait for the end of its draining.
    fn departure(dice: &mut Dice, node: usize, start: u64) -> [Self; 3] {
        let off = start + dice.within(SECOND..8 * SECOND);
        let forgotten = off + dice.within(4 * SECOND..8 * SECOND);
        let spell = |fault, start| Self { fault, node, steps: start..start + SECOND };
        [spell(Fault::Drains, start), spell(Fault::NeverReturns, off), spell(Fault::Forgotten, forgotten)]
    }

    /// Returns the steps of one piece of everyday work, or of an everyday fault.
    fn everyday(dice: &mut Dice, node: usize, start: u64) -> Vec<Self> {
        let spell = |fault, seconds: Range<u64>| Self {
            fault,
            node,
            steps: start + seconds.start * SECOND..start + seconds.end * SECOND,
        };
        match dice.below(8) {
            0 | 1 => vec![spell(Fault::ZoneCut, 0..5)],
            2 | 3 => vec![spell(Fault::Restarts, 0..dice.within(3..7))],
            4 => vec![spell(Fault::Drains, 0..1), spell(Fault::Resumes, 3..4)],
            5 => vec![spell(Fault::Drains, 0..1), spell(Fault::Restarts, 3..6)],
            6 => vec![spell(Fault::Rotates, 0..1), spell(Fault::Stalls, 0..4)],
            _ => vec![spell(Fault::PowerCut, 0..8), spell(Fault::Forgotten, 4..5), spell(Fault::Readmitted, 6..7)],
        }
    }

    pub(crate) fn hits(&self, node: usize) -> bool {
        self.node == node || self.fault == Fault::Blackout
    }

    /// Returns the steps in which the spell keeps its node off.
    pub(crate) const fn steps_off(&self) -> Range<u64> {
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
    pub(crate) spells: Vec<Spell>,
}

impl Schedule {
    /// Returns the schedule of a seed. Each schedule has only some workloads and a few faults: that finds more than
    /// runs with everything, in which one fault hides the other (Groce et al., "Swarm Testing", 2012).
    pub(crate) fn of(seed: u64) -> Self {
        let mut schedule = Self::draw(seed);
        schedule.workloads.insert(Workload::SkewedClocks);
        // These are drawn separately, so that a seed keeps its other workloads and its faults.
        schedule.workloads.extend(Dice::new(seed, "has commands").one_in(2).then_some(Workload::Commands));
        schedule.workloads.extend(Dice::new(seed, "stateful rules").one_in(2).then_some(Workload::StatefulRules));
        schedule
    }

    fn draw(seed: u64) -> Self {
        let mut dice = Dice::new(seed, "schedule");
        if seed >= EVERYDAY_FROM {
            return Self::everyday(seed, &mut dice);
        }
        let (node_counts, fault_counts): (&[usize], &[usize]) = if seed >= CHANGING_FROM {
            (&[2, 2, 3, 3, 3, 4, 4, 5], &[0, 1, 1, 2, 2, 2, 3, 3])
        } else if seed < CROWDED_FROM {
            (
                &[1, 2, 2, 2, 2, 2, 2, 2, 3, 3, 3, 3, 3, 3, 3, 3, 4, 5, 6, 7],
                &[0, 1, 1, 2, 2, 2, 2, 2, 3, 3, 3, 3, 3, 4, 4, 5],
            )
        } else {
            (&[1, 2, 2, 2, 2, 2, 2, 3], &[5])
        };
        let nodes = dice.pick(node_counts);
        let has_all = dice.one_in(8);
        let workloads = Workload::ALL.into_iter().filter(|_| dice.one_in(2) || has_all).collect();
        let mut spells: Vec<Spell> = Vec::new();
        for _ in 0..dice.pick(fault_counts) {
            let spell = Spell::after(spells.last(), &mut dice, nodes);
            // Two copies of a message do not outlive two disks.
            if spell.fault.loses_disk() && spells.iter().any(|earlier| earlier.fault.loses_disk()) {
                continue;
            }
            let merge = spell.steps.end..spell.steps.end + 5 * SECOND;
            let is_merge_slow = spell.fault.is_split() && dice.one_in(3);
            let node = spell.node;
            spells.push(spell);
            if is_merge_slow {
                spells.push(Spell { fault: Fault::thin_links(&mut dice), node, steps: merge });
            }
        }
        let mut schedule = Self { seed, nodes, workloads, spells };
        if let Some(first) = schedule.spells.first().filter(|_| nodes > 1 && dice.one_in(4)) {
            let lasting = Spell::lasting(&mut dice, first.node, schedule.end() + 4 * SECOND);
            schedule.spells.extend(lasting);
        }
        if seed >= CHANGING_FROM {
            schedule.change_members(&mut dice);
        }
        schedule
    }

    /// Returns a schedule in which one thing happens after the other.
    fn everyday(seed: u64, dice: &mut Dice) -> Self {
        let nodes = dice.pick(&[2, 3, 3, 3, 4, 5, 6]);
        let workloads = Workload::ALL.into_iter().filter(|_| dice.one_in(2)).collect();
        let mut schedule = Self { seed, nodes, workloads, spells: Vec::new() };
        schedule.workloads.extend(seed.is_multiple_of(5).then_some(Workload::Wan));
        let mut start = BEGIN + SECOND;
        if dice.one_in(6) {
            schedule.workloads.insert(Workload::Stream);
            let steps = start..start + 8 * SECOND;
            schedule.spells.push(Spell { fault: Fault::Stalls, node: dice.index(nodes), steps });
            return schedule;
        }
        for _ in 0..dice.within(1..3) {
            let node = dice.index(nodes);
            schedule.spells.extend(Spell::everyday(dice, node, start));
            start = schedule.end() + dice.within(SECOND..4 * SECOND);
        }
        if dice.one_in(3) {
            // The box runs on for a while, and its clients keep trying it.
            let node = dice.index(nodes);
            let spell = |fault, start| Spell { fault, node, steps: start..start + SECOND };
            schedule.spells.extend([spell(Fault::Leaves, start), spell(Fault::NeverReturns, start + 7 * SECOND)]);
        }
        schedule
    }

    /// Adds a join, a departure or both, at any time of the other faults.
    fn change_members(&mut self, dice: &mut Dice) {
        let during_faults = BEGIN + SECOND..self.end();
        let departs = dice.one_in(2) && !self.spells.iter().any(|spell| spell.fault.loses_disk());
        if departs {
            let node = dice.index(self.nodes);
            let start = dice.within(during_faults.clone());
            self.spells.extend(Spell::departure(dice, node, start));
        }
        if !departs || dice.one_in(2) {
            let start = dice.within(during_faults);
            self.spells.push(Spell { fault: Fault::Joins, node: self.nodes, steps: start..start + 3 * SECOND });
            self.nodes += 1;
        }
    }

    /// Returns true if the last node joins during the run.
    pub(crate) fn has_join(&self) -> bool {
        self.spells.iter().any(|spell| spell.fault == Fault::Joins)
    }

    /// Returns the step at which the load ends.
    pub(crate) fn end(&self) -> u64 {
        self.spells.iter().map(|spell| spell.steps.end).max().unwrap_or(BEGIN + 4 * SECOND) + SECOND
    }

    /// Returns the faults of the network at a step.
    pub(crate) fn links(&self, now: u64) -> Links {
        let nodes = self.nodes;
        let pairs = || (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        let mut links = Links::default();
        for &Spell { fault, node, .. } in self.spells.iter().filter(|spell| spell.steps.contains(&now)) {
            let next = (node + 1) % nodes;
            match fault {
                Fault::Isolation => links.cut.extend(pairs().filter(|(from, to)| (*from == node) != (*to == node))),
                Fault::Split => {
                    let is_left = |at: usize| at <= node.min(nodes - 2);
                    links.cut.extend(pairs().filter(|(from, to)| is_left(*from) != is_left(*to)));
                }
                Fault::ZoneCut => links.cut.extend(pairs().filter(|(from, to)| from % 2 != to % 2)),
                Fault::OneWayCut => links.cut.extend([(node, next)]),
                Fault::LargePacketsLost => links.narrow.extend([(node, next)]),
                Fault::ThinLinks(bytes) => links.bandwidth = Some(bytes),
                _ => {}
            }
        }
        links
    }

    /// Returns the schedules that are one step smaller, the most promising first.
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
        for index in 0..self.spells.len() {
            add(&|schedule| {
                schedule.spells.remove(index);
            });
        }
        // A cluster stays a cluster: a single node has other promises.
        if self.nodes > 2 && !self.has_join() {
            add(&Self::remove_last_node);
        }
        for (index, Spell { steps, .. }) in self.spells.iter().enumerate() {
            let half = (steps.end - steps.start) / 2;
            if half >= Spell::STEPS_MIN {
                add(&|schedule| schedule.spells[index].steps.end -= half);
            }
        }
        smaller
    }

    fn remove_last_node(&mut self) {
        self.nodes -= 1;
        for spell in &mut self.spells {
            spell.node = spell.node.min(self.nodes - 1);
        }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}: {} nodes, workloads {:?}", self.seed, self.nodes, self.workloads)?;
        for Spell { fault, node, steps } in &self.spells {
            write!(f, "\n  {} to {}: {fault:?} at node{node}", seconds(steps.start), seconds(steps.end))?;
        }
        Ok(())
    }
}
