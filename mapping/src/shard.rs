//! Shards for data touched by each call, so that threads calling the same rule do not contend.

use std::{
    cell::Cell,
    sync::atomic::{AtomicUsize, Ordering},
};

/// Number of shards. Additional threads share them.
pub(crate) const SHARDS: usize = 4;

/// Returns the current thread's shard.
pub(crate) fn shard() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static MINE: Cell<usize> = const { Cell::new(usize::MAX) };
    }
    MINE.with(|mine| {
        if mine.get() == usize::MAX {
            mine.set(NEXT.fetch_add(1, Ordering::Relaxed) % SHARDS);
        }
        mine.get()
    })
}
