//! Figures of a queue, from its home to the nodes that do not hold all messages.

use std::time::SystemTime;

use primer_core::queue::{GroupFigures, Occupancy, Overflow, Queue};
use primer_mesh::queue::wire::{self, Figures};

use super::{queries::count, replicated::Replicated};
use crate::{
    clock::time_of,
    inner::Inner,
    queue::{item::Shared, shared_queue::QueueState},
};

impl QueueState {
    /// Gives the replica the figures for its next updates.
    pub(super) fn share_figures(&mut self) {
        let Some(replicated) = &mut self.replicated else { return };
        replicated.replica.update_figures(|| figures_of(&self.machine), is_nearly_full(&self.machine));
    }

    /// Lets the messages of the home count against the local watermarks.
    pub(super) fn adopt_occupancy(&mut self) {
        let occupancy =
            self.figures_at_home().map(|one| Occupancy { messages: one.messages.into(), bytes: one.bytes.into() });
        self.machine.set_occupancy_at_home(occupancy);
    }

    /// Returns the figures of the home; `None` if the local node has all messages.
    pub(crate) fn figures_at_home(&self) -> Option<&Figures> {
        Some(&self.replicated.as_ref()?.replica.outline()?.figures)
    }

    /// Returns the number of messages in the whole cluster.
    pub(crate) fn messages(&self) -> usize {
        self.figures_at_home().map_or(0, |figures| count(figures.messages.total)).max(self.machine.len())
    }

    /// Returns true if [`messages`](Self::messages) rests on the word of a holder.
    pub(crate) fn knows_all_messages(&self, inner: &Inner) -> bool {
        let Some(cluster) = inner.cluster().filter(|one| !one.has_ended() && !self.definition.local) else {
            return true;
        };
        let now_ms = inner.clock.now_ms();
        self.replicated.as_deref().is_some_and(|replicated @ Replicated { replica, view, .. }| {
            let has_home = replica.summary().home.holder().is_some_and(|home| view.get(home).is_some());
            let is_in_step = replica.is_agreed(now_ms) && !replica.is_behind() && cluster.is_awake(now_ms);
            has_home && is_in_step && replicated.reaches_holder(cluster)
        })
    }

    /// Returns the bytes of these messages.
    pub(crate) fn bytes(&self) -> usize {
        self.figures_at_home().map_or(0, |figures| count(figures.bytes.total)).max(self.machine.bytes())
    }

    /// Returns the publishing time of the oldest of them, unless that message is only on a disk.
    pub(crate) fn oldest(&self) -> Option<SystemTime> {
        match self.figures_at_home() {
            Some(figures) => figures.oldest_unix_ms.map(time_of),
            None => self.machine.first_item().map(|item| item.0.published_at()),
        }
    }

    /// Returns the figures of a group in the whole cluster. `here` are those of the local queue.
    pub(crate) fn group_figures(&self, name: &str, here: GroupFigures) -> GroupFigures {
        let Some(at_home) = self.figures_at_home().and_then(|figures| figures.groups.get(name)) else { return here };
        let wire::GroupFigures { pending, leased, waiting } = *at_home;
        GroupFigures { pending: count(pending), leased: count(leased), waiting: count(waiting), ..here }
    }
}

fn figures_of(machine: &Queue<Shared>) -> Figures {
    let groups = machine.groups().map(|(group, name, _)| {
        let GroupFigures { pending, leased, waiting, .. } = machine.group_figures(group);
        let figures = wire::GroupFigures { pending: pending as u64, leased: leased as u64, waiting: waiting as u64 };
        (name.to_owned(), figures)
    });
    let Occupancy { messages, bytes } = machine.occupancy();
    Figures {
        messages: messages.into(),
        bytes: bytes.into(),
        oldest_unix_ms: machine.first_item().map(|item| item.0.time_unix_ms),
        groups: groups.collect(),
    }
}

/// Returns true if other nodes may soon have to refuse messages, so that old figures would not do.
fn is_nearly_full(machine: &Queue<Shared>) -> bool {
    let terms = machine.terms();
    let is_near = |used: usize, watermark: usize| used >= watermark - watermark / 4;
    terms.overflow == Overflow::Reject
        && (is_near(machine.len(), terms.messages_max) || is_near(machine.bytes(), terms.bytes_max))
}
