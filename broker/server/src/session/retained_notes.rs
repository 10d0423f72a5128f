//! A node's local bookkeeping for the cluster's retained messages.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use primer_core::message::Message;
use primer_mqtt::codec::packet::QoS;

/// The lock also ensures that the retained store and the cluster are updated in the same order.
#[derive(Debug, Default)]
pub(crate) struct RetainedNotes(Mutex<RetainedRetries>);

#[derive(Debug, Default)]
pub(crate) struct RetainedRetries {
    /// The cluster's messages that this node failed to store and will retry, by topic.
    pub(crate) refused: BTreeMap<Box<str>, (Message, QoS)>,
}

impl RetainedNotes {
    pub(crate) fn lock(&self) -> MutexGuard<'_, RetainedRetries> {
        self.0.lock()
    }
}
