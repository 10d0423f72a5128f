//! Running backups, keyed by ID. A backup expires if nobody reads it.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use primer_diagnostic::Diagnostic;
use tokio::time::{Instant, sleep_until};

use super::limits::{BACKUPS_MAX, READER_TIMEOUT};

/// Values and their expiry times.
type Map<T> = Mutex<BTreeMap<String, (Arc<T>, Instant)>>;

#[derive(Debug)]
pub(super) struct BackupSlots<T>(Arc<Map<T>>);

impl<T> Default for BackupSlots<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T: Send + Sync + 'static> BackupSlots<T> {
    pub(super) fn insert(&self, id: &str, value: T) -> Result<(), Diagnostic> {
        let mut map = self.0.lock();
        if map.len() >= BACKUPS_MAX {
            return Err(Diagnostic::new(format!("concurrent backup limit reached ({BACKUPS_MAX})"))
                .with_hint("wait for a running backup to finish, then try again"));
        }
        map.insert(id.to_owned(), (Arc::new(value), Instant::now() + READER_TIMEOUT));
        primer::frontend::system::spawn(expire(Arc::downgrade(&self.0), id.to_owned()));
        Ok(())
    }

    /// Returns a value and extends its expiry time.
    pub(super) fn get(&self, id: &str) -> Result<Arc<T>, Diagnostic> {
        let mut map = self.0.lock();
        let (value, end) = map.get_mut(id).ok_or_else(|| {
            Diagnostic::new("backup not found: it has finished, or expired after a minute of inactivity")
                .with_hint("start a new backup")
        })?;
        *end = Instant::now() + READER_TIMEOUT;
        Ok(Arc::clone(value))
    }

    pub(super) fn remove(&self, id: &str) {
        let removed = self.0.lock().remove(id);
        drop(removed); // may close files, and so comes after the lock
    }
}

async fn expire<T: Send + Sync + 'static>(map: Weak<Map<T>>, id: String) {
    let end = || map.upgrade()?.lock().get(&id).map(|(_, end)| *end);
    while let Some(end) = end().filter(|end| *end > Instant::now()) {
        sleep_until(end).await;
    }
    if let Some(map) = map.upgrade() {
        BackupSlots(map).remove(&id);
    }
}
