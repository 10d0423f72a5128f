//! Encodes message copies for replication to other nodes.

use primer_mesh::{
    link::wire::FrameContent as _,
    message_id::MessageId,
    queue::wire::{Bytes, BytesMut, QueueMessage},
};

use crate::{
    cluster::ForwardedMessage,
    limits::{COPIES_BUFFER_BYTES, COPY_HEAD_BYTES},
    message::item::Item,
    queue::{queues::Queues, record},
    store::Location,
};

/// Encodes messages for another node.
#[derive(Debug, Default)]
pub(crate) struct CopyEncoder {
    scratch: Vec<u8>,
    buffer: BytesMut,
}

impl CopyEncoder {
    /// Encodes a message. Deadlines are sent as the time remaining.
    pub(crate) fn encode(
        &mut self,
        queues: &Queues,
        now_ms: u64,
        item: &Item,
        message_id: Option<MessageId>,
    ) -> QueueMessage {
        let scratch = &mut self.scratch;
        scratch.reserve(item.message.len() + COPY_HEAD_BYTES);
        record::note(scratch, item.priority, item.time_unix_ms, &item.extra(), message_id);
        let note_len = scratch.len();
        ForwardedMessage { message: item.message.clone(), qos: 1, retain: false }.encode(now_ms, scratch);
        let mut content = self.take_encoded();
        let note = content.split_to(note_len);
        let due_ms = item.due_at().map(|due| queues.services.clock.from_steady(Some(due)));
        QueueMessage { note, content, delay_ms: due_ms.unwrap_or(0).saturating_sub(now_ms), window_ms: 0 }
    }

    /// Takes the contents of `scratch`. A small message is copied to the shared buffer, while a large one keeps its
    /// allocation.
    fn take_encoded(&mut self) -> Bytes {
        if self.scratch.len() > COPIES_BUFFER_BYTES / 2 {
            return std::mem::take(&mut self.scratch).into();
        }
        if self.buffer.capacity() < self.scratch.len() {
            self.buffer = BytesMut::with_capacity(COPIES_BUFFER_BYTES);
        }
        self.buffer.extend_from_slice(&self.scratch);
        self.scratch.clear();
        self.buffer.split().freeze()
    }
}

pub(crate) fn decode(now_ms: u64, message: &QueueMessage) -> Option<(Item, Option<MessageId>)> {
    let note = record::read_note(&message.note)?;
    let content = ForwardedMessage::decode(now_ms, &message.content)?;
    Some((Item::new(content.message, Location::Nowhere, note.time_unix_ms, note.priority, note.extra), note.message_id))
}
