//! What no design can promise under the faults of a schedule. Each exemption names one node and a time.

use std::ops::Range;

use crate::{
    schedule::{Fault, Schedule, Spell},
    world::SECOND,
};

/// Steps that a cluster gets after a fault to make the copies that it could not make before.
const RECOVERY: u64 = 5 * SECOND;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The node has lost its disk, which may have had the only copy of what the node acknowledged.
    OnlyCopy,
    /// The node's disk took no writes, so a will of its clients waited in memory, where a restart has ended it.
    WillInMemory,
    /// The node has started with a wrong clock and could not ask another node, so it did not know the time.
    TimeUnknown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Exemption {
    reason: Reason,
    node: usize,
    steps: Range<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Exemptions(Vec<Exemption>);

impl Exemptions {
    pub(crate) fn of(schedule: &Schedule) -> Self {
        let mut all = Vec::new();
        for spell in &schedule.spells {
            let found = match spell.fault {
                Fault::NeverReturns | Fault::OldImage => Some((Reason::OnlyCopy, only_copy(schedule, spell))),
                Fault::BootsWith(_) | Fault::JumpsTo(_) => Some((Reason::TimeUnknown, time_unknown(schedule, spell))),
                fault if fault.refuses_writes() => Some((Reason::WillInMemory, will_in_memory(schedule, spell))),
                _ => None,
            };
            if let Some((reason, Some(steps))) = found {
                all.push(Exemption { reason, node: spell.node, steps });
            }
        }
        Self(all)
    }

    /// Returns true if what the node did at this step is exempt for this reason.
    pub(crate) fn covers(&self, reason: Reason, node: usize, step: u64) -> bool {
        self.0.iter().any(|one| one.reason == reason && one.node == node && one.steps.contains(&step))
    }
}

/// Returns the time before the loss of a disk in which other faults have kept the cluster from copying.
fn only_copy(schedule: &Schedule, loss: &Spell) -> Option<Range<u64>> {
    let lost_at = loss.steps_off().start;
    let kept_until = if loss.fault == Fault::OldImage { loss.steps.start } else { 0 };
    if schedule.nodes == 1 {
        return Some(kept_until..lost_at + 1);
    }
    let mut others: Vec<&Spell> = schedule.spells.iter().filter(|spell| *spell != loss).collect();
    others.sort_by_key(|spell| std::cmp::Reverse(spell.steps.end));
    let mut since = lost_at;
    for spell in others {
        if spell.steps.start < since && spell.steps.end + RECOVERY > since {
            since = spell.steps.start;
        }
    }
    (since < lost_at).then(|| since.max(kept_until)..lost_at + 1)
}

/// Returns the time of a failing disk, if its node restarts before it has recovered.
fn will_in_memory(schedule: &Schedule, failing: &Spell) -> Option<Range<u64>> {
    let until_recovered = failing.steps.start..failing.steps.end + RECOVERY;
    restarts(schedule, failing.node).any(|off| until_recovered.contains(&off.start)).then_some(until_recovered)
}

/// Returns the time from a boot with a wrong clock until the node can have met the others again.
fn time_unknown(schedule: &Schedule, wrong: &Spell) -> Option<Range<u64>> {
    let boot = restarts(schedule, wrong.node).map(|off| off.end).filter(|end| wrong.steps.contains(end)).min()?;
    let is_apart = |spell: &&Spell| {
        let are_others_away = spell.fault.is_split() || spell.fault == Fault::OneWayCut || spell.node != wrong.node;
        are_others_away && spell.steps.start < wrong.steps.end && spell.steps.end.max(spell.steps_off().end) > boot
    };
    let apart_until = schedule.spells.iter().filter(is_apart).map(|spell| spell.steps.end).max()?;
    Some(boot..apart_until.min(wrong.steps.end) + SECOND)
}

/// Returns the times for which a node is off.
fn restarts(schedule: &Schedule, node: usize) -> impl Iterator<Item = Range<u64>> {
    schedule.spells.iter().filter(move |spell| spell.hits(node)).map(Spell::steps_off).filter(|off| !off.is_empty())
}
