//! Handles messages from a bridge's remote. They follow the same path as a client publish: permissions, rules, routing,
//! commit, replication and acknowledgement.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
};

use primer::frontend::{
    cluster::Confirmation,
    storage::{CommitId, Move},
};
use primer_core::{
    address::Address,
    backlog::Backlog,
    commit::{Accepted, CommitOutcome, PendingAck, Refused},
    pending::{CommitQueue, ResolvedCommit},
};
use primer_mqtt::{
    ReasonCode,
    codec::properties::Properties,
    session::{InboundPublish, PublishToken},
};

use super::{BridgeHandle, BrokerName};
use crate::{
    access::{BRIDGE_PREFIX, Identity},
    inbound_order::{INLET, Stamper},
    listener::readiness,
    loops::MarkTrust,
    publish::{
        ack_collector::Acks,
        arrival::{ClientPublish, PublishingClient, forwarded},
        batch::PublishBatch,
        from_bridge, refusal,
    },
    session::{SharedSession, hub::Hub},
};

/// A publish received from the remote.
#[derive(Debug)]
pub struct IncomingPublish<'a> {
    /// The message with its topic mapped to the local one, or `None` to only acknowledge it.
    pub incoming: Option<InboundPublish<'a>>,
    /// True if the message was dispatched by a queue or log on the remote. It is then accepted even if it originated
    /// here.
    pub is_dispatched: bool,
    /// Identifies a QoS 1 or 2 publish.
    pub token: Option<PublishToken>,
    /// A store change that is committed atomically with the message.
    pub note: Option<Move>,
}

/// Receives the messages from one connection to a remote.
#[derive(Debug)]
pub struct Inlet {
    hub: Arc<Hub>,
    identity: Arc<Identity>,
    session: Arc<SharedSession>,
    remote: BrokerName,
    stamper: Stamper,
    acks: Acks,
    stored: CommitQueue<CommitId, Vec<PendingAck>>,
    copied: VecDeque<(Arc<Confirmation>, PendingAck)>,
}

impl Inlet {
    /// Creates the inlet for a connection.
    #[must_use]
    pub fn new(bridging: &BridgeHandle, identity: Arc<Identity>, remote: BrokerName) -> Self {
        let hub = Arc::clone(&bridging.0);
        let queue = Backlog::new(Arc::clone(&hub.settings.queue_bounds()));
        let session = Arc::new(SharedSession::new(INLET, Arc::clone(&identity.client_id), queue));
        let (acks, stored, copied) = Default::default();
        let bridge = identity.client_id.strip_prefix(BRIDGE_PREFIX).unwrap_or(&identity.client_id);
        let stamper = Stamper::new(&hub.plane.node, bridge);
        Self { hub, identity, session, remote, stamper, acks, stored, copied }
    }

    /// Makes the broker start tracking outgoing messages if the remote may send them back without loop marks.
    pub fn enable_echo_detection(&self) {
        self.hub.loops.watches_rings.fetch_or(self.remote.is_foreign(), Ordering::Relaxed);
    }

    /// Publishes messages in order. Returns the number dropped, indexed by [`DuplicateReason`](super::DuplicateReason).
    pub fn publish<'a>(&mut self, messages: impl IntoIterator<Item = IncomingPublish<'a>>) -> [u64; 3] {
        let hub = &*self.hub;
        let mut repeats = [0; 3];
        let mut batch = PublishBatch::for_read(hub, Arc::clone(&self.identity), &[]);
        let session = &self.session;
        let identity = &self.identity;
        let bridge = Some(self.remote);
        let from = PublishingClient {
            session,
            identity,
            queue: None,
            is_late: readiness::rejects_publishes(&hub.plane, &hub.shutdown),
            bridge,
        };
        for IncomingPublish { incoming, is_dispatched, token, note } in messages {
            let Some(incoming) = incoming.as_ref().filter(|message| !Address::of(&message.topic).needs_connection())
            else {
                token.into_iter().for_each(|token| from_bridge::acknowledge(&mut self.acks, token));
                continue;
            };
            let stamped = hub.replication.is_on().then(|| {
                let mut properties = forwarded(incoming).into_owned();
                let is_stale = self.stamper.stamp(&hub.plane.node, &incoming.topic, &mut properties);
                hub.stats.counters.totals.inbound_stale.add(is_stale.into());
                properties
            });
            let properties = stamped.as_deref().and_then(|bytes| Properties::from_stored(bytes).ok());
            let properties = properties.unwrap_or(incoming.properties);
            let incoming = &InboundPublish { properties, ..incoming.clone() };
            let trust = if is_dispatched { MarkTrust::None } else { MarkTrust::Number };
            let screened = from_bridge::publish(
                hub,
                &mut batch,
                &mut self.acks,
                &from,
                trust,
                &[ClientPublish { incoming, token }],
            );
            repeats.iter_mut().zip(screened.repeats).for_each(|(sum, count)| *sum += count);
            note.filter(|_| !screened.has_refusal).into_iter().for_each(|note| batch.draft.when_durable(note));
        }
        if let Some((commit, acks)) = batch.submit(hub).filter(|(_, acks)| !acks.is_empty()) {
            self.stored.add(commit, acks);
        }
        self.copied.extend(batch.take_unconfirmed().into_iter().flat_map(|(acks, _)| acks));
        batch.finish(hub);
        repeats
    }

    /// Polls for the outcome of the oldest publish with a token.
    pub fn poll_outcome(&mut self, cx: &Context<'_>) -> Poll<CommitOutcome<PublishToken>> {
        loop {
            if let Some(outcome) = self.acks.release() {
                self.session.lock().active.settle_mark(&outcome);
                return Poll::Ready(outcome);
            }
            if !self.apply_commit_results(cx) {
                return Poll::Pending;
            }
        }
    }

    /// Returns the number of publishes still awaiting an outcome.
    #[must_use]
    pub fn open(&self) -> usize {
        self.acks.len()
    }

    /// Returns true if reading from the remote should pause until the next outcome.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        !self.stored.is_empty() && self.hub.plane.storage().is_some_and(|storage| storage.store().is_congested())
    }

    /// Returns the reason code for a rejected publish.
    #[must_use]
    pub fn code_of(&self, why: Refused) -> ReasonCode {
        refusal::code_of(&self.hub.settings, why)
    }

    /// Applies results from the store and from other nodes. Returns false if none are ready yet.
    fn apply_commit_results(&mut self, cx: &Context<'_>) -> bool {
        let mut has_some = false;
        if let Some(storage) = self.hub.plane.storage() {
            while let Some(ResolvedCommit { commit, value, result }) = self.stored.take_resolved(storage) {
                if result.is_err() {
                    self.hub.uncommitted.roll_back_rule_state(storage);
                }
                let answer = || Accepted::by(storage, commit).unwrap_or(Err(Refused::DiskFailed));
                value.into_iter().for_each(|ack| self.acks.answer(ack, answer()));
                has_some = true;
            }
            has_some |= self.stored.first().is_some_and(|commit| !storage.store().wake_when(commit, cx.waker()));
        }
        while let Some((confirmation, ack)) =
            self.copied.pop_front_if(|(pending, _)| !pending.wake_when_complete(cx.waker()))
        {
            self.acks.answer(ack, Accepted::by(&*confirmation, ()).unwrap_or(Err(Refused::TooFewCopies)));
            has_some = true;
        }
        has_some
    }
}
