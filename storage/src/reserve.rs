//! The file `RESERVE`: disk space that the store gives up on a full disk and takes back later.
//!
//! Without any free space, the store could neither record acknowledgements nor start the next segment, and so
//! never remove an old one: the disk would stay full. No messages are accepted until the reserve is back, because
//! they would use up the space.

use std::{
    io,
    time::{Duration, Instant},
};

use crate::{
    folder::Disk,
    limits::{REFILL_PAUSE_MAX, RESERVE_BYTES, RETRY_PAUSE},
    segment::{SegmentError, of_io},
};

/// Name of the file.
pub(crate) const NAME: &str = "RESERVE";

const PIECE_BYTES: usize = 64 << 10;
const _: () = assert!(RESERVE_BYTES.is_multiple_of(PIECE_BYTES as u64), "the reserve consists of whole pieces");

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
    pub(crate) fn open(disk: &dyn Disk) -> Self {
        let is_there = disk.open(NAME, false).is_ok_and(|file| file.len().is_ok_and(|len| len == RESERVE_BYTES));
        let try_at = (!is_there).then(Instant::now);
        let mut reserve = Self { is_there, lacks_room: false, try_at, pause: RETRY_PAUSE };
        reserve.refill(disk);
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
    pub(crate) fn give_up(&mut self, disk: &dyn Disk) {
        self.lacks_room = true;
        self.try_at = Some(Instant::now() + RETRY_PAUSE);
        if std::mem::take(&mut self.is_there) {
            tracing::warn!("the disk is full: the reserve is given up, for what makes room");
            remove(disk);
        }
    }

    /// Schedules an attempt to create the reserve now, because the store has removed a file.
    pub(crate) fn room_was_made(&mut self) {
        self.pause = RETRY_PAUSE;
        if self.try_at.is_some() {
            self.try_at = Some(Instant::now());
        }
    }

    /// Tries to create the file if an attempt is due.
    pub(crate) fn refill(&mut self, disk: &dyn Disk) {
        if self.try_at.is_none_or(|at| Instant::now() < at) {
            return;
        }
        match make(disk) {
            Ok(()) => (self.is_there, self.lacks_room, self.try_at, self.pause) = (true, false, None, RETRY_PAUSE),
            Err(error) => {
                tracing::debug!(%error, "there is no room for the reserve");
                remove(disk);
                self.lacks_room = matches!(of_io(&error), SegmentError::DiskFull);
                self.try_at = Some(Instant::now() + self.pause);
                self.pause = (self.pause * 2).min(REFILL_PAUSE_MAX);
            }
        }
    }
}

/// Removes the file. A start on a full disk also does this.
pub(crate) fn remove(disk: &dyn Disk) {
    if let Err(error) = disk.remove(NAME).and_then(|()| disk.sync()) {
        tracing::debug!(%error, "the reserve cannot be removed");
    }
}

/// Creates the file with random content. A file of the right length is not enough, because some file systems store no
/// blocks for zeros or compress repeated data.
fn make(disk: &dyn Disk) -> io::Result<()> {
    let file = disk.open(NAME, true)?;
    let (mut piece, mut word) = (vec![0; PIECE_BYTES], 0x9E37_79B9_7F4A_7C15_u64);
    let mut fill = || {
        file.set_len(RESERVE_BYTES)?;
        for at in (0..RESERVE_BYTES).step_by(PIECE_BYTES) {
            for bytes in piece.chunks_exact_mut(8) {
                word ^= word << 13;
                word ^= word >> 7;
                word ^= word << 17;
                bytes.copy_from_slice(&word.to_le_bytes());
            }
            file.write(at, &piece)?;
        }
        file.sync_data()
    };
    let filled = fill();
    file.close()?;
    filled.and_then(|()| disk.sync())
}
