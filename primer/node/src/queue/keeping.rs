//! Entries about a queue in the store: the definition, the groups, the pause and the identifiers of messages.

use primer_core::queue::{GroupId, GroupOptions, Position};

use super::{
    record,
    shared_queue::{QueueState, StoredQueue},
};
use crate::{
    definition::Keeping,
    journal::{Change, CommitId},
    queue::queues::Queues,
};

impl QueueState {
    /// Records the queue in the store, unless it is there already or belongs in memory only.
    pub(crate) fn begin_keeping(&mut self, name: &str, queues: &Queues) {
        let Some(journal) = queues.services.journal() else { return };
        if self.definition.sync == Keeping::Memory || self.kept.is_some() || self.is_ended {
            return;
        }
        let id = journal.store().new_queue();
        self.draft.change(Change::Define { queue: id, name: record::queue_name(name) });
        self.kept = Some(Box::new(StoredQueue::new(id, 0)));
        if self.is_own {
            self.keep_definition();
        }
        self.replicated.iter_mut().for_each(|one| one.replica.tell_all());
        if self.machine.is_paused() {
            self.keep_paused();
        }
        let groups: Vec<(GroupId, Box<str>, GroupOptions)> =
            self.machine.groups().map(|(group, name, options)| (group, name.into(), options)).collect();
        for (group, name, options) in groups {
            self.keep_group(queues, group, &name, options, 0);
        }
    }

    /// Returns true if messages are to be written to the store. A queue that is on the disk stays there, even if its
    /// definition changes to memory only.
    pub(crate) fn may_keep(&self, queues: &Queues) -> bool {
        queues.services.journal().is_some() && (self.kept.is_some() || self.definition.sync != Keeping::Memory)
    }

    /// Records the queue's own definition in the store.
    pub(crate) fn keep_definition(&mut self) {
        let Some(kept) = &self.kept else { return };
        let value = serde_json::to_vec(&*self.definition).unwrap_or_default().into();
        self.draft.change(Change::Put { queue: kept.id, key: record::DEFINITION.into(), value });
    }

    /// Records a group in the store.
    pub(crate) fn keep_group(&mut self, queues: &Queues, group: GroupId, name: &str, options: GroupOptions, from: u64) {
        let (Some(kept), Some(journal)) = (&mut self.kept, queues.services.journal()) else { return };
        let id = journal.store().new_queue();
        kept.groups.insert(group, id);
        self.draft.change(Change::Define { queue: id, name: record::group_name(kept.id, name) });
        let key = record::OPTIONS.into();
        let value = record::GroupRecord::new(options, from).to_bytes();
        self.draft.change(Change::Put { queue: id, key, value });
    }

    /// Records in the store whether the queue is paused.
    pub(super) fn keep_paused(&mut self) {
        let Some(queue) = self.kept.as_ref().map(|kept| kept.id) else { return };
        let key = record::PAUSED.into();
        self.draft.change(match self.machine.is_paused() {
            true => Change::Put { queue, key, value: Box::default() },
            false => Change::Remove { queue, key },
        });
    }

    /// Records an identifier in the store. Also for a duplicate, which must not be acknowledged before the original is
    /// durable.
    pub(super) fn keep_id(&mut self, queues: &Queues, now_ms: u64, id: &[u8], position: Position) {
        if let (Some(kept), left_ms @ 1..) = (&self.kept, self.machine.window_left_ms(now_ms, Some(id), position)) {
            let until_steady_ms =
                queues.services.clock.to_steady_ms(now_ms.saturating_add(left_ms)).unwrap_or(u64::MAX);
            let value = record::IdRecord { until_steady_ms, position: position.0 }.to_bytes();
            self.draft.change(Change::Put { queue: kept.id, key: record::id_key(id), value });
        }
    }

    /// Submits the draft. Returns its commit, or `None` if there is nothing to write.
    pub(crate) fn submit(&mut self, queues: &Queues) -> Option<CommitId> {
        let journal = queues.services.journal()?;
        (!self.draft.is_empty()).then(|| journal.store().submit_messages(std::mem::take(&mut self.draft)))
    }
}
