//! Sends the SUBSCRIBE and UNSUBSCRIBE packets that keep the remote's subscriptions up to date.

use primer_mqtt::codec::packet::{QoS, SubAck};
use tokio::time::Instant;

use super::{
    BridgeLink,
    subscriptions::{RemoteSubscriptions, SubscriptionChanges},
    window::ExpectedAck,
};
use crate::limits::PRECEDENCE;

impl BridgeLink<'_> {
    /// Subscribes to filters that are missing on the remote, then unsubscribes from those no longer in the plan.
    pub(crate) fn subscribe(&mut self, now: Instant) {
        self.poll_replay(now);
        if self.subscriptions.has_pending_requests() || self.closing.is_some() {
            return;
        }
        self.reconcile(now);
        if !self.subscriptions.is_due {
            return;
        }
        if self.subscriptions.is_held
            && self.is_sending_backlog()
            && !self.is_due_or_schedule(now, self.times.opened + PRECEDENCE)
        {
            return;
        }
        let wanted = self.subscriptions.wanted_filters(&self.context, &self.memory.suspects, now);
        if !wanted.is_empty() {
            self.receiver.enable_echo_detection();
        }
        let SubscriptionChanges { missing, unwanted } = self.subscriptions.changes(&self.context, wanted);
        let suspect = missing.iter().find(|(filter, _)| self.memory.suspects.is_suspect(filter));
        self.subscriptions.is_probing = suspect.is_some();
        if let Some(suspect) = suspect {
            return self.probe(now, suspect);
        }
        self.subscriptions.is_due = false;
        self.subscriptions.is_checking = false;
        let per_packet = self.context.terms.cloud.filters_max.0;
        missing.chunks(per_packet).chain(unwanted.chunks(per_packet)).for_each(|filters| self.ask(now, filters));
        self.subscriptions.store(&self.context, self.has_sent_disconnect);
    }

    /// Subscribes to a suspect filter on its own, once the remote has shown that it doesn't disconnect regardless.
    fn probe(&mut self, now: Instant, suspect: &(String, Option<QoS>)) {
        if !self.is_proven {
            self.send_ping(now);
        } else if self.memory.window.flights().is_empty() {
            self.ask(now, std::slice::from_ref(suspect));
        }
    }

    fn is_sending_backlog(&self) -> bool {
        self.finished < self.subscriptions.backlog && self.lanes.backlog() > 0
    }

    /// Reconciles the retained messages of both sides, once per connection. Changes queued on either side go first,
    /// then the remote's retained messages, and finally this broker's if the remote is missing them. In any other
    /// order, an old value could overwrite a newer one.
    fn reconcile(&mut self, now: Instant) {
        let RemoteSubscriptions { is_reconciled, is_due, replay, stale, refreshing, .. } = &self.subscriptions;
        if *is_reconciled || *is_due {
            return;
        }
        if stale.is_empty() || refreshing.is_some() {
            if replay.is_none() {
                self.subscriptions.is_reconciled = true;
                self.context.bridge.schedule_retained_resend();
            }
            return;
        }
        let is_refresh_due = self.memory.refresh_at.is_none_or(|at| self.is_due_or_schedule(now, at));
        if is_refresh_due && !self.is_receiving_backlog(now) && !self.is_sending_backlog() {
            self.subscriptions.refreshing = Some(self.subscriptions.stale.clone());
            self.subscriptions.is_due = true;
        }
    }

    /// Removes all subscriptions of a deleted bridge. Before MQTT 5.0, DISCONNECT cannot end a session.
    pub(super) fn unsubscribe_all(&mut self, now: Instant) {
        let all: Vec<_> = self.subscriptions.known.keys().map(|filter| (filter.clone(), None)).collect();
        all.chunks(self.context.terms.cloud.filters_max.0).for_each(|filters| self.ask(now, filters));
    }

    /// Sends SUBSCRIBE for filters with a QoS, or UNSUBSCRIBE for filters without.
    fn ask(&mut self, now: Instant, filters: &[(String, Option<QoS>)]) {
        let Some((packet_id, _)) = self.memory.window.identify(None, QoS::AtLeastOnce) else { return };
        self.subscriptions.request(&self.context, now, packet_id, filters, &mut self.socket.output);
        self.await_answer(now, packet_id, ExpectedAck::Request, None);
    }

    /// Handles SUBACK or UNSUBACK.
    pub(super) fn handle_suback(&mut self, now: Instant, ack: &SubAck<'_>) {
        let Some(filters) = self.subscriptions.asked.remove(&ack.packet_id) else { return };
        self.take_answered(now, ack.packet_id, ExpectedAck::Request);
        self.subscriptions.handle_answer(&self.context, &mut self.memory.suspects, now, filters, ack.codes);
        self.subscriptions.store(&self.context, self.has_sent_disconnect);
    }
}
