//! A value that multiple tasks can watch for changes.
//!
//! Tokio's `watch` channel wakes its receivers in an order that depends on tokio's random numbers, which a simulator
//! can't seed. Here, tasks wake in the order in which they started waiting.

use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::Notify;

/// A value, and the tasks that wait for it to change.
#[derive(Debug, Default)]
pub(crate) struct WatchedValue<T> {
    value: RwLock<T>,
    changed: Notify,
}

impl<T> WatchedValue<T> {
    /// Changes the value, and wakes the waiting tasks if `change` returns true.
    pub(crate) fn update(&self, change: impl FnOnce(&mut T) -> bool) {
        let has_changed = change(&mut self.value.write());
        if has_changed {
            self.changed.notify_waiters();
        }
    }

    /// Replaces the value, and wakes the waiting tasks.
    pub(crate) fn set(&self, value: T) {
        let old = std::mem::replace(&mut *self.value.write(), value);
        drop(old); // outside of the lock
        self.changed.notify_waiters();
    }

    /// Returns the value, which cannot change while it is borrowed.
    pub(crate) fn borrow(&self) -> RwLockReadGuard<'_, T> {
        self.value.read()
    }

    /// Waits until `condition` returns true for the value.
    pub(crate) async fn wait_for(&self, mut condition: impl FnMut(&T) -> bool) {
        loop {
            // Register before checking the value, so that a change in between isn't missed.
            let changed = self.changed.notified();
            if condition(&self.borrow()) {
                return;
            }
            changed.await;
        }
    }
}
