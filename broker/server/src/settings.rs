//! Options in effect, which a reload replaces while connections read them.

use std::sync::{
    Arc,
    atomic::{AtomicU16, AtomicUsize, Ordering},
};

use arc_swap::{ArcSwap, Guard};
use primer::internal::storage::Sync;
use primer_core::{address::FilterAddress, backlog::Bounds};
use primer_mqtt::ReasonCode;

use crate::{access, limits::PUMP_BYTES_MAX, options::Options};

/// Options in effect, and the values that follow from them.
pub(crate) struct Settings {
    options: ArcSwap<Options>,
    /// True if the node only votes. Each publish asks, so the options are not read for it.
    pub(crate) is_witness: bool,
    queue_bounds: ArcSwap<Bounds>,
    reloads: AtomicU16,
    unread_bytes_max: AtomicUsize,
}

impl Settings {
    pub(crate) fn new(options: Options) -> Self {
        Self {
            is_witness: options.cluster.node.is_witness,
            queue_bounds: ArcSwap::from_pointee(options.queue),
            reloads: AtomicU16::new(0),
            unread_bytes_max: AtomicUsize::new(unread_bytes_max(&options)),
            options: ArcSwap::from_pointee(options),
        }
    }

    /// Returns the options. The path of a publish reads those of its `Batch`.
    #[inline]
    pub(crate) fn options(&self) -> Guard<Arc<Options>> {
        self.options.load()
    }

    /// Returns the limits of each session's queue.
    #[inline]
    pub(crate) fn queue_bounds(&self) -> Guard<Arc<Bounds>> {
        self.queue_bounds.load()
    }

    /// Puts other options into effect. Open connections follow them after [`count_reload`](Self::count_reload).
    pub(crate) fn replace(&self, options: &Arc<Options>) {
        self.options.store(Arc::clone(options));
        self.queue_bounds.store(Arc::new(options.queue));
    }

    /// Counts a change of limits or listeners that is in effect.
    pub(crate) fn count_reload(&self) {
        self.unread_bytes_max.fetch_max(unread_bytes_max(&self.options()), Ordering::Relaxed);
        self.reloads.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the number of changes of limits and listeners so far. The number wraps around.
    pub(crate) fn reloads(&self) -> u16 {
        self.reloads.load(Ordering::SeqCst)
    }

    /// Returns the bytes of messages that may wait for a connection through no fault of its client. A reload never
    /// lowers the number, because a buffer may have been filled under the former limits.
    pub(crate) fn unread_bytes_max(&self) -> usize {
        self.unread_bytes_max.load(Ordering::Relaxed)
    }

    /// Returns the durability that the options set for a topic, if any.
    pub(crate) fn sync_of(&self, topic: &str) -> Option<Sync> {
        let options = self.options();
        let rules = options.durability.iter();
        rules.filter(|(filter, _)| primer_core::topic::matches(filter, topic)).map(|(_, sync)| *sync).max()
    }

    /// Returns the reason code for a client that is not authorised.
    pub(crate) fn denial(&self) -> ReasonCode {
        if self.options().reveals_denials { ReasonCode::NOT_AUTHORIZED } else { ReasonCode::UNSPECIFIED_ERROR }
    }

    /// Returns true if a denied publish to the topic is dropped for clients whose protocol has no reason code for a
    /// refusal. The state messages of bridges are always dropped, as in mosquitto: few ACL files have a rule for these
    /// messages, and the bridge carries everything else.
    pub(crate) fn drops_denied(&self, topic: &str) -> bool {
        self.options().drops_denied || access::is_of_bridges(topic)
    }

    /// Returns the queue or the log that a filter names; `None` for a filter of topics.
    pub(crate) fn address_of<'f>(&self, filter: &'f str) -> Option<FilterAddress<'f>> {
        FilterAddress::of(filter, self.options().dialect)
    }
}

/// Returns the regular content of a connection's buffer, and one packet that is accepted below that limit.
fn unread_bytes_max(options: &Options) -> usize {
    options.outbox_bytes_max.max(PUMP_BYTES_MAX).saturating_add(options.protocol.packet_bytes_max as usize)
}
