//! A queue with consumer groups: the state machine behind `$queue/NAME`.
//!
//! Every group receives each message, and one consumer of the group handles it. A message stays in the queue until
//! every group has finished it. While there is no group, messages wait for the first one. A later group starts with the
//! messages in the queue, or with the next push.
//!
//! [`Queue::dispatch`] leases messages to consumers as far as the [`Window`] of each allows. A lease ends with the
//! consumer's verdict ([`Queue::end_lease`]), at its deadline, or when the consumer leaves. A message that is not
//! finished is delivered again, until it has failed too often and moves to the dead letters. In an at-most-once group,
//! a message is finished when it is dispatched.
//!
//! Each priority has a line of its own. Within a line, messages keep the order in which they were pushed. A group that
//! keeps keys in order has at most one message of a key in flight, at the consumer that owns the key.
//!
//! The state machine belongs to a single node and assigns its own positions. Copies of a message on other nodes
//! are in other queues. There is no clock. The queue reports everything that its owner has to carry out as
//! [`Event`]s, in order.

mod dedupe;
mod dispatch;
mod end_lease;
mod fold;
mod group;
mod line;
mod lookup;
pub mod name;
mod occupancy;
mod peek;
mod replicated;
mod sticky;
mod stored;
mod trim;
mod verdict;
mod waits;
mod window;

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, ops::Range};

pub use self::{
    dedupe::{Dedupe, id_of_user},
    end_lease::{Receipt, Stale},
    group::{GroupFigures, GroupOptions, Idle, Mode, Order},
    occupancy::{Occupancy, Usage},
    peek::{Peeked, Standing},
    replicated::is_among,
    verdict::{Attempts, Verdict},
    window::{Credit, LeaseId, Loan, Others, Window},
};
use self::{
    group::ConsumerGroup,
    line::{Entry, Line, Slot},
};
pub use crate::backlog::{Left, Position, Stub};
use crate::{
    commit::{Accepted, Refused},
    limits::{COMPACT_MEMORY_PART, COMPACT_MESSAGES_MIN, DELAY_BYTES, GROUPS_MAX, PRIORITY_MAX},
    shares::{PartyId, Shares},
};

/// Message that a queue can hold. Each delivery clones the message.
pub trait Content: Clone {
    /// Returns the number of bytes that the message is charged with.
    fn cost(&self) -> usize;
    /// Returns the deadline in the node's milliseconds, or [`crate::message::NEVER_MS`].
    fn expires_at_ms(&self) -> u64;
    /// Returns the hash of the ordering key. Two keys with the same hash wait for each other, which is harmless.
    fn key(&self) -> Option<u64>;
    /// Returns the user in whose share of the queue the message counts.
    fn party(&self) -> PartyId;
    /// Returns true if the store refused the message after the push. Such a message counts as never pushed.
    fn is_void(&self) -> bool;
    /// Returns the store's reference to the message and the stored length in bytes; `None` until the message is stored.
    fn stub(&self) -> Option<(u64, u32)>;
}

/// Policy for new messages when a queue is at its high watermark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overflow {
    /// Refuses the new message. What one user has above four fifths of the queue does not count against the others.
    Reject,
    /// Drops unleased messages, lowest priority and oldest first, down to the low watermark. A user with more than
    /// four fifths of the queue loses before the others.
    DropOldest,
    /// Moves the same messages to the dead letters.
    DeadLetter,
}

/// Role of a queue among its replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Dispatches to all groups. The role of a queue without replicas.
    Leader,
    /// Dispatches to at-least-once groups only, because the former leader may still be dispatching.
    Successor,
    /// Neither dispatches nor trims.
    Follower,
}

/// Bounds and policies of a queue. [`Queue::set_terms`] changes them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Terms {
    /// High watermark in messages.
    pub messages_max: usize,
    /// High watermark in bytes.
    pub bytes_max: u64,
    /// Policy above either watermark.
    pub overflow: Overflow,
    /// Number of failed deliveries to one group after which a message moves to the dead letters; 0 for no limit.
    pub deliveries_max: u32,
    /// Delay before a failed message is delivered again; `None` for [`Attempts::backoff_ms`].
    pub retry_delay_ms: Option<u64>,
    /// Time for which a message identifier is remembered; 0 turns deduplication off.
    pub dedupe_window_ms: u64,
}

/// Identifier of a group in its queue. Identifiers of removed groups are reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(u8);

/// Identifier of a consumer in its group; never reused in a queue's life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerId(pub u32);

/// Reason why a message ended. The names are those of the counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// A consumer acknowledged the message, or an at-most-once group received it.
    Acked,
    /// The message's time to live passed.
    Expired,
    /// The message was trimmed at the high watermark.
    Trimmed,
    /// The message was dropped to make room on the disk.
    Evicted,
    /// The message was removed by hand or with its group.
    Removed,
    /// The store refused the message.
    Void,
    /// The message's record was damaged.
    Lost,
    /// The message moves to the dead letters.
    Dead(Death),
}

/// Reason why a message moves to the dead letters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Death {
    /// A consumer rejected the message.
    Rejected,
    /// The message reached the maximum number of deliveries.
    Deliveries,
    /// The message was trimmed at the high watermark.
    Overflow,
}

/// Event that the queue's owner has to carry out. Events are carried out in order.
#[derive(Debug, Clone, PartialEq)]
pub enum Event<T> {
    /// A message is delivered to a consumer.
    Deliver {
        /// Group of the consumer.
        group: GroupId,
        /// Consumer that receives the message.
        consumer: ConsumerId,
        /// Lease of the message; `None` in an at-most-once group.
        lease: Option<LeaseId>,
        /// Position of the message.
        position: Position,
        /// Earlier deliveries to the group.
        attempts: Attempts,
        /// The message.
        item: T,
    },
    /// A group has finished a message that other groups still need.
    Done {
        /// Group that has finished the message.
        group: GroupId,
        /// Position of the message.
        position: Position,
        /// Reason.
        fate: Fate,
        /// Number of deliveries to the group; 0 if unknown.
        attempts: u32,
        /// The message, if it moves to the dead letters.
        left: Option<Left<T>>,
    },
    /// A message has left the queue.
    Gone {
        /// Last group that needed the message; `None` if the message ended for all groups at once.
        group: Option<GroupId>,
        /// Former position of the message.
        position: Position,
        /// Reason.
        fate: Fate,
        /// Number of deliveries to the group; 0 if unknown.
        attempts: u32,
        /// The message.
        left: Left<T>,
    },
    /// Like [`Done`](Self::Done), for several stored messages. These never move to the dead letters.
    AllDone {
        /// Group that has finished the messages.
        group: GroupId,
        /// Positions of the messages.
        positions: Range<u64>,
        /// Reason.
        fate: Fate,
    },
    /// Like [`Gone`](Self::Gone), for several stored messages. These never move to the dead letters.
    AllGone {
        /// Former positions of the messages.
        positions: Range<u64>,
        /// Reason.
        fate: Fate,
    },
}

/// Number of messages by outcome, since the queue was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Accepted by a push.
    pub pushed: u64,
    /// Recognised by their identifier and not accepted again.
    pub duplicates: u64,
    /// Refused at the high watermark.
    pub refused: u64,
    /// Delivered to a consumer, counted at each delivery.
    pub delivered: u64,
    /// Delivered again to a consumer of the same group.
    pub redelivered: u64,
    /// Acknowledged by the last group in need of the message.
    pub acked: u64,
    /// Expired.
    pub expired: u64,
    /// Trimmed at the high watermark.
    pub trimmed: u64,
    /// Dropped to make room on the disk.
    pub evicted: u64,
    /// Moved to the dead letters: counted once per group, or once in all if trimmed.
    pub dead: u64,
    /// Removed by hand or with their group.
    pub removed: u64,
    /// Damaged on the disk.
    pub lost: u64,
}

/// Result of a push.
#[derive(Debug)]
pub enum Pushed {
    /// The message is in the queue.
    New(Position, Accepted),
    /// A message with the same identifier was pushed before, within the window.
    Duplicate(Position, Accepted),
}

/// Queue with consumer groups.
///
/// Invariants: positions ascend within a line; `len` and `bytes` cover the present entries; each present entry is
/// needed by a group, unless there is no group; a message that a group needs is leased, returned, waiting or set aside
/// if its position is before the group's cursor, and has not been dispatched otherwise.
#[derive(Debug)]
pub struct Queue<T> {
    terms: Terms,
    /// Lines by priority, highest first.
    lines: Vec<Line<T>>,
    groups: Vec<Option<Box<ConsumerGroup>>>,
    next: u64,
    next_consumer: u32,
    next_lease: u64,
    len: usize,
    /// Includes messages on the disk, so it can exceed the address space.
    bytes: u64,
    /// Parts of `len` and `bytes` that the users hold.
    len_shares: Shares,
    byte_shares: Shares,
    /// Bytes of the messages in memory. `hot` is the number of these messages.
    hot_bytes: usize,
    hot: usize,
    /// Lowest value of `hot_bytes` since [`Queue::chill_above`] has last released memory.
    chilled_bytes: usize,
    /// No unleased message expires before this time.
    soonest_expiry_ms: u64,
    /// Earliest time of the next scan for expired messages.
    expiry_rest_ms: u64,
    /// Times before which scheduled messages are not delivered, by position.
    due: BTreeMap<u64, u64>,
    dedupe: Option<Box<Dedupe>>,
    is_paused: bool,
    role: Role,
    /// Occupancy of the replica that dispatches, with the local pushes since, while this replica lacks messages.
    occupancy_at_leader: Option<Box<Occupancy>>,
    /// Number of active holds; see [`Queue::hold`].
    holds: u32,
    /// True if the removal of a message has freed a key of a group since the last pass of [`Queue::dispatch`].
    has_freed: bool,
    counts: Counts,
    events: Vec<Event<T>>,
    to_load: Vec<Stub>,
}

impl<T: Content> Queue<T> {
    /// Creates an empty queue.
    #[must_use]
    pub const fn new(terms: Terms) -> Self {
        Self {
            terms,
            lines: Vec::new(),
            groups: Vec::new(),
            next: 0,
            next_consumer: 0,
            next_lease: 0,
            len: 0,
            bytes: 0,
            len_shares: Shares::new(),
            byte_shares: Shares::new(),
            hot_bytes: 0,
            hot: 0,
            chilled_bytes: 0,
            soonest_expiry_ms: u64::MAX,
            expiry_rest_ms: 0,
            due: BTreeMap::new(),
            dedupe: None,
            is_paused: false,
            role: Role::Leader,
            occupancy_at_leader: None,
            holds: 0,
            has_freed: false,
            counts: Counts {
                pushed: 0,
                duplicates: 0,
                refused: 0,
                delivered: 0,
                redelivered: 0,
                acked: 0,
                expired: 0,
                trimmed: 0,
                evicted: 0,
                dead: 0,
                removed: 0,
                lost: 0,
            },
            events: Vec::new(),
            to_load: Vec::new(),
        }
    }

    /// Appends a message. A message with a `due_ms` is not delivered before that time. `id` identifies a message that
    /// is pushed again. A priority above [`PRIORITY_MAX`] is lowered to it.
    ///
    /// Only [`dispatch`](Self::dispatch) delivers messages.
    ///
    /// # Errors
    /// [`Refused::QueueFull`] if the queue is at its high watermark and rejects new messages, or if the message
    /// is larger than the watermark.
    pub fn push(
        &mut self,
        now_ms: u64,
        priority: u8,
        due_ms: Option<u64>,
        id: Option<&[u8]>,
        item: T,
    ) -> Result<Pushed, Refused> {
        self.push_under(self.terms.overflow, now_ms, priority, due_ms, id, item)
    }

    /// Like [`push`](Self::push), with an overflow policy for this message alone.
    ///
    /// # Errors
    /// As for [`push`](Self::push).
    pub fn push_under(
        &mut self,
        overflow: Overflow,
        now_ms: u64,
        priority: u8,
        due_ms: Option<u64>,
        id: Option<&[u8]>,
        item: T,
    ) -> Result<Pushed, Refused> {
        if let Some((known, _)) = id.and_then(|id| self.known(now_ms, id)) {
            if !self.is_void(known) {
                self.counts.duplicates += 1;
                return Ok(Pushed::Duplicate(known, Accepted::new()));
            }
            self.end(known.0, Fate::Void);
        }
        let cost = item.cost();
        let fits = match overflow {
            // In a queue that trims, the reserve for other users would cost old messages.
            Overflow::Reject if self.may_evict() && !self.has_room(cost) => false,
            Overflow::Reject => self.admits(now_ms, item.party(), 1, cost),
            _ => self.has_room(cost) || self.is_trimmed_elsewhere(cost) || self.make_room(overflow, now_ms, cost),
        };
        if !fits {
            self.counts.refused += 1;
            return Err(Refused::QueueFull);
        }
        self.occupancy_at_leader.iter_mut().for_each(|at_leader| at_leader.add(cost));
        Ok(Pushed::New(
            self.push_accepted(now_ms, priority, due_ms, id.map(|id| (id, self.terms.dedupe_window_ms)), item),
            Accepted::new(),
        ))
    }

    /// Appends a message regardless of watermarks and duplicates, because another node has accepted the message.
    /// The identifier comes with the rest of the window, in milliseconds.
    #[inline]
    pub fn push_accepted(
        &mut self,
        now_ms: u64,
        priority: u8,
        due_ms: Option<u64>,
        id: Option<(&[u8], u64)>,
        item: T,
    ) -> Position {
        let position = self.next;
        self.next += 1;
        self.soonest_expiry_ms = self.soonest_expiry_ms.min(item.expires_at_ms());
        if let Some(due_ms) = due_ms.filter(|due_ms| *due_ms > now_ms) {
            self.due.insert(position, due_ms);
        }
        if let Some((id, window_ms)) = id {
            self.remember(now_ms, id, window_ms, position);
        }
        self.insert(priority, Entry::hot(position, item));
        self.counts.pushed += 1;
        Position(position)
    }

    /// Returns true if `messages` messages of a party, with `cost` bytes together, fit without trimming. Removes
    /// expired messages first. What another user has above four fifths of the queue does not count, so that a user
    /// alone can fill the queue, and still cannot keep the others out.
    pub fn admits(&mut self, now_ms: u64, party: PartyId, messages: usize, cost: usize) -> bool {
        if !self.has_room(cost) {
            self.expire(now_ms);
        }
        self.occupancy().admits(&self.terms, party, messages, cost) && !self.is_full_at_leader(party, messages, cost)
    }

    /// Counts a message that was refused without a push.
    pub const fn count_refusal(&mut self) {
        self.counts.refused += 1;
    }

    /// Returns the events since the last call.
    pub fn take_events(&mut self) -> Vec<Event<T>> {
        std::mem::take(&mut self.events)
    }

    /// Swaps the events since the last call with an empty vector, whose memory is reused.
    ///
    /// # Panics
    /// If `events` is not empty.
    pub fn swap_events(&mut self, events: &mut Vec<Event<T>>) {
        assert!(events.is_empty(), "all earlier events have been carried out");
        std::mem::swap(&mut self.events, events);
    }

    /// Changes the bounds and policies. Messages above the new bounds stay until the next push.
    pub fn set_terms(&mut self, terms: Terms) {
        self.terms = terms;
    }

    /// Stops dispatching until [`resume`](Self::resume). Pushes and acknowledgements continue.
    pub fn pause(&mut self) {
        self.is_paused = true;
    }

    /// Ends a [`pause`](Self::pause).
    pub fn resume(&mut self) {
        self.is_paused = false;
    }

    /// Stops dispatching until the matching [`unhold`](Self::unhold). A transaction holds the queue until its messages
    /// have been handed to the store.
    pub fn hold(&mut self) {
        self.holds += 1;
    }

    /// Ends one [`hold`](Self::hold).
    ///
    /// # Panics
    /// If there is no hold.
    pub fn unhold(&mut self) {
        assert!(self.holds > 0, "a hold is released as often as it is taken");
        self.holds -= 1;
    }

    /// Returns the proof that the queue exists and accepts messages.
    pub fn confirm(&self) -> Accepted {
        Accepted::new()
    }

    /// Returns true while the queue is paused.
    #[must_use]
    pub const fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Returns the bounds and policies.
    #[must_use]
    pub const fn terms(&self) -> &Terms {
        &self.terms
    }

    /// Returns the number of messages, leased ones included.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns true if the queue can be deleted without a loss: no message, group, identifier, pause or hold.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.len == 0 && self.all_groups() == 0 && self.dedupe.is_none() && !self.is_paused && self.holds == 0
    }

    /// Returns true if the queue has no messages.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the bytes of all messages, in memory or not.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the bytes of memory that the messages take.
    #[must_use]
    pub fn memory(&self) -> usize {
        let of_ids = self.dedupe.as_ref().map_or(0, |dedupe| dedupe.bytes);
        self.hot_bytes + self.lines.iter().map(Line::memory).sum::<usize>() + self.due.len() * DELAY_BYTES + of_ids
    }

    /// Returns the part of that memory which describes the messages on the disk, and the delayed ones.
    #[must_use]
    pub fn index_memory(&self) -> usize {
        self.stored_entries() * size_of::<Entry<T>>() + self.due.len() * DELAY_BYTES
    }

    /// Returns true if the messages on the disk take very little of a `memory_limit` for their number.
    #[must_use]
    pub fn is_compact(&self, memory_limit: usize) -> bool {
        let is_folded = self.len - self.hot > (self.stored_entries() + self.due.len()) * COMPACT_MESSAGES_MIN;
        is_folded && self.index_memory() <= memory_limit / COMPACT_MEMORY_PART
    }

    /// Returns the number of entries that folding has left. Newer ones are still to be folded.
    fn stored_entries(&self) -> usize {
        self.lines.iter().map(|line| line.folded).sum()
    }

    /// Returns the counters.
    #[must_use]
    pub const fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Returns a position below which the queue has no message, now or later.
    #[must_use]
    pub fn floor(&self) -> Position {
        Position(self.lines.iter().filter_map(Line::first).min().unwrap_or(self.next))
    }

    /// Returns the position of the next push.
    #[must_use]
    pub const fn next_position(&self) -> Position {
        Position(self.next)
    }

    /// Returns the time of the next deadline of a lease, a delay or a message. Until then, [`on_time`](Self::on_time)
    /// is not needed unless another call changes the queue.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let groups = self.groups.iter().flatten().filter_map(|group| group.next_deadline_ms());
        groups.chain(self.next_expiry_ms()).min()
    }

    /// Ends the leases and delays that are due at `now_ms`, and removes expired messages. Call
    /// [`dispatch`](Self::dispatch) afterwards.
    pub fn on_time(&mut self, now_ms: u64) {
        for slot in 0..self.groups.len() {
            self.end_leases(slot, now_ms);
            self.end_delays(slot, now_ms);
        }
        self.expire(now_ms);
        self.forget_ids(now_ms);
    }

    /// Appends an entry to its line, needed by every existing group.
    fn insert(&mut self, priority: u8, mut entry: Entry<T>) {
        entry.wanted = self.all_groups();
        for group in self.groups.iter_mut().flatten() {
            group.pending += 1;
        }
        self.add(priority, entry);
    }

    /// Adds the entry of a single message to its line.
    fn add(&mut self, priority: u8, entry: Entry<T>) {
        self.len += usize::from(entry.count);
        self.bytes += u64::from(entry.cost);
        self.len_shares.add(entry.party, entry.count.into());
        self.byte_shares.add(entry.party, entry.cost as usize);
        if let Slot::Hot(_) = entry.place {
            self.hot += 1;
            self.hot_bytes += entry.cost as usize;
        }
        let line = self.line_of(priority.min(PRIORITY_MAX));
        self.lines[line].insert(entry);
    }

    /// Returns the index of the line of a priority. Creates the line if necessary.
    fn line_of(&mut self, priority: u8) -> usize {
        match self.lines.binary_search_by(|line| priority.cmp(&line.priority)) {
            Ok(at) => at,
            Err(at) => {
                self.lines.insert(at, Line::new(priority));
                self.groups.iter_mut().flatten().for_each(|group| group.cursors.insert(at, 0));
                at
            }
        }
    }

    fn all_groups(&self) -> u64 {
        let bits = self.groups.iter().enumerate().filter(|(_, group)| group.is_some());
        bits.map(|(slot, _)| 1_u64 << slot).sum()
    }

    const _GROUPS_FIT: () = assert!(GROUPS_MAX <= u64::BITS as usize);
}
