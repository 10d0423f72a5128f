//! Decodes messages that were read back from the store.

use std::sync::Arc;

use primer_core::queue::Stub;

use super::record;
use crate::{
    message::item::Item,
    store::{LoadResult, LoadedMessage, Location, NodeStorage, content},
};

/// Decodes a message that was read from the store.
pub(crate) fn read(storage: &NodeStorage, loaded: &LoadResult, stub: &Stub) -> Option<Item> {
    decode(storage, loaded.message.as_ref()?, stub, &mut None)
}

/// Decodes a message's note and content. `last` is the previous message's publisher, whose allocation is reused if the
/// name matches.
pub(super) fn decode(
    storage: &NodeStorage,
    loaded: &LoadedMessage<impl AsRef<[u8]>>,
    stub: &Stub,
    last: &mut Option<Arc<str>>,
) -> Option<Item> {
    let note = record::read_note_reusing_publisher(loaded.note.as_ref(), last)?;
    let expires_at_ms = storage.deadline_ms(stub, note.expires_at(loaded.expires_steady_ms));
    let message = content::message(loaded.content.as_ref(), expires_at_ms)?;
    let at = Location::At { sequence: loaded.sequence, len: loaded.len };
    Some(Item::new(message, at, note.time_unix_ms, note.priority, note.extra))
}
