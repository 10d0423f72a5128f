//! Numbered messages between two nodes. Each arrives exactly once and in order, across any number of connections.
//!
//! The sender numbers its messages and resends the unanswered ones on every new connection. Each message names the
//! unanswered one before it. A receiver that is missing that message ignores the later one, so gaps cannot occur.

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

/// The receiving node's response to a message: accepted, or rejected with an MQTT 5.0 reason code.
pub type ForwardResult = Result<(), u8>;

/// The response to a message, including the share groups that did not accept it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// Result for the rest of the audience.
    pub answer: ForwardResult,
    /// Groups for which the sender must find another node, each with its rejection's reason code.
    pub returned: Vec<(Arc<str>, u8)>,
}

impl Reply {
    /// Builds a reply from the share groups' results, in audience order, and the result for everything else.
    #[must_use]
    pub fn new(
        audience: &Audience,
        answer: ForwardResult,
        group_results: impl IntoIterator<Item = ForwardResult>,
    ) -> Self {
        let refusals =
            audience.groups.iter().zip(group_results).filter_map(|(group, result)| Some((group, result.err()?)));
        Self { answer, returned: refusals.map(|(group, code)| (Arc::clone(group), code)).collect() }
    }
}

impl From<ForwardResult> for Reply {
    fn from(answer: ForwardResult) -> Self {
        Self { answer, returned: Vec::new() }
    }
}

/// Reason code for share groups that no longer have members on the receiver: "No matching subscribers" (MQTT 5.0, 2.4).
pub const NO_MEMBERS: u8 = 0x10;

/// Reason code used when [`OUTGOING_BYTES_MAX`] bytes, or the tenant's share of them, are already queued for the
/// receiver: "Quota exceeded" (MQTT 5.0, 2.4).
pub const QUOTA_EXCEEDED: u8 = 0x97;

/// A numbered message in transit to another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forward<C> {
    /// The message's sequence number.
    pub number: u64,
    /// Number of the preceding unanswered message, or 0 if there is none.
    pub after: u64,
    /// Number of the oldest unanswered message. The receiver can forget its responses to earlier ones.
    pub oldest: u64,
    /// The subscribers on the receiving node that should get the message.
    pub audience: Audience,
    /// Topic and content.
    pub content: C,
}

/// A message together with the sender's routing state for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardParcel<C> {
    /// Length of the message in bytes.
    pub bytes: usize,
    /// The subscribers on the receiving node that should get the message.
    pub audience: Audience,
    /// The topic, if the message is for share groups and may need to go to another member; otherwise empty.
    pub topic: Box<str>,
    /// Topic and content.
    pub content: C,
    /// Nodes that rejected this message or had no share group member for it.
    pub tried: Vec<NodeId>,
    /// The last rejection from one of those nodes. It is reported to the publisher if no other node accepts the
    /// message.
    pub refusal: Option<u8>,
    /// If true, the message is accepted until twice [`OUTGOING_BYTES_MAX`] is queued, so that publishers cannot crowd
    /// it out.
    pub may_use_reserve: bool,
    /// The user whose share of [`OUTGOING_BYTES_MAX`] the message counts against.
    pub tenant: TenantId,
}

impl<C> ForwardParcel<C> {
    /// Creates a message that has not been sent to any node yet.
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

/// Unanswered messages for another node.
#[derive(Debug)]
pub struct OutgoingForwards<C> {
    last: u64,
    /// Messages and their numbers, in ascending order.
    waiting: VecDeque<(u64, ForwardParcel<C>)>,
    bytes: usize,
    shares: Shares,
}

impl<C> Default for OutgoingForwards<C> {
    fn default() -> Self {
        Self { last: 0, waiting: VecDeque::new(), bytes: 0, shares: Shares::new() }
    }
}

impl<C: Clone> OutgoingForwards<C> {
    /// Creates an empty list whose numbers start after `last`, since a receiver ignores numbers that it has already
    /// seen.
    #[must_use]
    pub fn after(last: u64) -> Self {
        Self { last, ..Self::default() }
    }

    /// Returns the most recently assigned number.
    #[must_use]
    pub const fn last(&self) -> u64 {
        self.last
    }

    /// Returns false if [`OUTGOING_BYTES_MAX`] bytes are queued, or the tenant has used up its share of them.
    #[must_use]
    pub fn has_capacity_for(&self, tenant: TenantId) -> bool {
        let free = OUTGOING_BYTES_MAX.saturating_sub(self.bytes);
        free > 0 && !self.shares.is_exceeded(tenant, free)
    }

    /// Adds a message. Returns `None` unless the list [has capacity](Self::has_capacity_for).
    pub fn push(&mut self, parcel: ForwardParcel<C>) -> Option<Forward<C>> {
        let fits_in_reserve = parcel.may_use_reserve && self.bytes < 2 * OUTGOING_BYTES_MAX;
        if !self.has_capacity_for(parcel.tenant) && !fits_in_reserve {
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

    /// Returns true if any message up to this number is unanswered.
    #[must_use]
    pub fn awaits_up_to(&self, last: u64) -> bool {
        self.waiting.front().is_some_and(|(number, _)| *number <= last)
    }

    /// Returns the total size of the unanswered messages in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Removes and returns a message that has been answered, or `None` if it was already answered.
    pub fn answered(&mut self, number: u64) -> Option<ForwardParcel<C>> {
        let (_, parcel) = self.waiting.remove(self.place(number)?)?;
        self.bytes -= parcel.charge();
        self.shares.remove(parcel.tenant, parcel.charge());
        Some(parcel)
    }

    /// Restricts an unanswered message's share groups to `groups`, and removes it if its audience is then empty.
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
    pub fn get(&self, number: u64) -> Option<&ForwardParcel<C>> {
        self.waiting.get(self.place(number)?).map(|(_, parcel)| parcel)
    }

    fn place(&self, number: u64) -> Option<usize> {
        self.waiting.binary_search_by_key(&number, |(number, _)| *number).ok()
    }

    /// Returns all unanswered messages, for resending on a new connection.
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
    pub fn unanswered_for_groups(&self) -> Vec<u64> {
        let is_for_group = |(_, parcel): &&(u64, ForwardParcel<C>)| !parcel.audience.groups.is_empty();
        self.waiting.iter().filter(is_for_group).map(|(number, _)| *number).collect()
    }

    fn oldest(&self) -> u64 {
        self.waiting.front().map_or(self.last, |(number, _)| *number)
    }
}

/// What the receiver should do with a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ForwardAction {
    /// Process the message and respond.
    New,
    /// Resend this response.
    Answered(Reply),
    /// Do nothing. The message is already being processed, or an earlier one is missing.
    Ignored,
}

/// Messages received from another node.
#[derive(Debug, Default)]
pub struct IncomingForwards {
    last: u64,
    processing: BTreeSet<u64>,
    /// Full or partial rejections that the sender may not have received yet.
    refused: BTreeMap<u64, Reply>,
}

impl IncomingForwards {
    /// Records an incoming message and returns what to do with it.
    pub fn receive<C>(&mut self, forward: &Forward<C>) -> ForwardAction {
        let Forward { number, after, oldest, .. } = *forward;
        self.refused = self.refused.split_off(&oldest);
        if number <= self.last {
            return match self.refused.get(&number) {
                _ if self.processing.contains(&number) => ForwardAction::Ignored,
                Some(reply) => ForwardAction::Answered(reply.clone()),
                None => ForwardAction::Answered(Ok(()).into()),
            };
        }
        if after > self.last {
            return ForwardAction::Ignored;
        }
        self.last = number;
        self.processing.insert(number);
        ForwardAction::New
    }

    /// Records the response to a message. Returns false if the message is not being processed.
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

    fn push(outgoing: &mut OutgoingForwards<char>, content: char) -> Forward<char> {
        outgoing.push(ForwardParcel::new(1, Audience::subscribers(), content)).unwrap()
    }

    #[test]
    fn messages_arrive_once_and_in_order_across_connections() {
        let mut outgoing = OutgoingForwards::default();
        let mut incoming = IncomingForwards::default();
        let [a, b, c] = ['a', 'b', 'c'].map(|content| push(&mut outgoing, content));
        assert_eq!(incoming.receive(&a), ForwardAction::New);
        assert_eq!(incoming.receive(&c), ForwardAction::Ignored, "must be ignored while the second message is missing");
        // The connection is lost before any response arrives, so everything is resent.
        let again: Vec<_> = outgoing.unanswered().collect();
        assert_eq!(again, [a.clone(), b.clone(), c.clone()]);
        let arrivals: Vec<ForwardAction> = again.iter().map(|forward| incoming.receive(forward)).collect();
        assert_eq!(
            arrivals,
            [ForwardAction::Ignored, ForwardAction::New, ForwardAction::New],
            "the first message is still being processed"
        );
        let [accepted, refused] = [Ok(()), Err(0x97)].map(Reply::from);
        let in_part = Reply { answer: Ok(()), returned: vec![("$share/g/#".into(), NO_MEMBERS)] };
        assert!(incoming.answer(b.number, &refused) && incoming.answer(a.number, &accepted));
        assert!(!incoming.answer(a.number, &accepted), "a second answer must be ignored");
        assert!(incoming.answer(c.number, &in_part));
        assert_eq!(
            [a, b, c].map(|forward| incoming.receive(&forward)),
            [accepted, refused, in_part].map(ForwardAction::Answered)
        );
    }

    #[test]
    fn rejections_are_kept_until_sender_has_seen_them() {
        let mut outgoing = OutgoingForwards::default();
        let mut incoming = IncomingForwards::default();
        let first = push(&mut outgoing, 'a');
        incoming.receive(&first);
        incoming.answer(first.number, &Err(0x97).into());
        assert!(outgoing.answered(first.number).is_some() && outgoing.answered(first.number).is_none());
        let second = push(&mut outgoing, 'b');
        assert_eq!((second.after, second.oldest), (0, 2));
        assert_eq!(incoming.receive(&second), ForwardAction::New);
        assert!(incoming.refused.is_empty());
    }

    #[test]
    fn unanswered_bytes_are_bounded() {
        let mut outgoing = OutgoingForwards::default();
        let parcel = |bytes| ForwardParcel::new(bytes, Audience::subscribers(), 'a');
        let large = outgoing.push(parcel(OUTGOING_BYTES_MAX)).unwrap();
        assert_eq!(outgoing.push(parcel(1)), None);
        outgoing.answered(large.number);
        assert!(outgoing.push(parcel(1)).is_some());
    }
}
