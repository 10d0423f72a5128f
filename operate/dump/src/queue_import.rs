//! Conversion of queues from the lines of a dump to a new store, and the positions of their messages.
//!
//! In a merge the data directory may contain a queue of the same name. The two queues are united: existing messages
//! keep their positions, and those of the dump follow.

use std::collections::{BTreeMap, HashSet};

use primer::{
    DeadLetter,
    internal::{
        frontend::name,
        storage::{Change, Intervals, Location, QueueId, queues},
    },
};
use primer_core::limits::{GROUPS_MAX, PRIORITY_MAX};

use super::{
    DumpError,
    deadlines::in_new_store,
    import::{Importer, LineError, line_error},
    queue_lines::{GroupLine, Identifier, Queue, QueuePlace, Sent, Text},
};

/// Upper bound of positions. The room above is for the messages of another store.
const POSITION_MAX: u64 = 1 << 62;

/// A queue of the new store.
pub(super) struct Target {
    queue: QueueId,
    /// Offset added to the positions of messages.
    offset: u64,
    /// Next free position. All lower positions are used up.
    next: u64,
    /// Positions of messages.
    used: Intervals,
    /// Positions that groups still have to receive, for the messages of the current store. `wants_later` is for those
    /// after [`Target::begin_another`].
    wants: Vec<Wants>,
    wants_later: Vec<Wants>,
}

struct Wants {
    group: QueueId,
    from: u64,
    done: Intervals,
}

impl Target {
    /// Switches to the messages of another store.
    pub(super) fn begin_another(&mut self) {
        self.offset = 0;
        self.wants = std::mem::take(&mut self.wants_later);
    }

    /// Adds a message, and returns its queue, position and note. For each group that has settled the message, adds a
    /// change to `changes`.
    pub(super) fn take(
        &mut self,
        place: &QueuePlace,
        changes: &mut Vec<Change>,
    ) -> Result<(QueueId, u64, Vec<u8>), LineError> {
        const ONCE: &str = "one message at a position";
        check_position(place.position)?;
        let position = place.position.saturating_add(self.offset);
        let note = note(place)?;
        if self.used.contains(position) {
            let says = format!("a second message at position {} of the queue {:?}", place.position, place.name);
            return Err(line_error(says, ONCE));
        }
        self.used.insert(position, position);
        for Wants { group, from, done } in &self.wants {
            if place.position < *from || done.contains(place.position) {
                changes.push(Change::Gone { queue: *group, position, floor: 0, at: Location::Nowhere });
            }
        }
        Ok((self.queue, position, note))
    }

    /// Returns the change that prevents the reuse of positions: the last position before `next` is marked as gone
    /// unless it holds a message, and so are all positions below the first message.
    pub(super) fn end(&self) -> Option<Change> {
        let lowest = self.used.iter().next().map(|(first, _)| first);
        let last_before = self.next.checked_sub(1).filter(|position| !self.used.contains(*position));
        let (position, floor) = match (last_before, lowest) {
            (Some(position), lowest) => (position, lowest.map_or(self.next, |lowest| lowest.min(self.next))),
            (None, lowest) => {
                let lowest = lowest.filter(|lowest| *lowest > 0)?;
                (lowest - 1, lowest)
            }
        };
        Some(Change::Gone { queue: self.queue, position, floor, at: Location::Nowhere })
    }
}

impl Importer {
    /// Checks a queue, together with the existing queue of the same name.
    pub(super) fn check_queue(&self, queue: &Queue, there: Option<&Queue>) -> Result<(), LineError> {
        const ONCE: &str = "a name of a queue, once in a dump";
        let of = &queue.name;
        if let Err(error) = name::check(of)
            && !name::is_internal(of)
        {
            return Err(line_error(format!("no queue is called {of:?}: {error}"), ONCE));
        }
        if self.queues.contains_key(&**of) {
            return Err(line_error(format!("the queue {of:?} was there before"), ONCE));
        }
        if let Some(Err(error)) = queue.definition.as_ref().map(primer::Definition::check) {
            return Err(line_error(format!("the definition of the queue {of:?}: {error}"), "a definition of a queue"));
        }
        check_position(queue.next)?;
        queue.ids.iter().try_for_each(|id| check_position(id.position))?;
        if queue.ids.iter().any(|id| id.id.0.is_empty()) {
            return Err(line_error(format!("the queue {of:?} has an empty identifier"), "1 byte or more"));
        }
        check_groups(queue, there)
    }

    /// Creates a queue from the dump, united with the existing queue of the same name.
    pub(super) fn queue(&mut self, queue: &Queue, there: Option<&Queue>) -> Result<(), DumpError> {
        let Some(there) = there else {
            let (id, groups) = self.write_queue(queue)?;
            let next = queue.next;
            let used = Intervals::default();
            let wants = wants(queue, &groups);
            let target = Target { queue: id, offset: 0, next, used, wants, wants_later: Vec::new() };
            self.queues.insert((*queue.name).into(), target);
            return Ok(());
        };
        let (united, offset) = unite(there, queue);
        let (id, groups) = self.write_queue(&united)?;
        let next = united.next;
        let used = Intervals::default();
        let wants_later = wants(there, &groups);
        let wants = wants(queue, &groups);
        self.queues.insert(united.name.into(), Target { queue: id, offset, next, used, wants, wants_later });
        Ok(())
    }

    /// Writes the data of a queue without the positions that its groups have settled, and returns its groups.
    fn write_queue(&mut self, line: &Queue) -> Result<(QueueId, BTreeMap<String, QueueId>), DumpError> {
        let queue = self.define(queues::queue_name(&line.name));
        let mut entries: Vec<(&[u8], Box<[u8]>)> = Vec::new();
        if let Some(definition) = &line.definition {
            entries.push((queues::DEFINITION, serde_json::to_vec(definition).unwrap_or_default().into()));
        }
        if line.paused {
            entries.push((queues::PAUSED, Box::default()));
        }
        for (key, value) in entries {
            self.change(Change::Put { queue, key: key.into(), value });
        }
        for Identifier { id, until_unix_ms, position } in &line.ids {
            let value = queues::IdRecord::new(in_new_store(*until_unix_ms), *position).to_bytes();
            self.change(Change::Put { queue, key: queues::id_key(&id.0), value });
            self.write()?;
        }
        let mut groups = BTreeMap::new();
        for group in &line.groups {
            let id = self.define(queues::group_name(queue, &group.name));
            let GroupLine { at_most_once, by_key, from, .. } = *group;
            let value = queues::GroupRecord { at_most_once, by_key, from }.to_bytes();
            self.change(Change::Put { queue: id, key: queues::OPTIONS.into(), value });
            for (position, tag) in &group.deliveries {
                self.change(Change::Lease { queue: id, position: *position, tag: *tag, ticket: None });
                self.write()?;
            }
            groups.insert(group.name.clone(), id);
        }
        Ok((queue, groups))
    }
}

/// Unites two queues: `there` keeps its positions, and `queue` follows. A group that only one of the queues has
/// receives the messages of the other as if they were newly published.
fn unite(there: &Queue, queue: &Queue) -> (Queue, u64) {
    let offset = there.groups.iter().map(|group| group.from).fold(there.next, u64::max);
    let shifted = |position: u64| position.saturating_add(offset);
    let mut groups: Vec<GroupLine> = there.groups.clone();
    for group in &queue.groups {
        let deliveries = group.deliveries.iter().map(|(position, times)| (shifted(*position), *times));
        if let Some(known) = groups.iter_mut().find(|known| known.name == group.name) {
            known.deliveries.extend(deliveries);
        } else {
            groups.push(GroupLine { from: 0, deliveries: deliveries.collect(), ..group.clone() });
        }
    }
    let mut ids: BTreeMap<&Text, (u64, u64)> = BTreeMap::new();
    for id in &there.ids {
        ids.insert(&id.id, (id.until_unix_ms, id.position));
    }
    for id in &queue.ids {
        let known = ids.entry(&id.id).or_default();
        *known = (*known).max((id.until_unix_ms, shifted(id.position)));
    }
    let identifier =
        |(id, (until_unix_ms, position)): (&Text, (u64, u64))| Identifier { id: id.clone(), until_unix_ms, position };
    let united = Queue {
        name: there.name.clone(),
        definition: there.definition.as_ref().or(queue.definition.as_ref()).cloned(),
        paused: there.paused || queue.paused,
        next: shifted(queue.next),
        groups,
        ids: ids.into_iter().map(identifier).collect(),
    };
    (united, offset)
}

/// Returns the positions that groups still have to receive.
fn wants(queue: &Queue, groups: &BTreeMap<String, QueueId>) -> Vec<Wants> {
    let known = queue.groups.iter().filter_map(|group| Some((groups.get(&group.name).copied()?, group)));
    known
        .map(|(id, group)| {
            let mut done = Intervals::default();
            group.done.iter().for_each(|(first, last)| done.insert(*first, *last));
            Wants { group: id, from: group.from, done }
        })
        .collect()
}

fn check_groups(queue: &Queue, there: Option<&Queue>) -> Result<(), LineError> {
    const GROUP: &str = "a name of a group, once in a queue";
    let mut names: HashSet<&str> = HashSet::new();
    for group in &queue.groups {
        if let Err(error) = name::check_group(&group.name) {
            return Err(line_error(format!("no group is called {:?}: {error}", group.name), GROUP));
        }
        if !names.insert(&group.name) {
            return Err(line_error(format!("the group {:?} was there before", group.name), GROUP));
        }
        check_position(group.from)?;
        group.deliveries.iter().try_for_each(|(position, _)| check_position(*position))?;
        if group.done.iter().any(|(first, last)| first > last) {
            let says = format!("the group {:?} is done with a stretch that ends before it begins", group.name);
            return Err(line_error(says, "its first and its last position"));
        }
    }
    names.extend(there.iter().flat_map(|there| &there.groups).map(|group| &*group.name));
    if names.len() > GROUPS_MAX {
        let says = format!("the queue {:?} would have {} groups", queue.name, names.len());
        return Err(line_error(says, "64 at most, with those that are there"));
    }
    Ok(())
}

fn check_position(position: u64) -> Result<(), LineError> {
    if position < POSITION_MAX {
        return Ok(());
    }
    Err(line_error(format!("position {position}"), "a position below 2^62"))
}

fn note(place: &QueuePlace) -> Result<Vec<u8>, LineError> {
    if place.priority > PRIORITY_MAX {
        return Err(line_error(format!("priority {}", place.priority), "0 to 9"));
    }
    let dead = place.dead.as_ref().map(|dead| {
        let known = queues::REASONS.iter().find(|reason| **reason == dead.reason);
        let reason = known.ok_or_else(|| {
            line_error(format!("the reason {:?}", dead.reason), "`rejected`, `max_deliveries`, `overflow` or `rule`")
        })?;
        Ok(DeadLetter {
            queue: (*dead.queue).into(),
            group: (*dead.group).into(),
            reason,
            deliveries: dead.deliveries,
            died_unix_ms: dead.died_unix_ms,
        })
    });
    let extra = queues::Extra {
        is_tapped: false,
        publisher: place.publisher.as_deref().map(Into::into),
        key: place.key.as_ref().map(|key| key.0.clone()),
        id: place.id.as_ref().map(|id| id.0.clone()),
        due_at: place.due_unix_ms.map(in_new_store),
        expires_at: place.expires_unix_ms.map(in_new_store),
        dead: dead.transpose()?,
        user: place.user.as_deref().map(Into::into),
        sent: match place.sent {
            Some(Sent { qos: 3.., .. }) => return Err(line_error("a QoS above 2".to_owned(), "0 to 2")),
            Some(Sent { qos, retain, hops }) => primer::internal::frontend::Sent { qos, retain, hops },
            None => primer::internal::frontend::Sent::default(),
        },
    };
    let mut note = Vec::new();
    queues::write_note(&mut note, place.priority, place.published_unix_ms, Some(&extra));
    Ok(note)
}
