//! Reads messages that are only in the store back into memory when a consumer can take them.

use std::sync::Arc;

use primer_core::queue::{Position, Stub};

use super::{
    item::{Item, Shared},
    record,
    shared_queue::{QueueState, SharedQueue},
};
use crate::{
    clock::Clock,
    journal::{Loaded, LoadedMessage, Whereabouts, content, want},
    queue::queues::Queues,
};

/// Delay before a failed read is retried, in milliseconds.
const READ_AGAIN_MS: u64 = 200;

impl SharedQueue {
    /// Starts to read the messages for which a consumer waits.
    pub(super) fn load(self: &Arc<Self>, queues: &Arc<Queues>, state: &mut QueueState) {
        if state.is_loading {
            return;
        }
        let stubs = state.machine.take_to_load();
        let (Some(kept), Some(journal)) = (&state.kept, queues.services.journal()) else { return };
        if stubs.is_empty() {
            return;
        }
        state.is_loading = true;
        let wants = stubs.iter().map(|stub| want(kept.id, stub)).collect();
        let clock = queues.services.clock.clone();
        let me = Arc::clone(self);
        let queues = queues.handle();
        let mut last = None;
        // Decoded before the lock is taken, so that the consumers can go on meanwhile.
        journal.store().load_with(
            wants,
            move |index, one| decode(&clock, &one, &stubs[index], &mut last).map(Arc::new),
            move |loaded| {
                me.with(&queues, |state, now_ms| {
                    state.is_loading = false;
                    let mut is_unreadable = false;
                    for one in loaded {
                        let position = Position(one.want.position);
                        match one.message.flatten() {
                            Some(item) => state.machine.fill(position, Shared(item)),
                            None if one.is_unreadable => is_unreadable = true,
                            None => state.machine.lose(position),
                        }
                    }
                    if is_unreadable {
                        // Delays the next read, which the machine requests when it dispatches.
                        state.is_loading = true;
                        queues.timers.arm(now_ms + READ_AGAIN_MS, me.key);
                    }
                });
            },
        );
    }
}

/// Decodes a message that was read from the store.
pub(crate) fn read(clock: &Clock, loaded: &Loaded, stub: &Stub) -> Option<Item> {
    decode(clock, loaded.message.as_ref()?, stub, &mut None)
}

/// Decodes note and content. `last` is the publisher of the message before, whose name is shared if it is the same.
fn decode(
    clock: &Clock,
    loaded: &LoadedMessage<impl AsRef<[u8]>>,
    stub: &Stub,
    last: &mut Option<Arc<str>>,
) -> Option<Item> {
    let note = record::read_note_after(loaded.note.as_ref(), last)?;
    let expires_at_ms = stub.deadline_ms(clock.from_steady_ms(note.expires_unix_ms(loaded.expires_unix_ms)));
    let message = content::message(loaded.content.as_ref(), expires_at_ms)?;
    let at = Whereabouts::At { sequence: loaded.sequence, len: loaded.len };
    Some(Item::new(message, at, note.time_unix_ms, note.priority, note.extra))
}
