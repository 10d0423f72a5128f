//! Notes of a node about the retained messages of its cluster.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use primer_core::message::Message;
use primer_mqtt::codec::packet::QoS;

/// Notes of a node. Their lock also keeps the retained store and the cluster in the same order.
#[derive(Debug, Default)]
pub(crate) struct RetainedNotes(Mutex<Notes>);

#[derive(Debug, Default)]
pub(crate) struct Notes {
    /// Messages of the cluster that this node could not store, by their topics. It tries again.
    pub(crate) refused: BTreeMap<Box<str>, (Message, QoS)>,
}

impl RetainedNotes {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Notes> {
        self.0.lock()
    }
}
