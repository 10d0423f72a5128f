//! Numbered messages between two nodes: each arrives once, in order, across any number of connections.
//!
//! The sender numbers its messages and sends those without an answer again on every new connection. A message names the
//! unanswered one before it. A receiver that lacks that message ignores the later one, so that no gap can appear.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use primer_core::shares::{Shares, TenantId};

use crate::{
    id::NodeId,
    limits::{OUTGOING_BYTES_MAX, PARCEL_BYTES},
    routes::Audience,
};

/// Answer of the node that received a message: accepted, or refused with a reason code of MQTT 5.0.
pub type Answer = Result<(), u8>;

/// Answer to a message, with the share groups that have not taken it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// Result for the rest of the audience.
    pub answer: Answer,
    /// Groups for which the sender has to find another node, each with the reason code of its refusal.
    pub returned: Vec<(Arc<str>, u8)>,
}

impl Reply {
    /// Creates the reply from the answers of the share groups, in the order of the audience, and the answer for
    /// everything else.
    #[must_use]
    pub fn new(audience: &Audience, answer: Answer, of_groups: impl IntoIterator<Item = Answer>) -> Self {
        let refusals = audience.groups.iter().zip(of_groups).filter_map(|(group, one)| Some((group, one.err()?)));
        Self { answer, returned: refusals.map(|(group, code)| (Arc::clone(group), code)).collect() }
    }
}

impl From<Answer> for Reply {
    fn from(answer: Answer) -> Self {
        Self { answer, returned: Vec::new() }
    }
}

/// Refusal of a message for share groups that have no members at the receiver any more: "No matching subscribers"
/// (MQTT 5.0, 2.4).
pub const NO_MEMBERS: u8 = 0x10;

/// Refusal of a message because [`OUTGOING_BYTES_MAX`] bytes, or its tenant's share of them, wait for the receiver:
/// "Quota exceeded" (MQTT 5.0, 2.4).
pub const QUOTA_EXCEEDED: u8 = 0x97;

/// Message on its way to another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forward<C> {
    /// Number of the message, ascending.
    pub number: u64,
    /// Number of the unanswered message before this one; 0 if there is none.
    pub after: u64,
    /// Number of the oldest unanswered message. The receiver forgets its answers to earlier ones.
    pub oldest: u64,
    /// Subscribers at the receiver that get the message.
    pub audience: Audience,
    /// Topic and content.
    pub content: C,
}

/// Message with everything that its sender knows about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parcel<C> {
    /// Length of the message in bytes.
    pub bytes: usize,
    /// Subscribers at the receiver that get the message.
    pub audience: Audience,
    /// Topic of a message for share groups, for the choice of another member; empty for other messages.
    pub topic: Box<str>,
    /// Topic and content.
    pub content: C,
    /// Nodes that had no member of the share groups for this message, or have refused it.
    pub tried: Vec<NodeId>,
    /// Last refusal by one of these nodes. The publisher gets the refusal if no other node takes the message.
    pub refusal: Option<u8>,
    /// True if the message is accepted up to twice [`OUTGOING_BYTES_MAX`], so that publishers do not crowd it out.
    pub may_use_reserve: bool,
    /// User in whose share of [`OUTGOING_BYTES_MAX`] the message counts.
    pub tenant: TenantId,
}

impl<C> Parcel<C> {
    /// Creates a message that no node has got yet.
    pub fn new(bytes: usize, audience: Audience, content: C) -> Self {
        let topic = Box::default();
        Self {
            bytes,
            audience,
            topic,
            content,
            tried: Vec::new(),
            refusal: None,
            may_use_reserve: false,
            tenant: TenantId::NOBODY,
        }
    }

    /// Returns the bytes that count against [`OUTGOING_BYTES_MAX`].
    fn charge(&self) -> usize {
        PARCEL_BYTES + self.bytes + self.audience.bytes()
    }
}

/// Messages for another node that have no answer yet.
#[derive(Debug)]
pub struct Outgoing<C> {
    last: u64,
    /// Messages with their numbers, ascending.
    waiting: VecDeque<(u64, Parcel<C>)>,
    bytes: usize,
    shares: Shares,
}

impl<C> Default for Outgoing<C> {
    fn default() -> Self {
        Self { last: 0, waiting: VecDeque::new(), bytes: 0, shares: Shares::new() }
    }
}

impl<C: Clone> Outgoing<C> {
    /// Creates an empty list whose numbers begin after `last`. A receiver ignores numbers that it has seen.
    #[must_use]
    pub fn after(last: u64) -> Self {
        Self { last, ..Self::default() }
    }

    /// Returns the last number.
    #[must_use]
    pub const fn last(&self) -> u64 {
        self.last
    }

    /// Returns false if [`OUTGOING_BYTES_MAX`] bytes are waiting, or if a tenant has its share of them.
    #[must_use]
    pub fn has_room_for(&self, tenant: TenantId) -> bool {
        let free = OUTGOING_BYTES_MAX.saturating_sub(self.bytes);
        free > 0 && !self.shares.is_exceeded(tenant, free)
    }

    /// Adds a message. Returns `None` unless the list [has room](Self::has_room_for).
    pub fn push(&mut self, parcel: Parcel<C>) -> Option<Forward<C>> {
        let fits_in_reserve = parcel.may_use_reserve && self.bytes < 2 * OUTGOING_BYTES_MAX;
        if !self.has_room_for(parcel.tenant) && !fits_in_reserve {
            return None;
        }
        let after = self.waiting.back().map_or(0, |(number, _)| *number);
        self.last += 1;
        self.bytes += parcel.charge();
        self.shares.add(parcel.tenant, parcel.charge());
        let number = self.last;
        let audience = parcel.audience.clone();
        let content = parcel.content.clone();
        self.waiting.push_back((number, parcel));
        Some(Forward { number, after, oldest: self.oldest(), audience, content })
    }

    /// Returns the numbers of the unanswered messages in a range.
    pub fn numbers(&self, first: u64, last: u64) -> Vec<u64> {
        let from = self.waiting.partition_point(|(number, _)| *number < first);
        self.waiting.range(from..).map(|(number, _)| *number).take_while(|number| *number <= last).collect()
    }

    /// Returns true if a message up to this number has no answer.
    #[must_use]
    pub fn awaits_up_to(&self, last: u64) -> bool {
        self.waiting.front().is_some_and(|(number, _)| *number <= last)
    }

    /// Returns the bytes of the unanswered messages.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Removes and returns a message that was answered; `None` if the message was answered before.
    pub fn answered(&mut self, number: u64) -> Option<Parcel<C>> {
        let (_, parcel) = self.waiting.remove(self.place(number)?)?;
        self.bytes -= parcel.charge();
        self.shares.remove(parcel.tenant, parcel.charge());
        Some(parcel)
    }

    /// Leaves only `groups` in the audience of an unanswered message. Removes a message that has no audience left.
    pub fn keep_groups(&mut self, number: u64, groups: Vec<Arc<str>>) {
        let Some((_, parcel)) = self.place(number).and_then(|place| self.waiting.get_mut(place)) else { return };
        let before = parcel.charge();
        parcel.audience.groups = groups;
        let freed = before - parcel.charge();
        self.bytes -= freed;
        self.shares.remove(parcel.tenant, freed);
        if parcel.audience.groups.is_empty() && !parcel.audience.has_subscribers {
            self.answered(number);
        }
    }

    /// Returns an unanswered message.
    #[must_use]
    pub fn get(&self, number: u64) -> Option<&Parcel<C>> {
        self.waiting.get(self.place(number)?).map(|(_, parcel)| parcel)
    }

    fn place(&self, number: u64) -> Option<usize> {
        self.waiting.binary_search_by_key(&number, |(number, _)| *number).ok()
    }

    /// Returns all unanswered messages, for a new connection.
    pub fn unanswered(&self) -> impl Iterator<Item = Forward<C>> {
        let before = std::iter::once(0).chain(self.waiting.iter().map(|(number, _)| *number));
        self.waiting.iter().zip(before).map(|((number, parcel), after)| Forward {
            number: *number,
            after,
            oldest: self.oldest(),
            audience: parcel.audience.clone(),
            content: parcel.content.clone(),
        })
    }

    /// Returns the numbers of the unanswered messages for share groups.
    pub fn of_groups(&self) -> Vec<u64> {
        let is_for_group = |(_, parcel): &&(u64, Parcel<C>)| !parcel.audience.groups.is_empty();
        self.waiting.iter().filter(is_for_group).map(|(number, _)| *number).collect()
    }

    fn oldest(&self) -> u64 {
        self.waiting.front().map_or(self.last, |(number, _)| *number)
    }
}

/// Action of the receiver for a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Arrival {
    /// Process the message, and answer.
    New,
    /// Repeat this answer.
    Answered(Reply),
    /// Nothing. The message is being processed, or an earlier one is missing.
    Ignored,
}

/// Messages received from another node.
#[derive(Debug, Default)]
pub struct Incoming {
    last: u64,
    processing: BTreeSet<u64>,
    /// Refusals, in whole or in part, that the sender may not know yet.
    refused: BTreeMap<u64, Reply>,
}

impl Incoming {
    /// Records a message.
    pub fn receive<C>(&mut self, forward: &Forward<C>) -> Arrival {
        let Forward { number, after, oldest, .. } = *forward;
        self.refused = self.refused.split_off(&oldest);
        if number <= self.last {
            return match self.refused.get(&number) {
                _ if self.processing.contains(&number) => Arrival::Ignored,
                Some(reply) => Arrival::Answered(reply.clone()),
                None => Arrival::Answered(Ok(()).into()),
            };
        }
        if after > self.last {
            return Arrival::Ignored;
        }
        self.last = number;
        self.processing.insert(number);
        Arrival::New
    }

    /// Records the answer to a message. Returns false if the message is not being processed.
    pub fn answer(&mut self, number: u64, reply: &Reply) -> bool {
        if !self.processing.remove(&number) {
            return false;
        }
        if reply.answer.is_err() || !reply.returned.is_empty() {
            self.refused.insert(number, reply.clone());
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(outgoing: &mut Outgoing<char>, content: char) -> Forward<char> {
        outgoing.push(Parcel::new(1, Audience::subscribers(), content)).unwrap()
    }

    #[test]
    fn messages_arrive_once_and_in_order_across_connections() {
        let mut outgoing = Outgoing::default();
        let mut incoming = Incoming::default();
        let [a, b, c] = ['a', 'b', 'c'].map(|content| push(&mut outgoing, content));
        assert_eq!(incoming.receive(&a), Arrival::New);
        assert_eq!(incoming.receive(&c), Arrival::Ignored, "the second is missing");
        // The connection is lost before any answer: everything is sent again.
        let again: Vec<_> = outgoing.unanswered().collect();
        assert_eq!(again, [a.clone(), b.clone(), c.clone()]);
        let arrivals: Vec<Arrival> = again.iter().map(|forward| incoming.receive(forward)).collect();
        assert_eq!(arrivals, [Arrival::Ignored, Arrival::New, Arrival::New], "the first is being processed");
        let [accepted, refused] = [Ok(()), Err(0x97)].map(Reply::from);
        let in_part = Reply { answer: Ok(()), returned: vec![("$share/g/#".into(), NO_MEMBERS)] };
        assert!(incoming.answer(b.number, &refused) && incoming.answer(a.number, &accepted));
        assert!(!incoming.answer(a.number, &accepted), "one answer is enough");
        assert!(incoming.answer(c.number, &in_part));
        assert_eq!([a, b, c].map(|one| incoming.receive(&one)), [accepted, refused, in_part].map(Arrival::Answered));
    }

    #[test]
    fn answers_are_remembered_until_the_sender_knows_them() {
        let mut outgoing = Outgoing::default();
        let mut incoming = Incoming::default();
        let first = push(&mut outgoing, 'a');
        incoming.receive(&first);
        incoming.answer(first.number, &Err(0x97).into());
        assert!(outgoing.answered(first.number).is_some() && outgoing.answered(first.number).is_none());
        let second = push(&mut outgoing, 'b');
        assert_eq!((second.after, second.oldest), (0, 2));
        assert_eq!(incoming.receive(&second), Arrival::New);
        assert!(incoming.refused.is_empty());
    }

    #[test]
    fn the_bytes_that_wait_are_bounded() {
        let mut outgoing = Outgoing::default();
        let parcel = |bytes| Parcel::new(bytes, Audience::subscribers(), 'a');
        let large = outgoing.push(parcel(OUTGOING_BYTES_MAX)).unwrap();
        assert_eq!(outgoing.push(parcel(1)), None);
        outgoing.answered(large.number);
        assert!(outgoing.push(parcel(1)).is_some());
    }
}
