//! Updates a session's state and routes when a connection starts or ends, and when the session itself ends.

use std::sync::Arc;

use primer::frontend::storage::{self, Location};
use primer_core::{
    backlog::{BacklogItem, DrainedBacklog},
    message::Message,
};
use primer_mqtt::session::ConnectionTerms;

use super::{
    delivery::SessionItem,
    feed::lease::DisconnectCause,
    hub::Hub,
    replication_state::NodeReplication,
    state::{
        SessionState, StoredRemnant,
        attachment::{Attachment, ConnectedState},
        subscriptions::SubscriberStatus,
    },
    will::SessionWill,
};
use crate::{access::Identity, schema, timers::keep_alive};

impl SessionState {
    /// Starts a connection.
    pub(crate) fn attach(&mut self, identity: Arc<Identity>, terms: &ConnectionTerms, will: Option<Box<SessionWill>>) {
        if let Some(durable) = &mut self.durable {
            durable.attach();
        }
        let connected = ConnectedState::new(identity, keep_alive::silence_ms_max(terms.keep_alive_s));
        self.attachment = Attachment::Connected(Box::new(connected));
        self.claim = None;
        self.will.set(will);
        self.lifetime.set_expiry_s(terms.session_expiry_s);
        self.lifetime.establish();
        self.active.outbox.clear();
    }

    /// Ends a connection. In-flight messages stay in the session, either in the store or in their own allocations.
    pub(crate) fn detach(&mut self, hub: &Hub, now_ms: u64, leaving: DisconnectCause) {
        self.active.machine.detach();
        self.active.apply_queue_limits(&hub.settings); // the client may have taken enough by now
        self.active.forget_marks();
        self.visit.iter_mut().for_each(|visit| visit.left_unix_ms = hub.plane.clock.unix_ms());
        self.forget_retained_will(&hub.replication);
        self.leave_queues(&hub.plane, &hub.timers, leaving);
        self.attachment = Attachment::Releasing { close: self.attachment.close_reason() };
        if let Some(replica) = &mut self.replica {
            replica.ownership.handle_disconnect(now_ms, 0);
            replica.messages.sending().handle_disconnect();
        }
        self.announce_all(hub);
        self.active.outbox = Vec::new();
        self.lifetime.start_expiry_interval(now_ms);
        self.active.queue.for_each_leased(|item| match item.stub().filter(|_| item.is_durable()) {
            Some((sequence, len)) => {
                item.message = None;
                item.at = Location::At { sequence, len };
            }
            None => item.message = item.message.as_ref().map(Message::compact),
        });
        if let (Some(durable), Some(storage)) = (&mut self.durable, hub.plane.storage()) {
            self.active.queue.memory_mut().page_out();
            durable.detach();
            let gone_at = storage.to_steady(now_ms).unwrap_or(schema::ENDED);
            durable.put(schema::GONE_AT.into(), gone_at.to_le_bytes().into());
            durable.put(schema::EXPIRY.into(), self.lifetime.expiry_s().to_le_bytes().into());
            durable.note(storage);
            durable.give_back();
        }
        self.account(&hub.plane);
    }

    /// Ends the session. Returns the queued messages that were in memory, and the stored part, which
    /// [`share_handover::end`](crate::publish::share_handover::end) removes from the store.
    pub(crate) fn end(&mut self, hub: &Hub) -> (Vec<SessionItem>, Option<StoredRemnant>) {
        let mut rest = None;
        self.lifetime.end();
        self.announce_all(hub);
        self.replica = None;
        self.active.queue.replication().report_all(false);
        self.active.machine.clear();
        self.active.replays.clear();
        self.consuming = None;
        let DrainedBacklog { head: mut left, stored: stubs, tail } = self.active.queue.drain();
        if let Some(durable) = self.durable.take() {
            left.extend(tail);
            left.iter().for_each(|item| storage::release(&item.at));
            let is_shared = self.subscriptions.filters().any(|filter| filter.starts_with("$share/"));
            rest = Some(StoredRemnant { durable, stubs, is_shared, has_will: self.will.is_some() });
        }
        self.active.outbox = Vec::new();
        self.memory.set(&hub.plane.budget, 0);
        (left, rest)
    }

    /// Drops a connected client's will.
    pub(crate) fn cancel_will(&mut self, replication: &NodeReplication) {
        self.forget_retained_will(replication);
        self.will.set(None);
    }

    fn forget_retained_will(&self, replication: &NodeReplication) {
        if let Some(will) = self.will.get().and_then(|will| will.retained()).filter(|_| self.claim.is_some()) {
            replication.forget_will(&self.client_id, will);
        }
    }

    /// Updates the routes for all filters after the connection or the client's permissions have changed.
    pub(crate) fn announce_all(&mut self, hub: &Hub) {
        if hub.plane.node.cluster().is_some() {
            self.subscriptions.filters().all().iter().for_each(|whole| self.announce(hub, whole));
        }
    }

    /// Updates the routes for one filter.
    pub(crate) fn announce(&mut self, hub: &Hub, whole: &str) {
        if hub.plane.node.cluster().is_some() {
            let subscriber = SubscriberStatus {
                has_ended: self.has_ended(),
                is_replicated: self.replica.is_some(),
                is_connected: self.is_connected(),
                restricted: self.permissions.restricted_reader(),
            };
            self.subscriptions.announce(&hub.plane.node, &hub.settings, &hub.access, whole, subscriber);
        }
    }
}
