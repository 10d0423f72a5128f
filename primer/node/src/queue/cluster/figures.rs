//! Figures of a queue in the whole cluster, also at a node that does not hold all messages.

use std::time::SystemTime;

use primer_core::queue::GroupFigures;
use primer_mesh::queue::{replicated::stats::count, wire::Figures};

use crate::{clock::time_of, queue::queues::Queues, queue::shared_queue::QueueState};

impl QueueState {
    /// Returns the figures of the leader; `None` if the local node has all messages.
    pub(crate) fn figures_at_leader(&self) -> Option<&Figures> {
        self.replicated.as_ref()?.figures_at_leader()
    }

    /// Returns the number of messages in the whole cluster.
    pub(crate) fn messages(&self) -> usize {
        self.figures_at_leader().map_or(0, |figures| count(figures.messages.total)).max(self.machine.len())
    }

    /// Returns true if [`messages`](Self::messages) rests on the word of a holder.
    pub(crate) fn knows_all_messages(&self, queues: &Queues) -> bool {
        let Some(cluster) = queues.services.cluster().filter(|one| !one.has_ended() && !self.definition.local) else {
            return true;
        };
        let now_ms = queues.services.clock.now_ms();
        cluster.is_awake(now_ms)
            && self.replicated.as_ref().is_some_and(|one| one.knows_all_messages(now_ms, &cluster.membership()))
    }

    /// Returns the bytes of these messages.
    pub(crate) fn bytes(&self) -> u64 {
        self.figures_at_leader().map_or(0, |figures| figures.bytes.total).max(self.machine.bytes())
    }

    /// Returns the publishing time of the oldest of them, unless that message is only on a disk.
    pub(crate) fn oldest(&self) -> Option<SystemTime> {
        match self.figures_at_leader() {
            Some(figures) => figures.oldest_unix_ms.map(time_of),
            None => self.machine.first_item().map(|item| item.0.published_at()),
        }
    }

    /// Returns the figures of a group in the whole cluster. `here` are those of the local queue.
    pub(crate) fn group_figures(&self, name: &str, here: GroupFigures) -> GroupFigures {
        self.figures_at_leader().map_or(here, |figures| figures.of_group(name, here))
    }
}
