//! A pool of output buffers, so idle connections hold no buffer and busy ones don't allocate on every turn.
//!
//! Each worker thread keeps a few buffers for reuse. A buffer may be taken on one thread and returned on another.

use std::cell::RefCell;

/// Number of buffers each worker keeps. The running connection uses two, and also delivers to some other connections.
const KEPT_MAX: usize = 16;

/// Capacity above which a buffer is not kept.
pub(crate) const KEPT_BYTES_MAX: usize = 64 * 1024;

thread_local! {
    static KEPT: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// Returns an empty buffer.
pub(crate) fn take() -> Vec<u8> {
    KEPT.with_borrow_mut(Vec::pop).unwrap_or_default()
}

/// Clears a buffer and returns it to the pool.
pub(crate) fn give(mut buffer: Vec<u8>) {
    if (1..=KEPT_BYTES_MAX).contains(&buffer.capacity()) {
        KEPT.with_borrow_mut(|kept| {
            if kept.len() < KEPT_MAX {
                buffer.clear();
                kept.push(buffer);
            }
        });
    }
}

/// Releases most of a buffer's unused capacity before a long wait.
pub(crate) fn shrink(buffer: &mut Vec<u8>) {
    if buffer.capacity() > 2 * buffer.len() + 1024 {
        buffer.shrink_to(buffer.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_reuses_cleared_buffers_up_to_limit() {
        give(vec![7; 100]);
        let taken = take();
        assert_eq!((taken.len(), taken.capacity()), (0, 100));
        assert_eq!(take().capacity(), 0, "the pool held only one buffer");
        give(vec![0; KEPT_BYTES_MAX + 1]);
        assert_eq!(take().capacity(), 0, "an oversized buffer must not be pooled");
        (0..2 * KEPT_MAX).for_each(|_| give(vec![0; 10]));
        assert_eq!((0..2 * KEPT_MAX).filter(|_| take().capacity() > 0).count(), KEPT_MAX);
    }

    #[test]
    fn shrink_releases_unused_capacity() {
        let mut buffer = Vec::with_capacity(50_000);
        buffer.extend_from_slice(&[1; 100]);
        shrink(&mut buffer);
        assert_eq!((buffer.len(), buffer.capacity()), (100, 100));
    }
}
