//! Record of all bytes that a run has sent and written, for the comparison of two runs.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use parking_lot::Mutex;

use crate::sim::Op;

/// Bytes that went somewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Event {
    /// Step of the run. The operations of a disk are recorded when its process ends.
    pub(crate) step: u64,
    pub(crate) place: Place,
    pub(crate) len: usize,
    pub(crate) digest: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Place {
    Cable { from: usize, to: usize },
    Client { from: usize },
    Disk { at: usize },
}

/// The events of a run in their order. The default records nothing.
#[derive(Debug, Clone, Default)]
pub(crate) struct Trace(Option<Arc<Mutex<Recording>>>);

#[derive(Debug, Default)]
struct Recording {
    step: u64,
    events: Vec<Event>,
}

impl Trace {
    pub(crate) fn recording() -> Self {
        Self(Some(Arc::default()))
    }

    pub(crate) fn set_step(&self, step: u64) {
        if let Some(recording) = &self.0 {
            recording.lock().step = step;
        }
    }

    pub(crate) fn note(&self, place: Place, bytes: &[u8]) {
        let Some(recording) = self.0.as_ref().filter(|_| !bytes.is_empty()) else { return };
        let mut hasher = DefaultHasher::new();
        bytes.hash(&mut hasher);
        let mut recording = recording.lock();
        let event = Event { step: recording.step, place, len: bytes.len(), digest: hasher.finish() };
        recording.events.push(event);
    }

    pub(crate) fn note_disk(&self, at: usize, operations: impl FnOnce() -> Vec<Op>) {
        if self.0.is_none() {
            return;
        }
        for operation in operations() {
            let bytes = match operation {
                Op::Write { file, offset, data } => [format!("{file} {offset} ").as_bytes(), &data].concat(),
                other => format!("{other:?}").into_bytes(),
            };
            self.note(Place::Disk { at }, &bytes);
        }
    }

    pub(crate) fn events(&self) -> Vec<Event> {
        self.0.as_ref().map(|recording| recording.lock().events.clone()).unwrap_or_default()
    }
}
