//! Data of a persistent session in a cluster. Every node has a replica of each such session.

use std::mem::take;

use primer::cluster::{
    NodeId,
    replica::{Replica, ReplicaStub, exchanges::ExchangeReplica, ownership::Ownership},
};

use crate::{
    limits::{MESSAGE_ID_BYTES, REPLICA_BYTES},
    schema::ReplicaNote,
};

/// Part of a session that exists only in a cluster.
#[derive(Debug)]
pub(crate) struct SessionReplica {
    pub(crate) messages: Replica,
    pub(crate) note: ReplicaNote,
    pub(crate) ownership: Ownership,
    /// Number of the view and leader for which the holders were chosen.
    pub(crate) placed: Option<(u64, NodeId)>,
    /// True from a change of the view to the next message, which must not overtake messages that are not offered yet.
    pub(crate) may_lack: bool,
    /// True while the session is in the list for the next turn.
    pub(crate) is_scheduled: bool,
    /// True once a former holder has offered its knowledge to the present holders, in order to forget it.
    pub(crate) is_retiring: bool,
    pub(crate) exchanges: ExchangeReplica,
}

/// Form of a [`SessionReplica`] in a stub or a hibernated session.
#[derive(Debug)]
pub(crate) struct SmallReplica {
    messages: ReplicaStub,
    note: ReplicaNote,
    ownership: Ownership,
    placed: Option<(u64, NodeId)>,
    may_lack: bool,
    exchanges: Option<Box<ExchangeReplica>>,
}

impl SmallReplica {
    pub(crate) fn expand(&mut self) -> Box<SessionReplica> {
        Box::new(SessionReplica {
            placed: self.placed,
            may_lack: self.may_lack,
            exchanges: self.exchanges.take().map(|exchanges| *exchanges).unwrap_or_default(),
            ..SessionReplica::new(take(&mut self.messages).into(), self.note, self.ownership.clone())
        })
    }
}

impl SessionReplica {
    pub(crate) fn new(messages: Replica, note: ReplicaNote, ownership: Ownership) -> Self {
        Self {
            messages,
            note,
            ownership,
            placed: None,
            is_scheduled: false,
            is_retiring: false,
            may_lack: false,
            exchanges: ExchangeReplica::default(),
        }
    }

    /// Takes the fields of a replica that knows no message.
    pub(crate) fn take_stub(&mut self) -> SmallReplica {
        let messages = self.messages.take_stub();
        self.shrink(messages)
    }

    /// Takes the fields of a replica whose messages are all done. Returns `None`, and changes nothing, for any other.
    pub(crate) fn hibernate(&mut self) -> Option<SmallReplica> {
        if self.is_scheduled || self.is_retiring {
            return None;
        }
        let messages = self.messages.hibernate()?;
        Some(self.shrink(messages))
    }

    fn shrink(&mut self, messages: ReplicaStub) -> SmallReplica {
        // All fields are named, so that a new one cannot be forgotten.
        let Self { note, ownership, placed, may_lack, exchanges, messages: _, is_scheduled: _, is_retiring: _ } = self;
        SmallReplica {
            messages,
            note: *note,
            ownership: ownership.clone(),
            placed: *placed,
            may_lack: *may_lack,
            exchanges: (!exchanges.is_blank()).then(|| Box::new(take(exchanges))),
        }
    }

    /// Returns true if the local node gets the new messages of the session.
    pub(crate) fn is_holder(&self) -> bool {
        self.messages.holders().contains(&self.ownership.own())
    }

    /// Returns true if other nodes are the leader and the holders, and the replica has nothing to do.
    pub(crate) fn is_unused(&self) -> bool {
        let is_elsewhere = !self.ownership.is_leader() && self.placed.is_some() && !self.is_holder();
        let is_at_rest = self.ownership.moving().is_none() && !self.is_scheduled && self.messages.is_idle();
        is_elsewhere && is_at_rest && self.messages.held_count() == 0
    }

    /// Returns true if the holders are those of the present view and leader.
    pub(crate) fn is_placed(&self, view_number: u64) -> bool {
        self.placed == Some((view_number, self.ownership.leader()))
    }

    /// Returns the bytes charged to the session.
    pub(crate) fn memory(&self) -> usize {
        REPLICA_BYTES + self.messages.entry_count() * MESSAGE_ID_BYTES
    }
}
