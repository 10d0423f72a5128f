//! Records all bytes that a run sends and writes, so that two runs can be compared.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use parking_lot::Mutex;

use crate::sim::Op;

/// A chunk of bytes that was sent or written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Event {
    /// Step at which it happened. Disk operations are recorded when their process ends.
    pub(crate) step: u64,
    pub(crate) source: Source,
    pub(crate) len: usize,
    pub(crate) digest: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Source {
    Cable { from: usize, to: usize },
    Client { from: usize },
    Disk { at: usize },
}

/// A run's events, in order. The default records nothing.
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

    pub(crate) fn note(&self, source: Source, bytes: &[u8]) {
        let Some(recording) = self.0.as_ref().filter(|_| !bytes.is_empty()) else { return };
        let mut hasher = DefaultHasher::new();
        bytes.hash(&mut hasher);
        let mut recording = recording.lock();
        let event = Event { step: recording.step, source, len: bytes.len(), digest: hasher.finish() };
        recording.events.push(event);
    }

    pub(crate) fn record_disk_operations(&self, at: usize, operations: impl FnOnce() -> Vec<Op>) {
        if self.0.is_none() {
            return;
        }
        for operation in operations() {
            let bytes = match operation {
                Op::Write { file, offset, data } => [format!("{file} {offset} ").as_bytes(), &data].concat(),
                other => format!("{other:?}").into_bytes(),
            };
            self.note(Source::Disk { at }, &bytes);
        }
    }

    pub(crate) fn events(&self) -> Vec<Event> {
        self.0.as_ref().map(|recording| recording.lock().events.clone()).unwrap_or_default()
    }
}
