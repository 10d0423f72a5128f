//! Requests to the owner of the store to evict its oldest messages, at the high watermark of the disk budget.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use super::stream::Stream;
use crate::{
    files::segment::Segment,
    format::block::Weight,
    limits::{ROOM_REST, ROOM_TIMEOUT},
    store::eviction::Room,
};

/// Part of the writer that asks for evictions, and lets publishers wait for them.
#[derive(Debug, Default)]
pub(super) struct Evictor {
    /// Time until which publishers wait for an eviction.
    making_room_until: Option<Instant>,
}

impl Evictor {
    /// Returns the time until which publishers wait for an eviction; `None` if they do not wait.
    pub(super) const fn making_room_until(&self) -> Option<Instant> {
        self.making_room_until
    }

    /// Requests the eviction of the messages in the oldest segments.
    pub(super) fn evict_oldest(&mut self, stream: &Stream) {
        let segments = stream.shared.segments.read();
        if segments.len() < stream.ledger.segments().count() {
            return; // the oldest segment is known only when all are open
        }
        let mut missing_bytes = stream.missing_bytes();
        let mut first_to_stay = 0;
        for segment in segments.values().take(segments.len() - 1) {
            first_to_stay += usize::from(missing_bytes > 0);
            missing_bytes = missing_bytes.saturating_sub(stream.charge(segment));
        }
        let mut base = segments.values().nth(first_to_stay).map(|segment| segment.about.base);
        let mut wanted: u64 = segments.keys().take(first_to_stay).map(|number| stream.ledger.live(*number).bytes).sum();
        if let Some((number, oldest)) = segments.first_key_value().filter(|(_, oldest)| stream.is_oversized(oldest)) {
            // The newest messages of an oversized segment stay, as many as there is room for. The estimate
            // assumes records of equal size.
            let bytes = stream.ledger.live(*number).bytes.max(1);
            wanted = bytes_to_evict(stream, oldest);
            let end = oldest.last().ok().flatten().map_or(stream.next_sequence, |(last, _)| last + 1);
            let stay = u128::from(end - oldest.about.base) * u128::from(bytes - wanted) / u128::from(bytes);
            base = Some(end - u64::try_from(stay).unwrap_or(0));
        }
        drop(segments);
        base.into_iter().for_each(|base| self.ask_for_room(stream, base, wanted));
    }

    /// Requests the eviction of one more segment, if there is one.
    pub(super) fn evict_more(&mut self, stream: &Stream) {
        let asked = stream.shared.room.lock().below;
        let segments = stream.shared.segments.read();
        let next = segments.values().zip(segments.values().skip(1)).find(|(_, next)| next.about.base > asked);
        let next = next.map(|(segment, next)| (next.about.base, bytes_to_evict(stream, segment)));
        drop(segments);
        next.into_iter().for_each(|(base, bytes)| self.ask_for_room(stream, base, bytes));
    }

    /// Requests `wanted` bytes from the owner. Evicting the messages below `below` would free them, but the owner may
    /// choose other messages. The request is repeated if the result was not enough.
    fn ask_for_room(&mut self, stream: &Stream, below: u64, wanted: u64) {
        let is_answered = stream.shared.has_evicted();
        let mut asked = stream.shared.room.lock();
        // An owner without anything to evict gets no second request for the same messages.
        let is_rested = || {
            stream.shared.has_freed.load(Ordering::Acquire)
                && asked.asked_at.is_none_or(|at| stream.now >= at + ROOM_REST)
        };
        if !stream.shared.options.load().evicts || (below <= asked.below && !(is_answered && is_rested())) {
            return;
        }
        // The active segment is left out, because its file stays in any case.
        let older = stream.ledger.segments().filter(|number| *number != stream.active_number);
        let end = older.map(|number| stream.ledger.range(number).end).max().unwrap_or(0);
        *asked = Arc::new(Room {
            number: asked.number + 1,
            below: below.max(asked.below),
            wanted: wanted.max(1),
            asked_at: Some(stream.now),
            end: end.min(stream.next_sequence),
        });
        drop(asked);
        self.set_making_room(stream, Some(stream.now + ROOM_TIMEOUT));
        stream.shared.call();
    }

    /// Makes publishers wait for an eviction until the given time, or ends their wait.
    pub(super) fn set_making_room(&mut self, stream: &Stream, until: Option<Instant>) {
        self.making_room_until = until;
        stream.shared.is_making_room.store(until.is_some(), Ordering::Release);
    }
}

/// Returns the bytes of records to evict so that a segment can go. Of an oversized segment, that is the excess and
/// one new segment more, because moved records do not fill their new segments to the last byte.
fn bytes_to_evict(stream: &Stream, segment: &Segment) -> u64 {
    let bytes = stream.ledger.live(segment.about.number).bytes;
    if !stream.is_oversized(segment) {
        return bytes;
    }
    let weight = Weight { row_bytes: bytes, file_bytes: stream.ledger.cost(segment.about.number) };
    bytes.min(weight.row_bytes_of(stream.oversized_excess() + stream.rotate_at()))
}
