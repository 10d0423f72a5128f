//! Collects the destinations' results for the publishes in a burst. Each result reaches the notifier either
//! immediately, or from the store after the commit.

use primer::{StoreSync, frontend::storage::CommitId};
use primer_core::commit::{Accepted, CommitNotifier, PendingAck, Refused};
use primer_mqtt::{codec::packet::QoS, session::PublishToken};

use super::batch::PublishBatch;
use crate::{
    publication::{Burst, targets},
    session::{delivery::DeliveryResult, hub::Plane},
    settings::BrokerSettings,
};

/// A connection's notifier, which acknowledges one client's publishes.
pub(crate) type Acks = CommitNotifier<PublishToken>;

/// Collects destination results for a burst's acknowledgements, which were opened consecutively. QoS 0 publishes have
/// no acknowledgement.
pub(crate) struct AckCollector<'v> {
    acks: &'v mut Acks,
    first: Option<PendingAck>,
    /// Offset of the current burst from the first acknowledgement. Added to each index.
    pub(crate) base: usize,
    /// Indices of the publications waiting for the store. May contain duplicates.
    stored: Vec<usize>,
    /// Indices of the publications that wait for the store regardless of the topic's durability, because a queue
    /// requires it.
    required_by_queues: Vec<usize>,
    /// True if a publication is a duplicate. The original may not be durable yet.
    has_duplicate: bool,
    /// Publications waiting for other nodes, each with its confirmation number.
    nodes: Vec<(u32, PendingAck)>,
    /// Number of rejections.
    pub(crate) refused: usize,
    /// Reason for the first rejection.
    pub(crate) why: Option<Refused>,
}

impl<'v> AckCollector<'v> {
    /// Creates a collector for a publish that needs no acknowledgement.
    pub(crate) const fn without_acks(acks: &'v mut Acks) -> Self {
        Self::of(acks, None)
    }

    /// Creates a collector for publishes whose acknowledgements start at `first`.
    pub(crate) const fn of(acks: &'v mut Acks, first: Option<PendingAck>) -> Self {
        Self {
            acks,
            first,
            base: 0,
            stored: Vec::new(),
            required_by_queues: Vec::new(),
            has_duplicate: false,
            nodes: Vec::new(),
            refused: 0,
            why: None,
        }
    }

    /// Returns true if no acknowledgement covers this burst, or the publishes that rules derived it from.
    pub(crate) fn is_unpromised(&self, burst: Burst<'_, '_>) -> bool {
        let first = burst.first();
        first.provenance.is_from_qos_0 || first.qos == QoS::AtMostOnce && !self.is_awaited()
    }

    /// Records one destination's result for the publication at `index` in the burst. The fast path is a live delivery
    /// that needs no acknowledgement, which every QoS 0 fan-out hits.
    #[inline(always)]
    pub(crate) fn count(&mut self, index: usize, delivered: DeliveryResult) {
        if self.first.is_some() || !matches!(delivered, DeliveryResult::Live) {
            self.record_delivery_result(index, delivered);
        }
    }

    fn record_delivery_result(&mut self, index: usize, delivered: DeliveryResult) {
        if let DeliveryResult::Queued(Err(why)) = &delivered {
            self.refused += 1;
            self.why.get_or_insert(*why);
        }
        let Some(first) = self.first else { return };
        let index = self.base + index;
        let ack = first.after(index);
        match delivered {
            DeliveryResult::Gone => {}
            DeliveryResult::Live => self.acks.reach(ack),
            DeliveryResult::Queued(answer) => self.acks.record(ack, answer),
            DeliveryResult::Elsewhere(confirmation) => {
                self.acks.reach(ack);
                self.await_node(confirmation, ack);
            }
            DeliveryResult::Stored => {
                self.acks.reach(ack);
                self.stored.push(index);
            }
            DeliveryResult::Duplicate(accepted) => {
                self.acks.reach(ack);
                self.acks.mark_duplicate(ack);
                self.has_duplicate = true;
                self.stored.extend(accepted.is_none().then_some(index));
            }
        }
    }

    /// Records the retained store's result. The store is not a subscriber, so an accepted message doesn't count as
    /// having reached one.
    pub(crate) fn store(&mut self, delivered: DeliveryResult) {
        if let DeliveryResult::Queued(Err(why)) = &delivered {
            self.why.get_or_insert(*why);
        }
        let Some(ack) = self.first.map(|first| first.after(self.base)) else { return };
        match delivered {
            DeliveryResult::Queued(answer) => self.acks.record_silently(ack, answer),
            DeliveryResult::Stored | DeliveryResult::Duplicate(_) => self.stored.push(self.base),
            DeliveryResult::Elsewhere(confirmation) => self.await_node(confirmation, ack),
            DeliveryResult::Gone | DeliveryResult::Live => {}
        }
    }

    /// Not inlined, because every delivery would pay for the larger caller.
    #[cold]
    #[inline(never)]
    fn await_node(&mut self, confirmation: Option<u32>, ack: PendingAck) {
        if let Some(confirmation) = confirmation {
            self.nodes.push((confirmation, ack));
        }
    }

    /// Makes the publication at `index` in the burst also wait for the store.
    pub(crate) fn await_store(&mut self, index: usize) {
        self.stored.push(index);
    }

    /// Returns true if a publisher is waiting for the results.
    pub(crate) const fn is_awaited(&self) -> bool {
        self.first.is_some()
    }

    /// Records a queue's result, which applies regardless of the topic's durability.
    pub(crate) fn record_queue_result(&mut self, index: usize, delivered: DeliveryResult) {
        let before = self.stored.len();
        self.count(index, delivered);
        self.required_by_queues.extend(self.stored.drain(before..));
    }

    /// Finishes the burst after its last destination. The store's result arrives when the batch is durable, or
    /// immediately if the topic doesn't wait for the store.
    pub(crate) fn close(
        &mut self,
        settings: &BrokerSettings,
        plane: &Plane,
        batch: &mut PublishBatch<'_>,
        burst: Burst<'_, '_>,
    ) {
        let Some(first) = self.first else { return };
        if self.has_duplicate {
            batch.await_earlier_drafts();
        }
        if !self.nodes.is_empty() {
            self.nodes.iter().for_each(|(_, ack)| self.acks.expect(*ack));
            batch.awaits_nodes(std::mem::take(&mut self.nodes));
        }
        let sync = if batch.options.durability.is_empty() {
            None
        } else {
            settings.sync_of(targets::strip_delay_prefix(burst.first().topic))
        };
        if sync != Some(StoreSync::Background) {
            batch.draft.request_sync(sync);
            self.required_by_queues.append(&mut self.stored);
        }
        for index in self.stored.drain(..) {
            if let Some(answer) = plane.storage().and_then(|storage| Accepted::by(storage, CommitId::NOW)) {
                self.acks.record_silently(first.after(index), answer);
            }
        }
        self.required_by_queues.sort_unstable();
        self.required_by_queues.dedup();
        for index in self.required_by_queues.drain(..) {
            self.acks.expect(first.after(index));
            batch.awaits(first.after(index));
        }
        (0..burst.len()).for_each(|index| self.acks.close(first.after(index)));
    }
}
