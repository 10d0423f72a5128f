//! Messages and rows of the local node, and the waits for their answers.

use primer_core::{commit::Refused, shares::PartyId};

use super::{
    Endpoint, ReplyTo, Signal,
    content::{Common, Forwarded, retained_key},
};
use crate::{
    forwards::{Parcel, QUOTA_EXCEEDED, Reply},
    id::{NodeId, Stamp},
    link_shares::{Load, Usage},
    mesh::{Sent, Weight},
    routes::Reach,
};

/// Nodes that get a message.
#[derive(Debug)]
pub enum Receivers<W> {
    /// No other node has subscribers.
    None,
    /// Another node gets the message, and the publisher does not wait: the node does not answer at the moment, or the
    /// message was sent with QoS 0.
    Some,
    /// The acknowledgement of the publisher has to wait for this waiter.
    Awaited(W),
}

impl<W: Clone> Endpoint<W> {
    /// Sends a message to the nodes with subscribers.
    pub fn publish(&mut self, forwarded: &Forwarded, reach: &Reach, party: PartyId) -> Receivers<W> {
        let message = &forwarded.message;
        let needs_answer = forwarded.qos > 0;
        let weight = Weight { bytes: message.len(), party };
        match self.mesh.publish(message.topic(), reach, needs_answer, weight, forwarded) {
            sent if sent.is_empty() => Receivers::None,
            sent if needs_answer => self.await_answers(sent),
            _ => Receivers::Some,
        }
    }

    /// Sends a message to one node.
    ///
    /// After a silence, the peer may count this node as steady first, and ask questions. Messages for a peer that was
    /// heard recently are therefore kept and sent. Their wait is given up at once.
    pub fn send_to(&mut self, now_ms: u64, node: NodeId, parcel: Parcel<Forwarded>) -> W {
        if self.mesh.is_wavering(now_ms, node) {
            self.mesh.send_or_keep(node, parcel);
        } else if let Some(waiter) = self.try_send_to(node, parcel) {
            return waiter;
        }
        let waiter = self.waits.waiter_for(1);
        self.waits.signal(Signal::GiveUp(waiter.clone()));
        waiter
    }

    /// Sends a message to one node. Returns `None` if the message was not sent, and never arrives.
    pub fn try_send_to(&mut self, node: NodeId, parcel: Parcel<Forwarded>) -> Option<W> {
        let is_publish = parcel.audience.addressees.is_some();
        let number = self.mesh.send_to(node, parcel)?;
        let waiter = self.waits.waiter_for(1);
        let is_impatient = is_publish && self.is_impatient(node, number);
        self.waits.await_message(node, number, waiter.clone(), is_impatient);
        Some(waiter)
    }

    /// Answers messages of other nodes.
    pub fn answer(&mut self, answers: &[(ReplyTo, impl Clone + Into<Reply>)]) {
        for same in answers.chunk_by(|(a, _), (b, _)| a.from == b.from) {
            let Some((first, _)) = same.first() else { continue };
            self.mesh.answer(first.from, same.iter().map(|(to, answer)| (to.number, answer.clone().into())));
        }
    }

    /// Writes the retained message of a topic; an empty payload deletes it. Returns what the publisher has to wait for.
    pub fn retain(&mut self, now_ms: u64, forwarded: &Forwarded, stamp: Stamp) -> Option<W> {
        let message = &forwarded.message;
        let value = (!message.payload().is_empty()).then(|| Common::Retained(forwarded.clone()));
        let number = self.mesh.write_at(now_ms, &retained_key(message.topic()), value, stamp)?;
        self.await_row(number)
    }

    /// Adds a subscriber for each of the filters. Returns what the SUBACK has to wait for.
    pub fn subscribe<'f>(&mut self, now_ms: u64, filters: impl Iterator<Item = &'f str>) -> Option<W> {
        for filter in filters {
            self.mesh.subscribe(now_ms, filter);
        }
        // A client that subscribes again may do so before all nodes know its first subscription.
        self.await_row(self.mesh.written())
    }

    /// Ends the waits for unsteady nodes that began before the last call.
    pub fn end_long_waits(&mut self) {
        self.waits.tick();
    }

    /// Returns what a user has to wait for who has spent its share of the links; `None` if the user has a share.
    pub fn await_share(&mut self, usage: &mut Usage) -> Option<W> {
        self.load().is_spent(usage).then(|| self.waits.await_share())
    }

    /// Lets all users go on that wait for a share, because the node stops.
    pub fn release_users(&mut self) {
        self.waits.release_users();
    }

    /// Returns the load of the links.
    #[must_use]
    pub const fn load(&self) -> &Load {
        &self.outflow.load
    }

    /// Returns the bytes that were ever added to busy links, messages at QoS 0 apart.
    #[must_use]
    pub const fn busy_bytes(&self) -> u64 {
        self.outflow.busy_bytes
    }

    /// Passes the answer to a message on to a waiter that expects it.
    pub(super) fn await_answer(&mut self, Sent { to, number, .. }: Sent, waiter: W) {
        match number {
            Some(number) => self.waits.await_message(to, number, waiter, self.is_impatient(to, number)),
            None => self.waits.signal(Signal::Answer(waiter, Err(Refused::ByNode(QUOTA_EXCEEDED)))),
        }
    }

    fn await_answers(&mut self, mut sent: Vec<Sent>) -> Receivers<W> {
        // Nobody waits for a node that is away. What does not fit into its messages is dropped.
        self.dropped += sent.iter().filter(|sent| !sent.is_awaited && sent.number.is_none()).count() as u64;
        sent.retain(|sent| sent.is_awaited);
        if sent.is_empty() {
            return Receivers::Some;
        }
        let waiter = self.waits.waiter_for(sent.len());
        for one in sent {
            self.await_answer(one, waiter.clone());
        }
        Receivers::Awaited(waiter)
    }

    fn await_row(&mut self, number: u64) -> Option<W> {
        (!self.mesh.is_known(number)).then(|| self.waits.await_row(number))
    }

    /// Returns true if a publisher waits only briefly for an answer. A message for a share group has no other receiver.
    fn is_impatient(&self, to: NodeId, number: u64) -> bool {
        self.mesh.unsteady().any(|node| node == to) && !self.mesh.is_for_group(to, number)
    }
}
