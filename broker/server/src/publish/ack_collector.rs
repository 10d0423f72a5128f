//! Answers of the destinations to the publishes of a burst. The notifier gets an answer at once, or from the store
//! after the commit.

use primer::internal::storage::{CommitId, Sync};
use primer_core::commit::{Accepted, Notifier, PendingAck, Refused};
use primer_mqtt::{codec::packet::QoS, session::PublishToken};

use super::batch::Batch;
use crate::{
    publication::{Burst, targets},
    session::{delivery::Delivered, hub::Plane},
    settings::Settings,
};

/// Notifier of a connection, which acknowledges the publishes of one client.
pub(crate) type Acks = Notifier<PublishToken>;

/// Collects the answers of destinations for the acknowledgements of a burst, which were opened one after another.
/// Publishes at QoS 0 have no acknowledgement.
pub(crate) struct AckCollector<'v> {
    acks: &'v mut Acks,
    first: Option<PendingAck>,
    /// Offset of the current burst from the first acknowledgement. Added to each index.
    pub(crate) base: usize,
    /// Indices of the publications that wait for the store, with repetitions.
    stored: Vec<usize>,
    /// Indices of the publications that wait for the store whatever the durability of the topic, because a queue
    /// requires it.
    of_queues: Vec<usize>,
    /// True if a publication is a duplicate. The original may not be durable yet.
    has_duplicate: bool,
    /// Publications that wait for other nodes, each with the number of its confirmation.
    nodes: Vec<(u32, PendingAck)>,
    /// Number of refusals.
    pub(crate) refused: usize,
    /// Reason of the first refusal.
    pub(crate) why: Option<Refused>,
}

impl<'v> AckCollector<'v> {
    /// Creates the collector of a publish without an acknowledgement.
    pub(crate) const fn of_nobody(acks: &'v mut Acks) -> Self {
        Self::of(acks, None)
    }

    /// Creates the collector of publishes whose acknowledgements begin with `first`.
    pub(crate) const fn of(acks: &'v mut Acks, first: Option<PendingAck>) -> Self {
        Self {
            acks,
            first,
            base: 0,
            stored: Vec::new(),
            of_queues: Vec::new(),
            has_duplicate: false,
            nodes: Vec::new(),
            refused: 0,
            why: None,
        }
    }

    /// Returns true if no acknowledgement stands for a burst, or for the publishes from which rules have made it.
    pub(crate) fn is_unpromised(&self, burst: Burst<'_, '_>) -> bool {
        let first = burst.first();
        first.provenance.is_from_qos_0 || first.qos == QoS::AtMostOnce && !self.is_awaited()
    }

    /// Records the answer of one destination to the publication `index` of the burst. A message that was sent at once
    /// to a subscriber, for a publisher without an acknowledgement, is the path of every fan-out at QoS 0.
    #[inline(always)]
    pub(crate) fn count(&mut self, index: usize, delivered: Delivered) {
        if self.first.is_some() || !matches!(delivered, Delivered::Live) {
            self.count_answer(index, delivered);
        }
    }

    fn count_answer(&mut self, index: usize, delivered: Delivered) {
        if let Delivered::Queued(Err(why)) = &delivered {
            self.refused += 1;
            self.why.get_or_insert(*why);
        }
        let Some(first) = self.first else { return };
        let index = self.base + index;
        let ack = first.after(index);
        match delivered {
            Delivered::Gone => {}
            Delivered::Live => self.acks.reach(ack),
            Delivered::Queued(answer) => self.acks.record(ack, answer),
            Delivered::Elsewhere(confirmation) => {
                self.acks.reach(ack);
                self.await_node(confirmation, ack);
            }
            Delivered::Stored => {
                self.acks.reach(ack);
                self.stored.push(index);
            }
            Delivered::Duplicate(accepted) => {
                self.acks.reach(ack);
                self.acks.mark_duplicate(ack);
                self.has_duplicate = true;
                self.stored.extend(accepted.is_none().then_some(index));
            }
        }
    }

    /// Records the answer of the retained store, which is not a subscriber: an accepted message does not count as
    /// having reached a subscriber.
    pub(crate) fn store(&mut self, delivered: Delivered) {
        if let Delivered::Queued(Err(why)) = &delivered {
            self.why.get_or_insert(*why);
        }
        let Some(ack) = self.first.map(|first| first.after(self.base)) else { return };
        match delivered {
            Delivered::Queued(answer) => self.acks.record_silently(ack, answer),
            Delivered::Stored | Delivered::Duplicate(_) => self.stored.push(self.base),
            Delivered::Elsewhere(confirmation) => self.await_node(confirmation, ack),
            Delivered::Gone | Delivered::Live => {}
        }
    }

    /// Not inline, because every delivery would pay for the size of its caller.
    #[cold]
    #[inline(never)]
    fn await_node(&mut self, confirmation: Option<u32>, ack: PendingAck) {
        if let Some(confirmation) = confirmation {
            self.nodes.push((confirmation, ack));
        }
    }

    /// Makes the publication `index` of the burst wait for the store as well.
    pub(crate) fn await_store(&mut self, index: usize) {
        self.stored.push(index);
    }

    /// Returns true if a publisher waits for the answers.
    pub(crate) const fn is_awaited(&self) -> bool {
        self.first.is_some()
    }

    /// Records the answer of a queue, which counts whatever the durability of the topic.
    pub(crate) fn count_queue(&mut self, index: usize, delivered: Delivered) {
        let before = self.stored.len();
        self.count(index, delivered);
        self.of_queues.extend(self.stored.drain(before..));
    }

    /// Ends the burst after the last destination. The store answers when the batch is durable, or at once if the topic
    /// does not wait for the store.
    pub(crate) fn close(&mut self, settings: &Settings, plane: &Plane, batch: &mut Batch<'_>, burst: Burst<'_, '_>) {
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
            settings.sync_of(targets::undelayed(burst.first().topic))
        };
        if sync != Some(Sync::Background) {
            batch.draft.asks_for(sync);
            self.of_queues.append(&mut self.stored);
        }
        for index in self.stored.drain(..) {
            if let Some(answer) = plane.storage().and_then(|storage| Accepted::by(storage, CommitId::NOW)) {
                self.acks.record_silently(first.after(index), answer);
            }
        }
        self.of_queues.sort_unstable();
        self.of_queues.dedup();
        for index in self.of_queues.drain(..) {
            self.acks.expect(first.after(index));
            batch.awaits(first.after(index));
        }
        (0..burst.len()).for_each(|index| self.acks.close(first.after(index)));
    }
}
