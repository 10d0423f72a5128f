//! Restores queues from the store at startup, without loading payloads.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use primer_core::{
    queue::{GroupId, IdleGroup, Position, Queue},
    shares::TenantId,
    time::SteadyTime,
};
use primer_mesh::queue::replicated::RecoveredReplica;

use super::{
    record::{self, GroupRecord, IdRecord, IdleRecord, QueueNote},
    shared_queue::SharedQueue,
    state::StoredQueue,
};
use crate::{
    clock::Clock,
    definition::Definition,
    drops::Reason,
    message::item::{self, SharedItem},
    queue::queues::Queues,
    store::{
        self, Draft, MessageMeta, MessageRun, NodeStorage, QueueId, ScanItem, StoreChange, StoreState,
        StoredMessageView, StoredQueueState, content,
    },
};

/// Queue messages collected while opening the store.
#[derive(Debug, Default)]
pub(crate) struct FoundQueueMessages {
    queues: HashMap<QueueId, FoundQueue>,
    /// The stored groups by queue, or `None` until first needed.
    groups: Option<BTreeMap<QueueId, Vec<QueueId>>>,
    skipped: u64,
}

/// A queue being rebuilt. Messages go straight into its state machine, which keeps little state per message.
#[derive(Debug)]
struct FoundQueue {
    machine: Queue<SharedItem>,
    groups: BTreeMap<GroupId, FoundGroup>,
    /// Number of messages, including those that all groups have settled.
    messages: u64,
    replica: RecoveredReplica,
}

#[derive(Debug, Clone, Copy)]
struct FoundGroup {
    /// The group's ID in the store, under which its settled positions are recorded.
    id: QueueId,
    /// First position that the group receives.
    from: u64,
}

impl FoundQueue {
    fn new(state: &StoreState, group_ids: Vec<QueueId>) -> Self {
        let mut machine = Queue::new(Definition::default().terms(false));
        let mut groups = BTreeMap::new();
        for (id, known) in group_ids.into_iter().filter_map(|id| Some((id, state.queue(id)?))) {
            let Some((_, name)) = record::read_group_name(&known.name) else { continue };
            let stored = known.entries.get(record::OPTIONS).and_then(GroupRecord::read).unwrap_or_default();
            let Some((group, _)) = machine.consumers().add_group(name, stored.options(), false) else { continue };
            groups.insert(group, FoundGroup { id, from: stored.from });
            for (position, attempts) in &known.leases {
                machine.storage().restore_attempts(group, Position(*position), u32::from(*attempts));
            }
        }
        Self { machine, groups, messages: 0, replica: RecoveredReplica::default() }
    }

    fn take(&mut self, clock: &Clock, state: &StoreState, run: &MessageRun) {
        let mut rest = run.positions.clone();
        while !rest.is_empty() {
            // Find the messages needed by the same groups as the first one.
            let mut alike = rest.clone();
            for FoundGroup { id, from } in self.groups.values() {
                let needed = state.queue(*id).map(|known| known.live_positions(&alike.slice(*from..u64::MAX)));
                match needed.unwrap_or_default() {
                    needed if needed.contains(rest.first()) => alike = needed,
                    needed => alike.subtract(&needed),
                }
            }
            rest.subtract(&alike);
            self.add_uniform_run(clock, state, &run.part(alike), None);
        }
    }

    /// Adds messages that are needed by the same groups. Returns false if one of their positions is already occupied.
    fn add_uniform_run(&mut self, clock: &Clock, state: &StoreState, run: &MessageRun, due_ms: Option<u64>) -> bool {
        let position = run.positions.first();
        let wants = |group| {
            let FoundGroup { id, from } = self.groups[&group];
            position >= from && state.queue(id).is_some_and(|known| known.holds(position))
        };
        let span = store::span(clock, run, item::cost(0) as u32);
        let len = self.machine.len();
        if !self.machine.storage().restore(run.priority, due_ms, span, TenantId::from_bits(run.tenant), wants) {
            return false;
        }
        self.messages += run.positions.len();
        if self.machine.len() == len {
            self.replica.finished.insert_bitmap(0, &run.positions);
        }
        true
    }
}

impl FoundQueueMessages {
    /// Returns a queue message's metadata, unless it is delayed.
    pub(crate) fn meta(name: &[u8], stored: &StoredMessageView<'_>) -> Option<MessageMeta> {
        name.first().filter(|kind| **kind == record::QUEUE)?;
        let note = parse_stored_note(stored).filter(|note| note.extra.due_at.is_none())?;
        Some(stored_message_meta(stored, &note))
    }

    /// Adds messages. Returns `false` if they don't belong to a queue.
    pub(crate) fn take(&mut self, clock: &Clock, state: &StoreState, scan_item: &ScanItem<'_>) -> bool {
        let is_queue = |id| state.queue(id).is_some_and(|queue| queue.name.first() == Some(&record::QUEUE));
        match scan_item {
            ScanItem::Run(run) if is_queue(run.queue) => self.found(state, run.queue).take(clock, state, run),
            ScanItem::MessageIds(queue, lane) if is_queue(*queue) => {
                self.found(state, *queue).replica.message_ids.insert_lane(0, &store::message_ids(lane));
            }
            ScanItem::Message(stored) if is_queue(stored.queue) => self.add_stored_message(clock, state, stored),
            _ => return false,
        }
        true
    }

    fn add_stored_message(&mut self, clock: &Clock, state: &StoreState, stored: &StoredMessageView<'_>) {
        let Some(note) = parse_stored_note(stored) else {
            self.skipped += 1;
            return;
        };
        let due_ms = note.extra.due_at.map(|due| clock.from_steady(Some(due)));
        let run = MessageRun::of(stored, stored_message_meta(stored, &note));
        let found = self.found(state, stored.queue);
        let is_new = found.add_uniform_run(clock, state, &run, due_ms.filter(|at| *at > clock.now_ms()));
        let message_ids = &mut found.replica.message_ids;
        if let Some(message_id) = note.message_id.filter(|_| is_new && message_ids.get(stored.position).is_none()) {
            message_ids.insert(stored.position, message_id);
        }
    }

    fn found(&mut self, state: &StoreState, queue: QueueId) -> &mut FoundQueue {
        let begin = || FoundQueue::new(state, take_groups(&mut self.groups, state, queue));
        self.queues.entry(queue).or_insert_with(begin)
    }

    /// Restores all queues. Call this before the first push.
    pub(crate) fn restore(mut self, queues: &Arc<Queues>, storage: &NodeStorage, state: &StoreState) {
        let mut draft = Draft::default();
        for (id, known) in state.queues() {
            let Some((&record::QUEUE, name)) = known.name.split_first() else { continue };
            let found = self.queues.remove(&id);
            let found = found.unwrap_or_else(|| FoundQueue::new(state, take_groups(&mut self.groups, state, id)));
            let shared_queue = std::str::from_utf8(name).ok().and_then(|name| {
                let definition = known.entries.get(record::DEFINITION);
                let definition = definition.and_then(|json| serde_json::from_slice::<Definition>(json).ok());
                queues.registry.restore(name, definition).ok()
            });
            match shared_queue.filter(|shared_queue| !shared_queue.is_known()) {
                Some(shared_queue) => restore_one(queues, &shared_queue, state, (id, known), found),
                None => {
                    // The name is invalid or a duplicate, so the messages are unreachable.
                    queues.services.drops.add(Reason::Damaged, found.messages);
                    let with_groups = found.groups.values().map(|group| group.id).chain([id]);
                    with_groups.for_each(|id| draft.change(StoreChange::Drop(id)));
                }
            }
        }
        for orphan in self.groups.unwrap_or_else(|| groups_by_queue(state)).into_values().flatten() {
            draft.change(StoreChange::Drop(orphan));
        }
        queues.services.drops.add(Reason::Damaged, self.skipped);
        storage.store().note(draft);
    }
}

/// Returns a message's note, or `None` if the message is malformed.
fn parse_stored_note(stored: &StoredMessageView<'_>) -> Option<QueueNote> {
    record::read_note(stored.note).filter(|_| content::parts(stored.content, 0).is_some())
}

fn stored_message_meta(stored: &StoredMessageView<'_>, note: &QueueNote) -> MessageMeta {
    MessageMeta {
        priority: note.priority,
        tenant: TenantId::for_user(note.extra.user.as_deref()).to_bits(),
        message_id: note.message_id.map(|id| (id.writer, id.number)),
        expires_steady_ms: note.expires_at(stored.expires_steady_ms).map(SteadyTime::as_ms),
    }
}

fn groups_by_queue(state: &StoreState) -> BTreeMap<QueueId, Vec<QueueId>> {
    let mut groups: BTreeMap<QueueId, Vec<QueueId>> = BTreeMap::new();
    for (id, known) in state.queues() {
        if let Some((queue, _)) = record::read_group_name(&known.name) {
            groups.entry(queue).or_default().push(id);
        }
    }
    groups
}

/// Removes and returns a queue's groups. Any groups left at the end are orphans.
fn take_groups(all: &mut Option<BTreeMap<QueueId, Vec<QueueId>>>, state: &StoreState, queue: QueueId) -> Vec<QueueId> {
    all.get_or_insert_with(|| groups_by_queue(state)).remove(&queue).unwrap_or_default()
}

fn restore_one(
    queues: &Arc<Queues>,
    shared_queue: &Arc<SharedQueue>,
    store: &StoreState,
    (kept_id, known): (QueueId, &StoredQueueState),
    FoundQueue { mut machine, groups, messages, mut replica }: FoundQueue,
) {
    if let Some(lost) = queues.services.storage().and_then(|storage| storage.lost_before_start(kept_id)) {
        let end = lost.run_up_to(u64::MAX).map_or(0, |(_, last)| last + 1).max(machine.inspect().next_position().0);
        let missing = count_missing(known, end, messages);
        machine.storage().count_lost(missing);
        queues.services.drops.add(Reason::Damaged, missing);
    }
    let groups = || groups.iter().filter_map(|(group, found)| Some((*group, found, store.queue(found.id)?)));
    // Groups may have settled messages that never reached the disk. If a new message reused such a position, those
    // groups would lose it at the next restart.
    let group_positions = groups().map(|(_, found, known)| known.next_free().max(found.from));
    let next = group_positions.fold(machine.inspect().next_position().0.max(known.next_free()), u64::max);
    machine.storage().skip_to(Position(next));
    let now = queues.services.clock.steady_time();
    shared_queue.with(queues, |state, now_ms| {
        machine.set_terms(*state.machine.terms());
        state.machine = machine;
        state.update_group_order();
        let mut kept = StoredQueue::new(kept_id, next);
        for (group, FoundGroup { id: queue, .. }, known) in groups() {
            kept.groups.insert(group, *queue);
            let Some(stored) = known.entries.get(record::IDLE).and_then(IdleRecord::read) else {
                // The group had a consumer when the process exited, or shortly before.
                state.machine.storage().restore_idle(IdleGroup { group, since: now, has_worked: true });
                continue;
            };
            // A wall clock that runs ahead must not expire a group and its messages.
            let off_ms = queues.services.clock.doubtful_off_ms();
            let mut idle = stored.idle(group);
            if off_ms > 0 {
                idle.since = idle.since.plus_ms(off_ms);
                let value = IdleRecord::new(idle).to_bytes();
                state.draft.change(StoreChange::Put { queue: *queue, key: record::IDLE.into(), value });
            }
            state.machine.storage().restore_idle(idle);
            kept.noted.insert(group);
        }
        for (key, value) in known.entries.iter() {
            if let Some((&record::ID, id)) = key.split_first()
                && let Some(stored @ IdRecord { position, .. }) = IdRecord::read(value)
                && key.len() > 1
            {
                let is_here =
                    replica.finished.contains(position) || state.machine.inspect().get(Position(position)).is_some();
                if !is_here && (position >= next || known.holds(position)) {
                    // The message never reached the disk and was not acknowledged. Its publisher may resend it, and
                    // another message may take its position.
                    state.draft.change(StoreChange::Remove { queue: kept_id, key: key.into() });
                    continue;
                }
                let until_ms = now_ms.saturating_add(stored.until().ms_since(now));
                state.machine.storage().restore_id(until_ms, id, Position(position));
            }
        }
        if known.entries.get(record::PAUSED).is_some() {
            state.machine.pause();
        }
        state.kept = Some(Box::new(kept));
        replica.entry = known.entries.get(record::REPLICA).unwrap_or_default().into();
        let was_replicated = !(replica.entry.is_empty() && replica.message_ids.is_empty());
        state.found_replica = was_replicated.then(|| Box::new(replica));
        shared_queue.mark_as_existing(queues, state);
    });
}

/// Returns how many positions below `end` the queue should hold but are missing from the store, given the number
/// `found`. A queue records every message's removal, so unlike the store, it can count from the floor.
fn count_missing(known: &StoredQueueState, end: u64, found: u64) -> u64 {
    let Some(last) = end.checked_sub(1) else { return 0 };
    let gone: u64 = known.gone().within(0, last).map(|(first, last)| last + 1 - first).sum();
    end.saturating_sub(known.floor() + gone + found)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use primer_scratch::ScratchDir;
    use primer_storage::offline::OfflineStore;

    use crate::{node::Node, store::Folder};

    /// Regression: delivery counts stayed in the store and its memory unless the group itself had settled the messages.
    /// Draining a backlog on another node leaked one count per message.
    #[tokio::test]
    async fn purged_message_leaves_no_stored_delivery_count() {
        let directory = ScratchDir::new("attempts");
        for is_restarted in [false, true] {
            let node = Node::builder().data_dir(&directory).start().await.unwrap();
            let queue = node.queue("jobs").unwrap();
            if is_restarted {
                let mut consumer = queue.consume(1).unwrap();
                drop(consumer.next().await.unwrap());
                drop(consumer);
                assert_eq!(queue.purge().await.unwrap(), 1);
            } else {
                queue.push("x").await.unwrap();
            }
            node.shutdown(Duration::from_secs(1)).await;
        }
        let reading = OfflineStore::open(std::sync::Arc::new(Folder::take(&directory).unwrap())).unwrap();
        assert!(reading.state().queues().all(|(_, queue)| queue.leases.is_empty()), "{:?}", reading.state());
    }
}
