//! Figures of a queue, from its leader to the nodes that do not hold all messages.

use primer_core::queue::{Content, GroupFigures, Occupancy, Overflow, Queue};

use super::{Replicable, ReplicatedQueue};
use crate::{
    membership::Membership,
    queue::wire::{self, Figures},
};

impl<C: Replicable, W> ReplicatedQueue<C, W> {
    /// Gives the replica the figures for its next updates.
    pub fn share_figures(&mut self, queue: &Queue<C>) {
        self.replica.update_figures(|| figures_of(queue), is_nearly_full(queue));
    }

    /// Lets the messages of the leader count against the local watermarks.
    pub fn adopt_occupancy(&self, queue: &mut Queue<C>) {
        let occupancy = |one: &Figures| Occupancy { messages: one.messages.into(), bytes: one.bytes.into() };
        queue.set_occupancy_at_leader(self.figures_at_leader().map(occupancy));
    }

    /// Returns the figures of the leader; `None` if the local node has all messages.
    #[must_use]
    pub fn figures_at_leader(&self) -> Option<&Figures> {
        Some(&self.replica.outline()?.figures)
    }

    /// Returns true if the number of messages rests on the word of a holder.
    #[must_use]
    pub fn knows_all_messages(&self, now_ms: u64, membership: &Membership) -> bool {
        let is_in_step = self.replica.is_agreed(now_ms) && !self.replica.is_behind();
        self.reaches_leader() && is_in_step && self.reaches_holder(membership)
    }
}

impl Figures {
    /// Returns the figures of a group in the whole cluster. `here` are those of the local queue.
    #[must_use]
    pub fn of_group(&self, name: &str, here: GroupFigures) -> GroupFigures {
        let Some(&wire::GroupFigures { pending, leased, waiting }) = self.groups.get(name) else { return here };
        GroupFigures { pending: count(pending), leased: count(leased), waiting: count(waiting), ..here }
    }
}

/// Converts a number of another node, whose processor may be wider.
#[must_use]
pub fn count(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

fn figures_of<C: Replicable>(queue: &Queue<C>) -> Figures {
    let groups = queue.groups().map(|(group, name, _)| {
        let GroupFigures { pending, leased, waiting, .. } = queue.group_figures(group);
        let figures = wire::GroupFigures { pending: pending as u64, leased: leased as u64, waiting: waiting as u64 };
        (name.to_owned(), figures)
    });
    let Occupancy { messages, bytes } = queue.occupancy();
    Figures {
        messages: messages.into(),
        bytes: bytes.into(),
        oldest_unix_ms: queue.first_item().map(C::published_unix_ms),
        groups: groups.collect(),
    }
}

/// Returns true if other nodes may soon have to refuse messages, so that old figures would not do.
fn is_nearly_full<C: Content>(queue: &Queue<C>) -> bool {
    let terms = queue.terms();
    let is_near = |used: u64, watermark: u64| used >= watermark - watermark / 4;
    terms.overflow == Overflow::Reject
        && (is_near(queue.len() as u64, terms.messages_max as u64) || is_near(queue.bytes(), terms.bytes_max))
}
