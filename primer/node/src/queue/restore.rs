//! Restores queues from the store after a start, without loading the payloads.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use primer_core::{
    queue::{GroupId, Idle, Position, Stub},
    shares::PartyId,
};
use primer_mesh::{queue::replicated::FoundReplica, replica::MessageId};

use super::{
    item, record,
    shared_queue::{SharedQueue, StoredQueue},
};
use crate::{
    clock::Clock,
    definition::Definition,
    drops::Reason,
    inner::Inner,
    journal::{Change, Draft, Journal, QueueId, QueueState, StoreState, Stored, Whereabouts, content},
    keyed::content::FoundRows,
    log::stored::FoundBatches,
};

/// A message found in the store.
#[derive(Debug)]
struct Found {
    stub: Stub,
    priority: u8,
    party: PartyId,
    due_unix_ms: Option<u64>,
    message_id: Option<MessageId>,
}

/// Messages of queues, collected while the store is opened.
#[derive(Debug, Default)]
pub struct FoundQueues {
    messages: HashMap<QueueId, Vec<Found>>,
    left_out: u64,
    pub(crate) of_logs: FoundBatches,
    pub(crate) rows: FoundRows,
}

impl FoundQueues {
    /// Adds a message. Returns `false` if the message belongs to no queue, log or keyed table.
    pub fn take(&mut self, clock: &Clock, state: &StoreState, stored: &Stored<'_>) -> bool {
        let Some(queue) = state.queue(stored.queue) else { return false };
        if queue.name.first() != Some(&record::QUEUE) {
            return self.of_logs.take(state, stored) || self.rows.take(state, stored);
        }
        let note = record::read_note(stored.note);
        let (Some(note), Some(_)) = (note, content::parts(stored.content, 0)) else {
            self.left_out += 1;
            return true;
        };
        let stub = Stub {
            position: Position(stored.position),
            reference: stored.sequence,
            len: stored.len,
            cost: u32::try_from(item::cost(stored.content.len())).unwrap_or(u32::MAX),
            // The record contains the expiry of the message itself, and the note that of the queue, if earlier.
            expires_at_ms: clock.from_steady_ms(note.extra.expires_unix_ms.or(stored.expires_unix_ms)),
        };
        let due_unix_ms = note.extra.due_unix_ms;
        self.messages.entry(stored.queue).or_default().push(Found {
            stub,
            priority: note.priority,
            party: PartyId::of_user(note.extra.user.as_deref()),
            due_unix_ms,
            message_id: note.message_id,
        });
        true
    }

    /// Restores all queues. Call this before the first push.
    pub(crate) fn restore(mut self, inner: &Arc<Inner>, journal: &Journal, state: &StoreState) {
        let mut draft = Draft::default();
        let mut groups: BTreeMap<QueueId, Vec<(QueueId, &str, &QueueState)>> = BTreeMap::new();
        for (id, known) in state.queues() {
            if let Some((queue, name)) = record::read_group_name(&known.name) {
                groups.entry(queue).or_default().push((id, name, known));
            }
        }
        for (id, known) in state.queues() {
            let Some((&record::QUEUE, name)) = known.name.split_first() else { continue };
            let messages = self.messages.remove(&id).unwrap_or_default();
            let shared_queue = std::str::from_utf8(name).ok().and_then(|name| {
                let definition = known.entries.get(record::DEFINITION);
                let definition = definition.and_then(|json| serde_json::from_slice::<Definition>(json).ok());
                inner.registry.restore(name, definition).ok()
            });
            match shared_queue.filter(|shared_queue| !shared_queue.is_known()) {
                Some(shared_queue) => {
                    let its = groups.remove(&id).unwrap_or_default();
                    restore_one(inner, &shared_queue, id, known, its, messages);
                }
                None => {
                    // The name is invalid or occurs twice, so the messages cannot be reached and are released.
                    inner.drops.add(Reason::Damaged, messages.len() as u64);
                    for found in messages {
                        let Stub { reference, len, .. } = found.stub;
                        draft.change(Change::Release(Whereabouts::At { sequence: reference, len }));
                    }
                    draft.change(Change::Drop(id));
                }
            }
        }
        for (orphan, ..) in groups.into_values().flatten() {
            draft.change(Change::Drop(orphan));
        }
        inner.drops.add(Reason::Damaged, self.left_out);
        journal.store().note(draft);
    }
}

fn restore_one(
    inner: &Arc<Inner>,
    shared_queue: &Arc<SharedQueue>,
    id: QueueId,
    known: &QueueState,
    groups: Vec<(QueueId, &str, &QueueState)>,
    mut messages: Vec<Found>,
) {
    put_in_order(&mut messages);
    // Groups may have settled messages that never reached the disk. A new message at such a position would be lost for
    // those groups at the next start.
    let of_groups = groups.iter().map(|(_, _, group)| {
        let options = group.entries.get(record::OPTIONS).and_then(record::read_options);
        group.next_free().max(options.map_or(0, |(_, from)| from))
    });
    let next = messages.last().map_or(0, |last| last.stub.position.0 + 1).max(known.next_free());
    let next = of_groups.fold(next, u64::max);
    let kept_id = id;
    let steady_ms = inner.clock.stamp().steady_ms;
    shared_queue.with(inner, |state, now_ms| {
        let mut kept = StoredQueue::new(id, next);
        // Settled positions and first position of each group.
        let mut progress: BTreeMap<GroupId, (&QueueState, u64)> = BTreeMap::new();
        for (queue, name, group) in groups {
            let options = group.entries.get(record::OPTIONS).and_then(record::read_options);
            let (options, from) = options.unwrap_or_default();
            if let Some((added, _)) = state.machine.add_group(name, options, false) {
                kept.groups.insert(added, queue);
                if let Some((since, has_worked)) = group.entries.get(record::IDLE).and_then(record::read_idle) {
                    // A wall clock that is ahead must not end a group with its messages.
                    let since_ms = since + inner.clock.doubtful_off_ms();
                    if since_ms != since {
                        let value = record::idle(since_ms, has_worked);
                        state.draft.change(Change::Put { queue, key: record::IDLE.into(), value });
                    }
                    state.machine.restore_idle(Idle { group: added, since_ms, has_worked });
                    kept.noted.insert(added);
                } else {
                    // The group had a consumer until the process ended, or shortly before.
                    state.machine.restore_idle(Idle { group: added, since_ms: steady_ms, has_worked: true });
                }
                progress.insert(added, (group, from));
                for (position, attempts) in &group.leases {
                    state.machine.restore_attempts(added, Position(*position), u32::from(*attempts));
                }
            }
        }
        for Found { stub, priority, party, due_unix_ms, .. } in &messages {
            let due_ms = due_unix_ms.filter(|due| *due > steady_ms).map(|due| inner.clock.from_steady_ms(Some(due)));
            state.machine.restore(*priority, due_ms, stub, *party, |group| {
                progress
                    .get(&group)
                    .is_none_or(|(group, from)| stub.position.0 >= *from && group.holds(stub.position.0))
            });
        }
        state.machine.skip_to(Position(next));
        if inner.journal().is_some_and(|journal| journal.is_damaged) {
            let missing = count_missing(known, &messages);
            state.machine.count_lost(missing);
            inner.drops.add(Reason::Damaged, missing);
        }
        for (key, value) in known.entries.iter() {
            if let Some((&record::ID, id)) = key.split_first()
                && let Some((until_unix_ms, position)) = record::read_id(value)
                && key.len() > 1
            {
                let is_here = messages.binary_search_by_key(&position, |found| found.stub.position.0).is_ok();
                if !is_here && (position >= next || known.holds(position)) {
                    // The message never reached the disk and was not acknowledged. Its publisher may send it again, and
                    // another message may get its position.
                    state.draft.change(Change::Remove { queue: kept_id, key: key.into() });
                    continue;
                }
                let until_ms = now_ms.saturating_add(until_unix_ms.saturating_sub(steady_ms));
                state.machine.restore_id(until_ms, id, Position(position));
            }
        }
        if known.entries.get(record::PAUSED).is_some() {
            state.machine.pause();
        }
        state.kept = Some(Box::new(kept));
        state.found_replica = found_replica(known, &messages, |position| state.machine.get(position).is_none());
        shared_queue.make_known(inner, state);
    });
}

/// Returns the number of messages that a queue holds and the store lacks. Those behind the last message leave no trace.
fn count_missing(known: &QueueState, messages: &[Found]) -> u64 {
    let Some(last) = messages.last().map(|last| last.stub.position.0) else { return 0 };
    let gone: u64 = known.gone().overlapping(0, last).map(|(first, end)| end.min(last) + 1 - first).sum();
    (last + 1).saturating_sub(known.floor() + gone + messages.len() as u64)
}

/// Sorts messages by position. Of two records for one position, which a damaged store can have, the first one stays.
fn put_in_order(messages: &mut Vec<Found>) {
    messages.sort_by_key(|found| found.stub.position);
    messages.dedup_by_key(|found| found.stub.position);
}

fn found_replica(
    known: &QueueState,
    messages: &[Found],
    is_gone: impl Fn(Position) -> bool,
) -> Option<Box<FoundReplica>> {
    let message_ids: BTreeMap<_, _> =
        messages.iter().filter_map(|found| Some((found.stub.position.0, found.message_id?))).collect();
    let finished =
        message_ids.iter().filter(|(at, _)| is_gone(Position(**at))).map(|(_, message_id)| *message_id).collect();
    let entry = known.entries.get(record::REPLICA).map(Box::from);
    (entry.is_some() || !message_ids.is_empty())
        .then(|| Box::new(FoundReplica { message_ids, finished, entry: entry.unwrap_or_default() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_has_one_message() {
        let found = |position, reference| Found {
            message_id: None,
            stub: Stub { position: Position(position), reference, len: 1, cost: 1, expires_at_ms: u64::MAX },
            priority: 4,
            party: PartyId::NOBODY,
            due_unix_ms: None,
        };
        let mut messages = vec![found(5, 1), found(2, 3), found(5, 2)];
        put_in_order(&mut messages);
        let places: Vec<_> = messages.iter().map(|found| (found.stub.position.0, found.stub.reference)).collect();
        assert_eq!(places, [(2, 3), (5, 1)]);
    }
}
