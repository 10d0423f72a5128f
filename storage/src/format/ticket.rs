//! Tickets track messages on their way to disk: first the number of remaining destinations, then the location in the
//! store.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    task::Waker,
};

/// Mask for the phase in the two highest bits. The phase determines the meaning of the other bits.
const PHASE: u64 = 0b11 << 62;
/// Phase before the writer takes the message. The other bits count the remaining destinations.
const WAITING: u64 = 0;
/// Phase while the writer is processing the message.
const TAKEN: u64 = 1 << 62;
/// Phase after the write. The other bits are the sequence number.
const WRITTEN: u64 = 2 << 62;
/// Phase of a rejected message, which is not stored anywhere.
const WITHDRAWN: u64 = 3 << 62;

/// Tracks a message's write. Shared by all queues that hold the message.
#[derive(Debug, Default)]
pub struct Ticket {
    word: AtomicU64,
    len: AtomicU32,
    /// Number of destinations that are expected to release the message shortly.
    expected_releases: AtomicU32,
    /// The writer's waker, if it is waiting for the last release.
    watcher: OnceLock<Waker>,
}

impl Ticket {
    /// Creates a ticket with no destinations.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a destination. Must be called before the message is submitted.
    pub fn add(&self) {
        self.word.fetch_add(1, Ordering::AcqRel);
    }

    /// Returns the record's sequence number and length in bytes, once the message is written. An awaited record is also
    /// synced by then.
    #[must_use]
    pub fn written(&self) -> Option<(u64, u32)> {
        let word = self.word.load(Ordering::Acquire);
        (word & PHASE == WRITTEN).then(|| (word & !PHASE, self.len.load(Ordering::Relaxed)))
    }

    /// Returns true if the store rejected the message after it was queued.
    #[must_use]
    pub fn is_withdrawn(&self) -> bool {
        self.word.load(Ordering::Acquire) & PHASE == WITHDRAWN
    }

    /// Returns true if all destinations released the message before it was written. The store then has no record of it,
    /// and no change needs to refer to it.
    #[must_use]
    pub fn is_unwanted(&self) -> bool {
        self.word.load(Ordering::Acquire) == 0
    }

    /// Releases one destination before the writer takes the message. Returns false if the writer already has it, in
    /// which case the release must be submitted.
    pub(crate) fn release_unwritten(&self) -> bool {
        let settle = |word: u64| (word & PHASE == WAITING && word > 0).then(|| word - 1);
        let before = self.word.try_update(Ordering::AcqRel, Ordering::Acquire, settle);
        if before == Ok(1) {
            self.watcher.get().into_iter().for_each(Waker::wake_by_ref);
        }
        before.is_ok()
    }

    /// Counts a fast destination, which is expected to release the message shortly.
    pub(crate) fn expect_release(&self) {
        self.expected_releases.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn expected_releases(&self) -> u32 {
        self.expected_releases.load(Ordering::Relaxed)
    }

    /// Registers `waker` to be woken on the last release. Returns false if that has already happened.
    pub(crate) fn watch(&self, waker: &Waker) -> bool {
        self.watcher.get_or_init(|| waker.clone());
        // Use a read-modify-write, so that a later release sees the watcher.
        self.word.fetch_add(0, Ordering::AcqRel) != 0
    }

    /// Claims the message for the writer and returns the number of remaining destinations. A message without
    /// destinations is not claimed.
    pub(crate) fn take(&self) -> u32 {
        let take = |word: u64| (word & PHASE == WAITING && word > 0).then_some(TAKEN | word);
        self.word.try_update(Ordering::AcqRel, Ordering::Acquire, take).map_or(0, |word| word as u32)
    }

    pub(crate) fn set_written(&self, sequence: u64, len: u32) {
        assert!(self.word.load(Ordering::Relaxed) & PHASE != WRITTEN, "a message must be written only once");
        self.len.store(len, Ordering::Relaxed);
        self.word.store(WRITTEN | sequence, Ordering::Release);
    }

    /// Marks the message as rejected, unless all destinations have released it or it is durable.
    pub(crate) fn withdraw(&self) {
        let withdraw = |word: u64| (word & PHASE == TAKEN || word & PHASE == WAITING && word > 0).then_some(WITHDRAWN);
        // A message without destinations keeps its phase.
        let _ = self.word.try_update(Ordering::AcqRel, Ordering::Acquire, withdraw);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fully_released_ticket_is_not_taken() {
        let ticket = Ticket::new();
        ticket.add();
        ticket.add();
        assert!(ticket.release_unwritten());
        assert!(ticket.release_unwritten());
        assert_eq!(ticket.take(), 0);
        assert!(!ticket.release_unwritten(), "nothing should be left to release");
    }

    #[test]
    fn ticket_cannot_be_released_or_withdrawn_after_take() {
        let ticket = Ticket::new();
        ticket.add();
        ticket.add();
        assert!(ticket.release_unwritten());
        assert_eq!(ticket.take(), 1);
        assert!(!ticket.release_unwritten());
        assert_eq!(ticket.written(), None);
        ticket.set_written(77, 5);
        assert_eq!(ticket.written(), Some((77, 5)));
        ticket.withdraw();
        assert!(!ticket.is_withdrawn(), "a durable message must not be withdrawn");
    }
}
