//! Converts a store's queues to dump lines.

use std::collections::BTreeMap;

use primer::{
    frontend::storage::{QueueId, RangeSet, StoreState, StoredMessageView, StoredQueueState},
    offline::queues::{self, GroupRecord, IdRecord},
};

use super::{
    deadlines::DeadlineConverter,
    queue_lines::{DeadLetterInfo, DedupId, DumpedPublishOptions, DumpedQueue, GroupLine, QueuePlacement, TextOrBytes},
};

/// Returns the name of a named queue, or `None` for sessions and the store's other queues.
pub(super) fn name(queue: &StoredQueueState) -> Option<&str> {
    std::str::from_utf8(queue.name.strip_prefix(&[queues::QUEUE])?).ok()
}

/// Returns a store's named queues, each with its number of invalid entries.
pub(super) fn queues(state: &StoreState) -> impl Iterator<Item = (DumpedQueue, u64)> {
    let mut groups: BTreeMap<QueueId, Vec<(&str, &StoredQueueState)>> = BTreeMap::new();
    for (_, group) in state.queues() {
        if let Some((queue, name)) = queues::read_group_name(&group.name) {
            groups.entry(queue).or_default().push((name, group));
        }
    }
    let deadlines = DeadlineConverter::of(state);
    state.queues().filter_map(move |(id, queue)| {
        let name = name(queue)?;
        Some(export_queue(name, queue, groups.get(&id).map_or(&[][..], Vec::as_slice), deadlines))
    })
}

fn export_queue(
    name: &str,
    state: &StoredQueueState,
    groups: &[(&str, &StoredQueueState)],
    deadlines: DeadlineConverter,
) -> (DumpedQueue, u64) {
    let next = state.next_free();
    let mut queue = DumpedQueue { name: name.to_owned(), next, ..DumpedQueue::default() };
    let mut skipped = 0;
    for (key, value) in state.entries.iter() {
        let taken = match (key, key.split_first()) {
            (queues::DEFINITION, _) => serde_json::from_slice(value).ok().map(|known| queue.definition = Some(known)),
            (queues::REPLICA, _) => Some(()), // a restored queue is a new replica
            (queues::PAUSED, _) => {
                queue.paused = true;
                Some(())
            }
            (_, Some((&queues::ID, id))) if !id.is_empty() => {
                let known = IdRecord::read(value);
                known.map(|known| {
                    let until_unix_ms = deadlines.unix_ms(known.until());
                    queue.ids.push(DedupId { id: TextOrBytes(id.into()), until_unix_ms, position: known.position });
                })
            }
            _ => None,
        };
        skipped += u64::from(taken.is_none());
    }
    let mut gone = state.gone().clone();
    if let Some(last) = state.floor().checked_sub(1) {
        gone.insert(0, last);
    }
    for (name, group) in groups {
        let options = group.entries.get(queues::OPTIONS).and_then(GroupRecord::read);
        skipped += u64::from(options.is_none());
        // The broker falls back to the default options if a group's entry is corrupt.
        let GroupRecord { at_most_once, by_key, from } = options.unwrap_or_default();
        queue.groups.push(GroupLine {
            name: (*name).to_owned(),
            at_most_once,
            by_key,
            from,
            done: done(group, from, &gone),
            deliveries: deliveries(state, group),
        });
    }
    (queue, skipped)
}

/// Returns the positions at or after `from` that the group has settled and the queue still holds.
fn done(group: &StoredQueueState, from: u64, gone: &RangeSet) -> Vec<(u64, u64)> {
    let below = group.floor().checked_sub(1).map(|last| (0, last));
    let mut done = Vec::new();
    for (first, last) in below.into_iter().chain(group.gone().iter()) {
        let mut first = first.max(from);
        for (gone_first, gone_last) in gone.within(first, last) {
            if first < gone_first {
                done.push((first, gone_first - 1));
            }
            first = gone_last.saturating_add(1);
        }
        if first <= last {
            done.push((first, last));
        }
    }
    done
}

/// Returns the delivery count of each message that both the queue and the group still hold.
fn deliveries(queue: &StoredQueueState, group: &StoredQueueState) -> Vec<(u64, u16)> {
    let known = group.leases.iter().filter(|(position, _)| queue.holds(**position));
    known.map(|(position, deliveries)| (*position, *deliveries)).collect()
}

/// Returns the position of a message in the queue `name`, or `None` if the message's note is invalid.
pub(super) fn place(
    name: &str,
    stored: &StoredMessageView<'_>,
    deadlines: DeadlineConverter,
) -> Option<QueuePlacement> {
    let queues::QueueNote { priority, time_unix_ms, extra, .. } = queues::read_note(stored.note)?;
    let text = |bytes: Box<[u8]>| TextOrBytes(bytes);
    Some(QueuePlacement {
        name: name.to_owned(),
        position: stored.position,
        priority,
        published_unix_ms: time_unix_ms,
        due_unix_ms: extra.due_at.map(|at| deadlines.unix_ms(at)),
        expires_unix_ms: extra.expires_at.map(|at| deadlines.unix_ms(at)),
        publisher: extra.publisher.map(|publisher| (*publisher).to_owned()),
        key: extra.key.map(text),
        id: extra.id.map(text),
        dead: extra.dead.map(|dead| DeadLetterInfo {
            queue: (*dead.queue).to_owned(),
            group: (*dead.group).to_owned(),
            reason: dead.reason.to_owned(),
            deliveries: dead.deliveries,
            died_unix_ms: dead.died_unix_ms,
        }),
        user: extra.user.map(|user| (*user).to_owned()),
        sent: (extra.sent != primer::info::Sent::default()).then_some(DumpedPublishOptions {
            qos: extra.sent.qos,
            retain: extra.sent.retain,
            hops: extra.sent.hops,
        }),
        message_id: None,
    })
}
