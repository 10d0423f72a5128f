//! Options that change while the program runs, and that readers use without a lock (docs/decisions/0081).

use std::{
    fmt,
    ops::Deref,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;

use crate::limits::LIVE_PAGES;

/// A value that an operator replaces now and then. Dereferencing yields the newest version, and writes to no shared
/// memory. Code that needs several fields of one version keeps the reference.
///
/// Earlier versions stay in memory as long as the `Live`, because readers may still refer to them.
pub struct Live<T> {
    /// Page `p` has the `2^p` versions from number `2^p` on.
    pages: [OnceLock<Box<[OnceLock<T>]>>; LIVE_PAGES],
    /// Number of the newest version, from 1.
    newest: AtomicUsize,
    writing: Mutex<()>,
}

/// Error of a [`Live`] that has no room for another version. The value has not changed.
#[derive(Debug, thiserror::Error)]
#[error("the options have changed {} times; a further change needs a restart", (1_u32 << LIVE_PAGES) - 2)]
pub struct TooManyChanges;

impl<T> Live<T> {
    /// Creates the first version.
    pub fn new(value: T) -> Self {
        let mut pages: [OnceLock<Box<[OnceLock<T>]>>; LIVE_PAGES] = Default::default();
        let first: Box<[OnceLock<T>]> = Box::new([OnceLock::from(value)]);
        pages[0] = OnceLock::from(first);
        Self { pages, newest: AtomicUsize::new(1), writing: Mutex::new(()) }
    }

    /// Replaces the value for all further reads.
    ///
    /// # Errors
    /// All pages are full.
    pub fn set(&self, value: T) -> Result<(), TooManyChanges> {
        let _writing = self.writing.lock();
        let number = self.newest.load(Ordering::Relaxed) + 1;
        let (page, slot) = place_of(number);
        let empty_page = || (0..1_usize << page).map(|_| OnceLock::new()).collect();
        let slots = self.pages.get(page).ok_or(TooManyChanges)?.get_or_init(empty_page);
        slots[slot].get_or_init(|| value);
        self.newest.store(number, Ordering::Release);
        Ok(())
    }
}

impl<T> Deref for Live<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        let (page, slot) = place_of(self.newest.load(Ordering::Acquire));
        match self.pages[page].get().and_then(|slots| slots[slot].get()) {
            Some(value) => value,
            None => unreachable!("a version is stored before its number"),
        }
    }
}

impl<T: fmt::Debug> fmt::Debug for Live<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        T::fmt(self, f)
    }
}

/// Returns the page of a version, and its slot in the page.
#[inline]
const fn place_of(number: usize) -> (usize, usize) {
    let page = number.ilog2() as usize;
    (page, number - (1 << page))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_version_is_read_and_stays_valid_until_the_pages_are_full() {
        let live = Live::new(1_usize);
        let first = &*live;
        let last = (1 << LIVE_PAGES) - 1;
        for number in 2..=last {
            live.set(number).expect("room for a version");
            assert_eq!(*live, number);
        }
        assert!(live.set(0).is_err());
        assert_eq!((*first, *live), (1, last));
    }
}
