//! Events of the queue go to the replica, and the merges of the replica go to the queue.

use std::ops::Range;

use primer_core::queue::{Event, Fate, GroupId, GroupOptions, Left, Overflow, Position, Queue, Role};

use super::{Replicable, ReplicatedQueue, roles::has_at_most_once_group};
use crate::{
    queue::{Changes, wire::FinishedId},
    replica::MessageId,
};

/// Change that a merge has made to the queue, and that the host has to follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupChange {
    /// A group is new, and gets all messages.
    Added {
        /// The group.
        group: GroupId,
        /// Its name.
        name: String,
        /// Its options.
        options: GroupOptions,
    },
    /// A group is gone, and its consumers end.
    Removed {
        /// The group.
        group: GroupId,
        /// True if the whole queue was deleted.
        is_deleted: bool,
    },
    /// The queue was paused or resumed.
    Pause,
}

/// Nodes at which a message ends that has left the local queue.
#[derive(Debug, Clone, Copy)]
enum Extent {
    Everywhere,
    /// Only at this node. The next round may bring the message again.
    Here,
    /// Only at this node, which asks for the message again after a pause.
    Lost,
}

impl<C: Replicable, W> ReplicatedQueue<C, W> {
    /// Passes the ends of messages to the replica. `awaits_store` is true if publishers learn of a failed commit.
    pub fn handle_events(&mut self, now_ms: u64, queue: &Queue<C>, events: &[Event<C>], awaits_store: bool) {
        for event in events {
            match event {
                Event::Deliver { .. }
                | Event::Done { fate: Fate::Removed, .. }
                | Event::AllDone { fate: Fate::Removed, .. } => {}
                Event::AllDone { group, positions, .. } => {
                    let Some(name) = queue.name_of(*group) else { continue };
                    self.replica.finish_all(&self.replica.message_ids_at(positions), Some(name));
                }
                Event::AllGone { positions, fate } => self.on_all_gone(now_ms, queue, positions, *fate),
                Event::Done { group, position, fate, .. } => {
                    let Some((message_id, name)) = self.replica.message_id_at(position.0).zip(queue.name_of(*group))
                    else {
                        continue;
                    };
                    match fate {
                        Fate::Dead(_) => drop(self.moving.insert((position.0, Some(name.to_owned())), message_id)),
                        _ => self.replica.finish(message_id, Some(name)),
                    }
                }
                Event::Gone { position, fate: Fate::Dead(_), .. } => self.begin_move(position.0),
                Event::Gone { position, fate, left, .. } => {
                    let id = if let Left::Item(item) = left { item.unique_id() } else { None };
                    self.on_gone(now_ms, queue, *position, *fate, id.as_deref(), awaits_store);
                }
            }
        }
    }

    /// Applies the result of a merge to the queue. `read_options` decodes what [`add_group`](Self::add_group) got.
    pub fn apply(
        &mut self,
        queue: &mut Queue<C>,
        changes: &Changes,
        read_options: fn(&[u8]) -> GroupOptions,
    ) -> Vec<GroupChange> {
        let mut made = Vec::new();
        for positions in &changes.gone {
            queue.settle(None, positions.clone());
        }
        self.add_missing_groups(queue, read_options, &mut made);
        for name in &changes.removed {
            let Some(group) = queue.group_named(name) else { continue };
            queue.abandon_group(group);
            queue.remove_group(group);
            made.push(GroupChange::Removed { group, is_deleted: changes.is_deleted });
            // A later group may have the same name.
            self.add_missing_groups(queue, read_options, &mut made);
        }
        if !made.is_empty() {
            queue.drop_finished();
            self.change_consumers();
        }
        for (name, finished) in &changes.finished {
            let Some(group) = queue.group_named(name) else { continue };
            for positions in finished {
                queue.settle(Some(group), positions.clone());
            }
        }
        let is_paused = self.replica.summary().is_paused();
        if is_paused != queue.is_paused() {
            if is_paused {
                queue.pause();
            } else {
                queue.resume();
            }
            made.push(GroupChange::Pause);
        }
        made
    }

    /// Creates a group of the queue at all nodes, without the messages that the group does not get here.
    pub fn add_group(
        &mut self,
        cluster_ms: u64,
        queue: &Queue<C>,
        group: GroupId,
        encode_options: fn(GroupOptions) -> Vec<u8>,
    ) {
        let Some((_, name, options)) = queue.groups().find(|(one, ..)| *one == group) else { return };
        self.replica.add_group(cluster_ms, name, encode_options(options));
        for positions in queue.finished_by(group) {
            self.replica.finish_all(&self.replica.message_ids_at(&positions), Some(name));
        }
    }

    /// Records that a message has left for another queue. Other nodes keep the message until the move is safe.
    pub fn begin_move(&mut self, position: u64) {
        self.moving.extend(self.replica.remove(position).map(|message_id| ((position, None), message_id)));
    }

    /// Ends a message at all nodes, because the wait for the copies in its new queue is over. The end is hidden if the
    /// node `is_under_replicated`.
    pub fn end_move(&mut self, position: u64, is_under_replicated: bool) {
        let moved: Vec<_> = self.moving.extract_if((position, None)..(position + 1, None), |_, _| true).collect();
        for ((_, group), message_id) in moved {
            self.replica.finish(message_id, group.as_deref());
            if is_under_replicated {
                self.hide_end_of(position, message_id);
            }
        }
        if self.replica.message_id_at(position).is_none() {
            self.end_duplicates(position);
        }
    }

    /// Lets other nodes keep a message that is about to be acknowledged, until its results have their copies.
    pub fn hide_end(&mut self, position: u64) {
        if let Some(message_id) = self.replica.message_id_at(position) {
            self.hide_end_of(position, message_id);
        }
    }

    /// Reveals the hidden ends when their time is over. The host calls this before it sends updates.
    /// `is_under_replicated` is true while the node is short of copies for any message.
    pub fn review_hidden_ends(&mut self, now_ms: u64, queue: &Queue<C>, is_under_replicated: bool) {
        // The next leader has to know all that an at-most-once group has had.
        let are_needed = is_under_replicated && !has_at_most_once_group(queue);
        // Other nodes count these messages against the watermark, and would refuse their publishers.
        let terms = queue.terms();
        let messages_max = if terms.overflow == Overflow::Reject { terms.messages_max / 4 } else { usize::MAX };
        self.replica.review_hidden_ends(now_ms, are_needed, messages_max);
    }

    /// Hides the end of a message and of its duplicates, which other nodes may hold in its place.
    fn hide_end_of(&mut self, position: u64, message_id: MessageId) {
        self.replica.hide_end(message_id);
        for duplicate in self.duplicates.get(&position).into_iter().flatten() {
            self.replica.hide_end(*duplicate);
        }
    }

    /// Decides whether a message that has left the queue ends at all nodes, or only here.
    fn on_gone(
        &mut self,
        now_ms: u64,
        queue: &Queue<C>,
        position: Position,
        fate: Fate,
        id: Option<&[u8]>,
        awaits_store: bool,
    ) {
        let is_own =
            self.replica.message_id_at(position.0).is_some_and(|message_id| message_id.writer == self.writer());
        // Other nodes remember an identifier, and would take the publisher's next attempt for a duplicate.
        let is_refused = self.withheld.remove(&position.0) || is_own && id.is_none() && awaits_store;
        match self.extent_of(queue, fate) {
            Extent::Lost => self.lose(now_ms, position.0),
            Extent::Everywhere if fate == Fate::Void && !is_refused => self.lose(now_ms, position.0),
            Extent::Here => {
                self.duplicates.remove(&position.0);
                if let Some(message_id) = self.replica.remove(position.0) {
                    self.replica.unsee(message_id);
                }
            }
            Extent::Everywhere => {
                let window_ms = queue.window_left_ms(now_ms, id, position);
                self.finish(position.0, id.filter(|_| fate == Fate::Acked), window_ms);
            }
        }
    }

    /// Like [`on_gone`](Self::on_gone), for stored messages.
    fn on_all_gone(&mut self, now_ms: u64, queue: &Queue<C>, positions: &Range<u64>, fate: Fate) {
        self.withheld.retain(|position| !positions.contains(position));
        let duplicates: Vec<_> = self.duplicates.extract_if(positions.clone(), |_, _| true).collect();
        let mut message_ids = self.replica.remove_all(positions);
        match self.extent_of(queue, fate) {
            Extent::Everywhere => {
                duplicates.into_iter().flat_map(|(_, all)| all).for_each(|duplicate| message_ids.insert(duplicate));
                self.replica.finish_all(&message_ids, None);
            }
            Extent::Here => self.replica.unsee_all(&message_ids),
            Extent::Lost => {
                self.has_lost = true;
                self.replica.unsee_all(&message_ids);
                self.replica.refuse(now_ms);
            }
        }
    }

    fn extent_of(&self, queue: &Queue<C>, fate: Fate) -> Extent {
        match fate {
            Fate::Lost => Extent::Lost,
            Fate::Evicted if !self.is_leader() => Extent::Lost,
            // The local clock may have jumped while the node was off.
            Fate::Expired if queue.role() == Role::Follower => Extent::Here,
            _ => Extent::Everywhere,
        }
    }

    fn finish(&mut self, position: u64, id: Option<&[u8]>, window_ms: u64) {
        self.end_duplicates(position);
        let Some(message_id) = self.replica.remove(position) else { return };
        self.replica.finish(message_id, None);
        for node in self.view.others().filter(|_| window_ms > 0) {
            let peer = self.peers.entry(node).or_default();
            peer.finished_ids.extend(id.map(|id| FinishedId { id: id.into(), window_ms }));
        }
    }

    fn lose(&mut self, now_ms: u64, position: u64) {
        self.has_lost = true;
        self.duplicates.remove(&position);
        if let Some(message_id) = self.replica.remove(position) {
            self.replica.lose(now_ms, message_id);
        }
    }

    fn end_duplicates(&mut self, position: u64) {
        for message_id in self.duplicates.remove(&position).into_iter().flatten() {
            self.replica.finish(message_id, None);
        }
    }

    fn add_missing_groups(
        &self,
        queue: &mut Queue<C>,
        read_options: fn(&[u8]) -> GroupOptions,
        made: &mut Vec<GroupChange>,
    ) {
        for (name, known) in self.replica.summary().present() {
            let options = read_options(&known.options);
            let Some((group, is_new)) = queue.add_group(name, options, false) else { continue };
            queue.set_mode(group, options.mode);
            if is_new {
                made.push(GroupChange::Added { group, name: name.to_owned(), options });
            }
        }
    }
}
