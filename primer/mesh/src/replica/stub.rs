//! Small form of a replica that holds no message (docs/decisions/0073).

use std::mem::take;

use super::{MessageId, MessageIdSet, Replica, gaps::Gaps, send_order::SendOrder};
use crate::{id::NodeId, limits::OFFER_PAUSE_MS};

/// Replica without messages and work. It knows how to number and address the next message.
#[derive(Debug, Default)]
pub struct ReplicaStub {
    last: MessageId,
    holders: Box<[NodeId]>,
    placement: u32,
    is_new_holder: bool,
    defers_backlog: bool,
    rounds: u64,
    past: Option<Box<Past>>,
}

/// Knowledge that is left of the messages that are done.
#[derive(Debug, PartialEq)]
struct Past {
    /// Runs of the done messages. A [`MessageIdSet`] takes 280 bytes even for one run.
    done: Box<[(MessageId, u64)]>,
    arrived: Box<[MessageId]>,
    gaps: Option<Box<Gaps>>,
    cursor: u64,
    offer_pause_ms: u64,
}

impl Default for Past {
    fn default() -> Self {
        Self {
            done: Box::default(),
            arrived: Box::default(),
            gaps: None,
            cursor: 0,
            offer_pause_ms: OFFER_PAUSE_MS.first,
        }
    }
}

impl Replica {
    /// Returns true if the replica knows no message, and has nothing to do.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.seen.is_empty() && self.gaps.elsewhere().is_empty() && self.leftovers.is_empty() && self.is_idle()
    }

    /// Leaves the replica without its holders, and returns its stub. The stub lacks the done messages.
    ///
    /// # Panics
    /// Panics if the replica holds a message.
    pub fn take_stub(&mut self) -> ReplicaStub {
        assert!(self.held.message_ids().is_empty(), "a stub has no messages");
        let holders = take(&mut self.holders).into();
        let Self { last, placement, is_new_holder, defers_backlog, rounds, .. } = *self;
        ReplicaStub { last, holders, placement, is_new_holder, defers_backlog, rounds, past: None }
    }

    /// Like [`take_stub`](Self::take_stub), but the stub keeps the done messages. Returns `None`, and changes nothing,
    /// if the replica has messages or work.
    pub fn hibernate(&mut self) -> Option<ReplicaStub> {
        let has_work = !self.is_idle() || self.lost.is_some() || !self.leftovers.is_empty() || !self.owed.is_empty();
        if has_work || !self.held.message_ids().is_empty() || self.seen != self.done {
            return None;
        }
        let past = Past {
            cursor: self.order.cursor_if_empty()?,
            done: self.done.runs().collect(),
            arrived: take(&mut self.arrived).into(),
            gaps: (self.gaps != Gaps::default()).then(|| Box::new(take(&mut self.gaps))),
            offer_pause_ms: self.offer_pause_ms,
        };
        let past = (past != Past::default()).then(|| Box::new(past));
        Some(ReplicaStub { past, ..self.take_stub() })
    }
}

/// The replica goes on with the same writer, because only the numbers of one writer keep the order of a publisher.
impl From<ReplicaStub> for Replica {
    fn from(
        ReplicaStub { last, holders, placement, is_new_holder, defers_backlog, rounds, past }: ReplicaStub,
    ) -> Self {
        let past = past.map_or_else(Past::default, |past| *past);
        let mut done = MessageIdSet::default();
        for (first, last) in past.done {
            done.insert_run(first, last);
        }
        Self {
            last,
            holders: holders.into(),
            placement,
            is_new_holder,
            defers_backlog,
            rounds,
            arrived: past.arrived.into(),
            gaps: past.gaps.map(|gaps| *gaps).unwrap_or_default(),
            order: SendOrder::at(past.cursor),
            offer_pause_ms: past.offer_pause_ms,
            ..Self::new(last.writer, done)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE_ID: MessageId = MessageId { writer: 3, number: 9 };

    #[test]
    fn a_replica_whose_messages_are_done_wakes_up_as_it_was() {
        let mut replica = Replica::new(7, MESSAGE_ID.into());
        replica.holders = vec![NodeId(1), NodeId(2)];
        replica.order = SendOrder::at(5);
        replica.note_arrival(MESSAGE_ID);
        replica.gaps.give_up(MESSAGE_ID.with(1), 8);
        let before = format!("{replica:?}");
        assert_eq!(format!("{:?}", Replica::from(replica.hibernate().unwrap())), before);
    }

    #[test]
    fn a_replica_with_work_stays_awake() {
        let mut replica = Replica::new(7, MessageIdSet::default());
        replica.offer(0);
        assert!(replica.hibernate().is_none());
    }
}
