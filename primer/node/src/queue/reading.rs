//! Reads messages that are only in the store back into memory when a consumer can take them.

use std::sync::Arc;

use primer_core::queue::Stub;

use super::{
    item::{Item, Shared},
    record,
    shared_queue::{QueueState, SharedQueue},
};
use crate::{
    inner::Inner,
    journal::{Loaded, Want, Whereabouts, content},
};

/// Delay before a failed read is retried, in milliseconds.
const READ_AGAIN_MS: u64 = 200;

impl SharedQueue {
    /// Starts to read the messages for which a consumer waits.
    pub(super) fn load(self: &Arc<Self>, inner: &Arc<Inner>, state: &mut QueueState) {
        if state.is_loading {
            return;
        }
        let stubs = state.machine.take_to_load();
        let (Some(kept), Some(journal)) = (&state.kept, inner.journal()) else { return };
        if stubs.is_empty() {
            return;
        }
        state.is_loading = true;
        let want = |stub: &Stub| Want { sequence: stub.reference, queue: kept.id, position: stub.position.0 };
        let wants: Vec<Want> = stubs.iter().map(want).collect();
        let (me, inner) = (Arc::clone(self), Arc::clone(inner));
        journal.store().load(wants, move |loaded| {
            // Decoded before the lock is taken, so that the consumers can go on meanwhile.
            let decode = |(stub, one): (&Stub, Loaded)| (read(&one, stub).map(Arc::new), one.is_unreadable);
            let items: Vec<_> = stubs.iter().zip(loaded).map(decode).collect();
            me.with(&inner, |state, now_ms| {
                state.is_loading = false;
                let mut is_unreadable = false;
                for (stub, item) in stubs.iter().zip(items) {
                    match item {
                        (Some(item), _) => state.machine.fill(stub.position, Shared(item)),
                        (None, true) => is_unreadable = true,
                        (None, false) => state.machine.lose(stub.position),
                    }
                }
                if is_unreadable {
                    // Delays the next read, which the machine requests when it deals.
                    state.is_loading = true;
                    inner.timers.arm(now_ms + READ_AGAIN_MS, me.key);
                }
            });
        });
    }
}

/// Decodes a message that was read from the store.
pub(crate) fn read(loaded: &Loaded, stub: &Stub) -> Option<Item> {
    let message = loaded.message.as_ref()?;
    let note = record::read_note(&message.note)?;
    let message = content::message(&message.content, stub.expires_at_ms)?;
    let at = Whereabouts::At { sequence: stub.reference, len: stub.len };
    Some(Item::new(message, at, note.time_unix_ms, note.priority, note.extra))
}
