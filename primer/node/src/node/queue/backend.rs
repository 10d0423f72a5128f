//! Side of a queue that frontends use: offers of their messages.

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
        deferred::{Deferral, Unwritten},
        push::{OfferOptions, Offered},
        shared_queue::{Offer, Taken},
        state::QueueState,
    },
    store::Ticket,
    store::content::Destination,
};

/// Side of a queue that frontends use, from [`Queue::backend`].
#[derive(Debug, Clone, Copy)]
pub struct QueueBackend<'q> {
    pub(crate) queue: &'q Queue,
}

impl QueueBackend<'_> {
    /// Like [`group`](Queue::group), for a frontend whose user may create only a share of the groups.
    ///
    /// # Errors
    /// Fails if the name is invalid, or if the queue or the tenant has too many groups.
    pub fn group_for(self, name: &str, tenant: TenantId) -> Result<Group, QueueError> {
        Group::open(&self.queue.node.parts.queues, &self.queue.shared_queue, name, None, false, tenant)
    }

    /// Returns the confirmation that all reachable nodes know the groups, the pause and the finished messages of the
    /// queue; `None` without a cluster. Left out are messages whose results still lack copies.
    #[must_use]
    pub fn known_everywhere(self) -> Option<Arc<Confirmation>> {
        let queues = &self.queue.node.parts.queues;
        queues
            .replicator
            .is_on()
            .then(|| self.queue.shared_queue.with(queues, |state, _| state.await_summary(queues)))?
    }

    /// Returns true at the first call for a queue that was created by the mere use of its name.
    #[must_use]
    pub fn takes_begun(self) -> bool {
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

    /// Returns the present queue with the name of a deleted queue. Creates the queue if necessary.
    #[must_use]
    pub fn successor(self) -> Option<Queue> {
        self.queue.node.parts.queues.registry.await_changes();
        self.queue.node.queue(&self.queue.shared_queue.name).ok()
    }

    /// Accepts a message from a frontend, which writes it to the store together with the other destinations. Priority,
    /// key, identifier and delay come from the message's properties ([`crate::frontend::QUEUE_PROPERTIES`]).
    ///
    /// # Errors
    /// Fails if the queue refuses the message. Nothing was added.
    pub fn offer(self, message: &Stored, how: OfferOptions<'_>) -> Result<Offered, Refused> {
        let queues = &self.queue.node.parts.queues;
        self.queue.shared_queue.with(queues, |state, now_ms| {
            self.offer_locked(state, now_ms, queues.services.clock.unix_ms(), message.compact(), how)
        })
    }

    /// Calls [`offer`](Self::offer) for each message, but locks only once.
    pub fn offer_all<'h>(
        self,
        messages: impl ExactSizeIterator<Item = (Stored, OfferOptions<'h>)>,
    ) -> Vec<Result<Offered, Refused>> {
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
    ) -> Result<Offered, Refused> {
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
        let own_deferral = || self.queue.shared_queue.deferral_of_qos_0().filter(|_| is_unpromised);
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
            // The message's own delay and identifier were meant for the queue that did not take it.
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
        self.offer_as(state, now_ms, offer, deferral)
    }

    /// Accepts the output of an ingress, with the queueing options of `message`. `built` is the result of
    /// [`Message::stored`].
    ///
    /// # Errors
    /// Fails if the queue refuses the message. Nothing was added.
    pub fn offer_message(
        self,
        message: &Message,
        built: &Stored,
        ticket: Option<&Arc<Ticket>>,
    ) -> Result<Offered, Refused> {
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
            self.offer_as(state, now_ms, offer, None)
        })
    }

    fn offer_as(
        self,
        state: &mut QueueState,
        now_ms: u64,
        offer: Offer<'_>,
        deferral: Option<Deferral>,
    ) -> Result<Offered, Refused> {
        let queues = &self.queue.node.parts.queues;
        let own = deferral.filter(|_| state.may_keep(queues)).map(|deferral| (deferral, Arc::default()));
        let ticket = own.as_ref().map(|(_, own)| own).or(offer.ticket).filter(|_| state.may_keep(queues));
        let copy = own.is_some().then(|| offer.message.clone());
        let offer = Offer { ticket, ..offer };
        let Taken { accepted, destination, is_at_once, is_duplicate, .. } =
            self.queue.shared_queue.accept(queues, state, now_ms, offer)?;
        Ok(match (destination, own.zip(copy)) {
            (Some(destination), Some(((Deferral { delay_ms, is_awaited }, ticket), message))) => {
                let due_ms = now_ms.saturating_add(delay_ms);
                let awaited = (is_awaited && !is_at_once).then(|| Confirmation::of(1));
                let one = Unwritten { due_ms, ticket, destination, message, confirmation: awaited.clone() };
                state.deferred.get_or_insert_default().add(one);
                awaited.map_or(Offered::Accepted(accepted), Offered::Deferred)
            }
            (Some(Destination { queue, position, note, .. }), None) => {
                Offered::ToStore { queue, position, note, at_once: is_at_once.then_some(accepted) }
            }
            (None, _) if is_duplicate => Offered::Duplicate { at_once: state.kept.is_none().then_some(accepted) },
            (None, _) => Offered::Accepted(accepted),
        })
    }

    /// Returns the confirmation that the messages offered so far have their copies; `None` without a cluster. The
    /// confirmation stands for the last `messages` messages.
    #[must_use]
    pub fn await_copies(self, messages: u64) -> Option<Arc<Confirmation>> {
        self.queue.shared_queue.await_copies(&self.queue.node.parts.queues, messages)
    }

    /// Checks that the queue takes copies of a user's publishes to a topic, so that a frontend can refuse a publish
    /// before any destination has it. `lens` has the bytes of each: topic, properties and payload.
    ///
    /// # Errors
    /// The queue rejects when it is full, and lacks the room. The refusal of a single message is counted.
    pub fn check_room(self, user: Option<&str>, lens: impl ExactSizeIterator<Item = usize>) -> Result<(), Refused> {
        if self.queue.shared_queue.state.lock().definition.overflow != Full::Reject {
            return Ok(());
        }
        let queues = &self.queue.node.parts.queues;
        let tenant = TenantId::of_user(user);
        let messages = lens.len();
        let cost = lens.map(crate::message::item::cost).sum();
        self.queue.shared_queue.with(queues, |state, now_ms| {
            state.check_memory(queues, tenant, cost, false)?;
            if let Some(storage) = queues.services.storage().filter(|_| state.kept.is_some()) {
                storage.admits_kept(&queues.services.budget)?;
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

    /// Returns true if a group, which need not exist yet, delivers at least once and goes by the PUBACK.
    #[must_use]
    pub fn relies_on_puback(self, group: &str) -> bool {
        let state = self.queue.shared_queue.state.lock();
        let known = state.machine.groups().find(|(_, name, _)| *name == group);
        let options = known.map_or_else(|| state.definition.of_group(group).initial_options(), |(.., options)| options);
        options.mode == Mode::AtLeastOnce && !state.definition.of_group(group).needs_explicit_ack()
    }
}
