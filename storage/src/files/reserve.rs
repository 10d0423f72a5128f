//! The `RESERVE` file: disk space that the store releases when the disk is full and reclaims later.
//!
//! Without any free space, the store could neither record acknowledgements nor start a new segment. It could then never
//! remove an old one, and the disk would stay full. Messages are rejected until the reserve is restored, because they
//! would use up its space.

use std::time::{Duration, Instant};

use super::segment::{SegmentError, classify_io_error};
use crate::{
    disk::{self, Disk},
    limits::{REFILL_PAUSE_MAX, RESERVE_BYTES, RETRY_PAUSE},
};

pub(crate) const NAME: &str = "RESERVE";

#[derive(Debug)]
pub(crate) struct Reserve {
    exists: bool,
    /// True if the file is missing because the disk is full.
    is_disk_full: bool,
    try_at: Option<Instant>,
    pause: Duration,
}

impl Reserve {
    /// Looks for a reserve left by an earlier process. If there is none, tries to create it, so that the writer detects
    /// a full disk before its first write.
    pub(crate) fn open(disk: &dyn Disk, now: Instant) -> Self {
        let exists = disk.open(NAME, false).is_ok_and(|file| file.len().is_ok_and(|len| len == RESERVE_BYTES));
        let try_at = (!exists).then_some(now);
        let mut reserve = Self { exists, is_disk_full: false, try_at, pause: RETRY_PAUSE };
        reserve.refill(disk, now);
        reserve
    }

    /// Returns true while messages are rejected because they would use the reserve's space.
    pub(crate) const fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }

    /// Returns the time of the next attempt to create the file.
    pub(crate) const fn try_at(&self) -> Option<Instant> {
        self.try_at
    }

    /// Releases the reserve because the disk is full.
    pub(crate) fn give_up(&mut self, disk: &dyn Disk, now: Instant) {
        self.is_disk_full = true;
        self.try_at = Some(now + RETRY_PAUSE);
        if std::mem::take(&mut self.exists) {
            tracing::warn!("disk is full; releasing reserved space for cleanup");
            remove(disk);
        }
    }

    /// Schedules an immediate attempt to recreate the reserve, because the store has removed a file.
    pub(crate) fn on_space_freed(&mut self, now: Instant) {
        self.pause = RETRY_PAUSE;
        if self.try_at.is_some() {
            self.try_at = Some(now);
        }
    }

    /// Tries to create the file if an attempt is due.
    pub(crate) fn refill(&mut self, disk: &dyn Disk, now: Instant) {
        if self.try_at.is_none_or(|at| now < at) {
            return;
        }
        match disk::create_prefilled_file(disk, NAME, RESERVE_BYTES) {
            Ok(()) => {
                self.exists = true;
                self.is_disk_full = false;
                self.try_at = None;
                self.pause = RETRY_PAUSE;
            }
            Err(error) => {
                tracing::debug!(%error, "failed to reserve disk space");
                self.is_disk_full = matches!(classify_io_error(&error), SegmentError::DiskFull);
                self.try_at = Some(now + self.pause);
                self.pause = (self.pause * 2).min(REFILL_PAUSE_MAX);
            }
        }
    }
}

/// Removes the file. Also used when starting up on a full disk.
pub(crate) fn remove(disk: &dyn Disk) {
    disk::remove(disk, NAME);
}
