//! Sessions at a node that holds no copy of them (docs/decisions/0073).
//!
//! Such a node only numbers the messages of its publishers, and sends them to the holders. While the session is not
//! locked, it takes the smallest [form](super::form).
//!
//! The node stores the session only once it has something to store. A former holder [retires](SessionState::retire),
//! and is then like a node that has never held the session.

use primer::{cluster::replica::exchanges::ExchangeReplica, journal::Change};
use primer_mqtt::session::Session;

use super::{SessionState, durable::Durable};
use crate::{hub::Hub, schema};

impl SessionState {
    /// Returns true if the local node knows no more about the session than its rows say.
    pub(crate) fn is_stub(&self) -> bool {
        self.durable.is_none()
            && self.is_unused()
            && self.replica.as_ref().is_some_and(|one| one.messages.is_blank() && one.exchanges.is_blank())
    }

    /// Returns true for a replica that is neither the leader nor a holder, and has no message, connection or work.
    fn is_unused(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.is_unused())
            && self.is_established()
            && self.is_free()
            && self.contenders.waiting.is_empty()
            && self.queue.is_empty()
            && self.will.is_none()
            && self.ends_at_ms == u64::MAX
            && self.machine.in_flight() == 0
            && self.machine.received().next().is_none()
    }

    /// Returns false for the copy or the stub of a session that another node serves.
    pub(crate) fn is_served_here(&self) -> bool {
        self.is_connected() || self.replica.as_ref().is_none_or(|replica| replica.ownership.is_leader())
    }

    /// Returns true if the session outlives the process, in the store or in its rows.
    pub(crate) fn is_durable(&self, hub: &Hub) -> bool {
        self.durable.is_some() || self.replica.is_some() && hub.plane.journal().is_some()
    }

    /// Gives a replica its place in the store, unless it has one. Until then, a start finds the session in its rows.
    pub(crate) fn ensure_stored(&mut self, hub: &Hub) {
        let Some(replica) = self.replica.as_ref().filter(|_| self.durable.is_none()) else { return };
        let (Some(journal), Some(cluster)) = (hub.plane.journal(), hub.plane.node.cluster()) else { return };
        let Some(session) = hub.registry.get(&self.client_id) else { return };
        let absent_ms = replica.ownership.absent_ms(hub.plane.clock.now_ms());
        let mut durable = Durable::define(journal, &session);
        for whole in self.subscriptions.all() {
            let row = cluster.session_row(&schema::subscription_key(&self.client_id, &whole)).and_then(|(row, _)| row);
            if let Some(subscription) = row.as_ref().and_then(|row| row.get(size_of::<u64>()..)) {
                durable.put(schema::filter_key(&whole), subscription.into());
            }
        }
        self.durable = Some(Box::new(durable));
        self.store_note();
        self.store_terms(hub, absent_ms);
    }

    /// Makes a former holder a stub, in two calls. The first call offers the done messages and the exchanges to the
    /// holders, and a call after their receipts forgets them.
    ///
    /// While a member is away, the node keeps everything: that member may hold messages that only this node knows to be
    /// done, and the node may have to stand in again.
    pub(crate) fn retire(&mut self, hub: &Hub) {
        let is_whole = || hub.plane.node.cluster().is_some_and(primer::cluster::Cluster::is_whole);
        if !self.is_unused() || self.is_stub() || !is_whole() || !self.orphans().is_empty() {
            return;
        }
        let Some(replica) = &mut self.replica else { return };
        if !std::mem::replace(&mut replica.is_retiring, true) {
            replica.messages.offer(0);
            return self.schedule(hub);
        }
        replica.is_retiring = false;
        replica.messages = replica.messages.take_stub().into();
        replica.exchanges = ExchangeReplica::default();
        replica.note.served_ms = 0;
        self.machine = Session::default();
        if let Some((mut durable, journal)) = self.durable.take().zip(hub.plane.journal()) {
            durable.change(Change::Drop(durable.queue));
            durable.note(journal);
        }
        self.account(hub);
    }
}
