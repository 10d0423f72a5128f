//! The current options, which a reload can replace while connections are reading them.

use std::sync::{
    Arc,
    atomic::{AtomicU16, AtomicUsize, Ordering},
};

use arc_swap::{ArcSwap, Guard};
use primer::StoreSync;
use primer_core::{address::FilterAddress, backlog::BacklogBounds};
use primer_mqtt::ReasonCode;

use crate::{access, limits::PUMP_BYTES_MAX, options::Options};

/// The current options, and values derived from them.
pub(crate) struct BrokerSettings {
    options: ArcSwap<Options>,
    /// True if the node only votes. Cached here because every publish checks it.
    pub(crate) is_witness: bool,
    queue_bounds: ArcSwap<BacklogBounds>,
    reloads: AtomicU16,
    unread_bytes_max: AtomicUsize,
}

impl BrokerSettings {
    pub(crate) fn new(options: Options) -> Self {
        Self {
            is_witness: options.cluster.node.is_witness,
            queue_bounds: ArcSwap::from_pointee(options.queue),
            reloads: AtomicU16::new(0),
            unread_bytes_max: AtomicUsize::new(unread_bytes_max(&options)),
            options: ArcSwap::from_pointee(options),
        }
    }

    /// Returns the options. The publish path uses the snapshot in its `PublishBatch` instead.
    #[inline]
    pub(crate) fn options(&self) -> Guard<Arc<Options>> {
        self.options.load()
    }

    /// Returns the limits for each session's queue.
    #[inline]
    pub(crate) fn queue_bounds(&self) -> Guard<Arc<BacklogBounds>> {
        self.queue_bounds.load()
    }

    /// Replaces the options. Open connections apply them after [`count_reload`](Self::count_reload).
    pub(crate) fn replace(&self, options: &Arc<Options>) {
        self.options.store(Arc::clone(options));
        self.queue_bounds.store(Arc::new(options.queue));
    }

    /// Records that a change to limits or listeners has taken effect.
    pub(crate) fn count_reload(&self) {
        self.unread_bytes_max.fetch_max(unread_bytes_max(&self.options()), Ordering::Relaxed);
        self.reloads.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the number of limit and listener changes so far. Wraps around.
    pub(crate) fn reloads(&self) -> u16 {
        self.reloads.load(Ordering::SeqCst)
    }

    /// Returns how many bytes of messages may be buffered for a connection through no fault of its client. A reload
    /// never lowers this, because a buffer may have been filled under the old limits.
    pub(crate) fn unread_bytes_max(&self) -> usize {
        self.unread_bytes_max.load(Ordering::Relaxed)
    }

    /// Returns the durability configured for a topic, if any.
    pub(crate) fn sync_of(&self, topic: &str) -> Option<StoreSync> {
        let options = self.options();
        let rules = options.durability.iter();
        rules.filter(|(filter, _)| primer_core::topic::matches(filter, topic)).map(|(_, sync)| *sync).max()
    }

    /// Returns the reason code for a client that is not authorized.
    pub(crate) fn denial(&self) -> ReasonCode {
        if self.options().reveals_denials { ReasonCode::NOT_AUTHORIZED } else { ReasonCode::UNSPECIFIED_ERROR }
    }

    /// Returns true if a denied publish to this topic is dropped for clients whose protocol has no reason code for a
    /// rejection. As in mosquitto, bridge state messages are always dropped, because few ACL files have a rule for
    /// them, and the bridge carries everything else.
    pub(crate) fn drops_denied(&self, topic: &str) -> bool {
        self.options().drops_denied || access::is_bridge_state_topic(topic)
    }

    /// Returns the queue or log that a filter names, or `None` for an ordinary topic filter.
    pub(crate) fn address_of<'f>(&self, filter: &'f str) -> Option<FilterAddress<'f>> {
        FilterAddress::of(filter, self.options().dialect)
    }
}

/// Returns the normal limit of a connection's buffer, plus one packet accepted just below that limit.
fn unread_bytes_max(options: &Options) -> usize {
    options.outbox_bytes_max.max(PUMP_BYTES_MAX).saturating_add(options.protocol.packet_bytes_max as usize)
}
