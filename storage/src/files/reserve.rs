//! The file `RESERVE`: disk space that the store gives up on a full disk and takes back later.
//!
//! Without any free space, the store could neither record acknowledgements nor start the next segment, and so
//! never remove an old one: the disk would stay full. No messages are accepted until the reserve is back, because
//! they would use up the space.

use std::time::{Duration, Instant};

use super::segment::{SegmentError, of_io};
use crate::{
    disk::{self, Disk},
    limits::{REFILL_PAUSE_MAX, RESERVE_BYTES, RETRY_PAUSE},
};

/// Name of the file.
pub(crate) const NAME: &str = "RESERVE";

/// State of the reserve.
#[derive(Debug)]
pub(crate) struct Reserve {
    is_there: bool,
    /// True if the file is missing because the disk is full.
    lacks_room: bool,
    try_at: Option<Instant>,
    pause: Duration,
}

impl Reserve {
    /// Looks for the reserve of an earlier process. If there is none, tries to create the file, so that the writer
    /// knows of a full disk before its first write.
    pub(crate) fn open(disk: &dyn Disk, now: Instant) -> Self {
        let is_there = disk.open(NAME, false).is_ok_and(|file| file.len().is_ok_and(|len| len == RESERVE_BYTES));
        let try_at = (!is_there).then_some(now);
        let mut reserve = Self { is_there, lacks_room: false, try_at, pause: RETRY_PAUSE };
        reserve.refill(disk, now);
        reserve
    }

    /// Returns true while messages are refused, because they would use the space of the reserve.
    pub(crate) const fn lacks_room(&self) -> bool {
        self.lacks_room
    }

    /// Returns the time of the next attempt to create the file.
    pub(crate) const fn try_at(&self) -> Option<Instant> {
        self.try_at
    }

    /// Gives up the reserve, because the disk is full.
    pub(crate) fn give_up(&mut self, disk: &dyn Disk, now: Instant) {
        self.lacks_room = true;
        self.try_at = Some(now + RETRY_PAUSE);
        if std::mem::take(&mut self.is_there) {
            tracing::warn!("disk is full; releasing reserved space for cleanup");
            remove(disk);
        }
    }

    /// Schedules an attempt to create the reserve now, because the store has removed a file.
    pub(crate) fn room_was_made(&mut self, now: Instant) {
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
        match disk::make_filled(disk, NAME, RESERVE_BYTES) {
            Ok(()) => {
                self.is_there = true;
                self.lacks_room = false;
                self.try_at = None;
                self.pause = RETRY_PAUSE;
            }
            Err(error) => {
                tracing::debug!(%error, "failed to reserve disk space");
                self.lacks_room = matches!(of_io(&error), SegmentError::DiskFull);
                self.try_at = Some(now + self.pause);
                self.pause = (self.pause * 2).min(REFILL_PAUSE_MAX);
            }
        }
    }
}

/// Removes the file. A start on a full disk also does this.
pub(crate) fn remove(disk: &dyn Disk) {
    disk::remove(disk, NAME);
}
