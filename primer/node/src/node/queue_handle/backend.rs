//! The queue interface that frontends use to offer messages.

use std::sync::{Arc, atomic::Ordering};

use primer_core::{commit::Refused, message::Message as Stored, queue::Mode, shares::TenantId};

use super::Queue;
use crate::{
    budget::{Budget, Charge},
    cluster::Confirmation,
    definition::Full,
    message::{Message, item::PushOptions},
    queue::{
        Group, QueueError,
        deferred::{Deferral, DeferredMessage},
        push::{OfferOptions, OfferOutcome},
        shared_queue::{AcceptedPush, Offer},
        state::QueueState,
    },
    store::Ticket,
    store::content::SoleDestination,
};

/// The queue interface used by frontends. Returned by [`Queue::backend`].
#[derive(Debug, Clone, Copy)]
pub struct QueueBackend<'q> {
    pub(crate) queue: &'q Queue,
}

impl QueueBackend<'_> {
    /// Like [`group`](Queue::group), but for a frontend user who may only create a limited share of the groups.
    ///
    /// # Errors
    /// Fails if the name is invalid, or if the queue or the tenant has too many groups.
    pub fn group_for(self, name: &str, tenant: TenantId) -> Result<Group, QueueError> {
        Group::open(&self.queue.node.parts.queues, &self.queue.shared_queue, name, None, false, tenant)
    }

    /// Returns a confirmation that completes once all reachable nodes know the queue's groups, pause state and settled
    /// messages, or `None` without a cluster. Messages whose results are still under-replicated are excluded.
    #[must_use]
    pub fn known_everywhere(self) -> Option<Arc<Confirmation>> {
        let queues = &self.queue.node.parts.queues;
        queues
            .replicator
            .is_on()
            .then(|| self.queue.shared_queue.with(queues, |state, _| state.await_summary(queues)))?
    }

    /// Returns true, on the first call only, if the queue was created implicitly by using its name.
    #[must_use]
    pub fn take_implicitly_created(self) -> bool {
        self.queue.shared_queue.is_begun.load(Ordering::Relaxed)
            && self.queue.shared_queue.is_begun.swap(false, Ordering::Relaxed)
    }

    /// Charges the queue to the tenant that created it, for as long as the queue exists. Each such queue holds a clone
    /// of `tenant`.
    pub fn begun_by(self, tenant: &Arc<Budget>) {
        self.queue.shared_queue.with(&self.queue.node.parts.queues, |state, _| {
            state.begun_by = Some((Arc::clone(tenant), Charge::default()));
        });
    }

    /// Returns the queue that now has this deleted queue's name, creating it if necessary.
    #[must_use]
    pub fn successor(self) -> Option<Queue> {
        self.queue.node.parts.queues.registry.await_changes();
        self.queue.node.queue(&self.queue.shared_queue.name).ok()
    }

    /// Accepts a message from a frontend, which writes it to the store together with its other destinations. The
    /// priority, key, ID and delay come from the message's user properties.
    ///
    /// # Errors
    /// Fails if the queue rejects the message, in which case nothing is added.
    pub fn offer(self, message: &Stored, how: OfferOptions<'_>) -> Result<OfferOutcome, Refused> {
        let queues = &self.queue.node.parts.queues;
        self.queue.shared_queue.with(queues, |state, now_ms| {
            self.offer_locked(state, now_ms, queues.services.clock.unix_ms(), message.compact(), how)
        })
    }

    /// Calls [`offer`](Self::offer) for each message, taking the lock only once.
    pub fn offer_all<'h>(
        self,
        messages: impl ExactSizeIterator<Item = (Stored, OfferOptions<'h>)>,
    ) -> Vec<Result<OfferOutcome, Refused>> {
        let mut results = Vec::with_capacity(messages.len());
        self.queue.shared_queue.with_each(
            &self.queue.node.parts.queues,
            messages,
            |state, (now_ms, unix_ms), (message, how)| {
                results.push(self.offer_locked(state, now_ms, unix_ms, message.compact(), how));
            },
        );
        results
    }

    fn offer_locked(
        self,
        state: &mut QueueState,
        now_ms: u64,
        unix_ms: u64,
        message: Stored,
        how: OfferOptions<'_>,
    ) -> Result<OfferOutcome, Refused> {
        let OfferOptions {
            publisher,
            user,
            sent,
            ticket,
            delay_ms,
            letter,
            note,
            has_reserve,
            accepts_under_replication,
            in_transit,
            is_tapped,
            is_unpromised,
        } = how;
        let own_deferral = || self.queue.shared_queue.qos_0_deferral().filter(|_| is_unpromised);
        let deferral = in_transit.map_or_else(own_deferral, |terms| terms.deferral);
        let mut options = match in_transit {
            Some(terms) => {
                PushOptions::in_transit(&message, publisher, &state.definition, terms.priority, terms.ttl_ms)
            }
            None => PushOptions::of(&message, publisher, &state.definition).tapped(is_tapped),
        };
        options.delay_ms = delay_ms.unwrap_or(options.delay_ms);
        options.extra.user = user.cloned();
        options.extra.sent = sent;
        if let Some(note) = note {
            options.extra.key = Some(note.into());
            options.extra.id = None;
            options.priority = 0;
        }
        if letter.is_some() {
            // The message's own delay and ID were intended for the queue that didn't accept it.
            options.delay_ms = 0;
            options.extra.id = None;
            options.extra.dead = letter;
        }
        let offer = Offer {
            message,
            options,
            unix_ms,
            time_unix_ms: None,
            ticket,
            is_own: has_reserve,
            accepts_under_replication,
            copy_of: None,
        };
        self.offer_as(state, now_ms, offer, deferral, sent.qos == 0 || is_unpromised)
    }

    /// Accepts an ingress output, using the queueing options in `message`. `built` is the result of
    /// [`Message::stored`]. `is_unpromised` is as in [`OfferOptions`].
    ///
    /// # Errors
    /// Fails if the queue rejects the message, in which case nothing is added.
    pub fn offer_message(
        self,
        message: &Message,
        built: &Stored,
        ticket: Option<&Arc<Ticket>>,
        is_unpromised: bool,
    ) -> Result<OfferOutcome, Refused> {
        let queues = &self.queue.node.parts.queues;
        self.queue.shared_queue.with(queues, |state, now_ms| {
            let offer = Offer {
                message: built.compact(),
                options: message.push_options(built, &state.definition).tapped(true),
                unix_ms: queues.services.clock.unix_ms(),
                time_unix_ms: None,
                ticket,
                is_own: false,
                accepts_under_replication: false,
                copy_of: None,
            };
            self.offer_as(state, now_ms, offer, None, is_unpromised)
        })
    }

    fn offer_as(
        self,
        state: &mut QueueState,
        now_ms: u64,
        offer: Offer<'_>,
        deferral: Option<Deferral>,
        is_unpromised: bool,
    ) -> Result<OfferOutcome, Refused> {
        let queues = &self.queue.node.parts.queues;
        let own = deferral.filter(|_| state.should_persist(queues)).map(|deferral| (deferral, Arc::default()));
        let ticket = own.as_ref().map(|(_, own)| own).or(offer.ticket).filter(|_| state.should_persist(queues));
        let copy = own.is_some().then(|| offer.message.clone());
        let offer = Offer { ticket, ..offer };
        let AcceptedPush { position, accepted, destination, is_immediate, is_duplicate, .. } =
            self.queue.shared_queue.accept(queues, state, now_ms, offer)?;
        Ok(match (destination, own.zip(copy)) {
            (Some(destination), Some(((Deferral { delay_ms, is_awaited }, ticket), message))) => {
                let due_ms = now_ms.saturating_add(delay_ms);
                let awaited = (is_awaited && !is_immediate).then(|| Confirmation::of(1));
                let deferred = DeferredMessage { due_ms, ticket, destination, message, confirmation: awaited.clone() };
                state.deferred.get_or_insert_default().add(deferred);
                awaited.map_or(OfferOutcome::Accepted(accepted), OfferOutcome::Deferred)
            }
            (Some(SoleDestination { queue, position, note, .. }), None) => {
                OfferOutcome::ToStore { queue, position, note, at_once: is_immediate.then_some(accepted) }
            }
            (None, _) if is_duplicate => {
                let must_wait = !is_unpromised && !is_immediate;
                match must_wait.then(|| state.await_original(queues, position)).flatten() {
                    Some(written) => OfferOutcome::Deferred(written),
                    None => OfferOutcome::Duplicate { at_once: state.kept.is_none().then_some(accepted) },
                }
            }
            (None, _) => OfferOutcome::Accepted(accepted),
        })
    }

    /// Returns a confirmation that completes once all messages offered so far are replicated, or `None` without a
    /// cluster. It represents the last `messages` messages.
    #[must_use]
    pub fn await_copies(self, messages: u64) -> Option<Arc<Confirmation>> {
        self.queue.shared_queue.await_copies(&self.queue.node.parts.queues, messages)
    }

    /// Checks that the queue can accept copies of a user's publishes to a topic, so that a frontend can reject a
    /// publish before any destination receives it. `lens` yields each message's size in bytes, counting its topic,
    /// properties and payload.
    ///
    /// # Errors
    /// Fails if the queue is configured to reject when full and doesn't have enough space. The rejection is counted if
    /// there is only one message.
    pub fn check_capacity(self, user: Option<&str>, lens: impl ExactSizeIterator<Item = usize>) -> Result<(), Refused> {
        if self.queue.shared_queue.state.lock().definition.overflow != Full::Reject {
            return Ok(());
        }
        let queues = &self.queue.node.parts.queues;
        let tenant = TenantId::for_user(user);
        let messages = lens.len();
        let cost = lens.map(crate::message::item::cost).sum();
        self.queue.shared_queue.with(queues, |state, now_ms| {
            state.check_memory(queues, tenant, cost, false)?;
            if let Some(storage) = queues.services.storage().filter(|_| state.kept.is_some()) {
                storage.admits_unevictable(&queues.services.budget)?;
            }
            if state.machine.admits(now_ms, tenant, messages, cost) {
                return Ok(());
            }
            if messages == 1 {
                state.machine.count_refusal();
            }
            Err(Refused::QueueFull)
        })
    }

    /// Returns true if the group, which need not exist yet, delivers at least once and treats PUBACK as the
    /// acknowledgement.
    #[must_use]
    pub fn relies_on_puback(self, group: &str) -> bool {
        let state = self.queue.shared_queue.state.lock();
        let known = state.machine.inspect().groups().find(|(_, name, _)| *name == group);
        let options =
            known.map_or_else(|| state.definition.group_settings(group).initial_options(), |(.., options)| options);
        options.mode == Mode::AtLeastOnce && !state.definition.group_settings(group).needs_explicit_ack()
    }
}
