//! Migrates a data directory from an older format, before recovery reads it (docs/design/storage.md#migrations).
//!
//! Each format has one [`Step`] that leads to the next. The step is called for every file, and then `STORE` gets the
//! next format. If the process dies before that, the next startup repeats the whole step.

use std::{io, sync::Arc};

use super::{OpenError, read_identity, segment_numbers, sources::unknown_format};
use crate::{
    disk::{Disk, view::DiskView},
    files::{
        identity, reserve,
        segment::{self, FORMAT, FORMATS, SegmentError, SegmentOpener, classify_io_error},
        summary,
    },
    limits::READ_CACHE_BYTES,
    options::Options,
};

/// Converts the named file to the next format, or does nothing if the file needs no change. It must change the file
/// atomically, accept a file that is already converted, and leave a corrupt file to recovery.
type Step = fn(&dyn Disk, &str) -> io::Result<()>;

/// The step from each older format, oldest first. Raising [`FORMAT`] does not compile without a new step.
const STEPS: [Step; (FORMAT - *FORMATS.start()) as usize] = [from_format_5];

/// Migrates the store on `disk` to the current format, and returns the format that it had.
///
/// # Errors
/// Fails without changing anything if the store's format is unsupported. After a disk error, the call may be repeated.
pub(crate) fn migrate(disk: &Arc<dyn Disk>, options: &Options) -> Result<u8, OpenError> {
    let identity = read_identity(&**disk)?;
    let found = match identity {
        Some((format, _)) => format,
        None => oldest_segment_format(disk, options)?,
    };
    let disk = &**disk;
    for (from, step) in FORMATS.zip(STEPS).filter(|(from, _)| *from >= found) {
        let to = from + 1;
        tracing::info!(from, to, "migrating store");
        for name in disk.list().map_err(OpenError::Disk)? {
            write_with_reserve(disk, &name, || step(disk, &name))?;
        }
        // If `STORE` is lost, recovery recreates it once it knows the salt.
        if let Some((_, salt)) = identity {
            write_with_reserve(disk, identity::NAME, || identity::write(disk, to, salt))?;
        }
    }
    Ok(found)
}

/// Returns the oldest format among the intact segments. Uses a view, because redb writes to every file that it opens.
fn oldest_segment_format(disk: &Arc<dyn Disk>, options: &Options) -> Result<u8, OpenError> {
    let view = DiskView::new(Arc::clone(disk)).map_err(OpenError::Disk)?;
    let numbers = segment_numbers(&view.list().map_err(OpenError::Disk)?);
    let opener = SegmentOpener::new(Arc::new(view), Arc::default(), options.segment_bytes(), 0);
    let mut oldest = FORMAT;
    for number in numbers {
        match opener.open_verified(number, READ_CACHE_BYTES).and_then(|segment| segment.format()) {
            Ok(format) => oldest = oldest.min(format),
            Err(SegmentError::UnknownFormat { found }) => return Err(unknown_format(&segment::name_of(number), found)),
            Err(_) => {} // recovery salvages the file
        }
    }
    Ok(oldest)
}

/// Runs `write`, which changes the named file. If the disk is full, removes the reserve and retries.
fn write_with_reserve(disk: &dyn Disk, name: &str, write: impl Fn() -> io::Result<()>) -> Result<(), OpenError> {
    let mut result = write();
    if result.as_ref().is_err_and(|error| matches!(classify_io_error(error), SegmentError::DiskFull)) {
        reserve::remove(disk);
        result = write();
    }
    result.map_err(|error| OpenError::Unwritable(format!("failed to migrate {name}: {error}")))
}

/// Format 6 only adds to the rows of format 5, so segments need no change. Summaries have a new layout. Recovery reads
/// the segments instead, logging its progress, and the writer then rebuilds the summaries.
fn from_format_5(disk: &dyn Disk, name: &str) -> io::Result<()> {
    if summary::number_of(name).is_some() {
        disk.remove(name)?;
        disk.sync()?;
    }
    Ok(())
}
