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
    stats::StoreCounters,
};

/// Converts the named file to the next format, or does nothing if the file needs no change. It must change the file
/// atomically, accept a file that is already converted, and leave a corrupt file to recovery.
type Step = fn(&SegmentOpener, &str) -> Result<(), SegmentError>;

/// The step from each older format, oldest first. Raising [`FORMAT`] does not compile without a new step.
const STEPS: [Step; (FORMAT - *FORMATS.start()) as usize] = [from_format_5];

/// Migrates the store on `disk` to the current format, and returns the format that it had.
///
/// # Errors
/// Fails without changing anything if the format is unsupported. After a disk error, the call may be repeated.
pub(crate) fn migrate(disk: &Arc<dyn Disk>, options: &Options, stats: &Arc<StoreCounters>) -> Result<u8, OpenError> {
    let identity = read_identity(&**disk)?;
    let found = match identity {
        Some((format, _)) => format,
        None => oldest_segment_format(disk, options)?,
    };
    let salt = identity.map(|(_, salt)| salt);
    let opener = SegmentOpener::new(Arc::clone(disk), Arc::clone(stats), options.segment_bytes(), salt.unwrap_or(0));
    for (from, step) in FORMATS.zip(STEPS).filter(|(from, _)| *from >= found) {
        let to = from + 1;
        tracing::info!(from, to, "migrating data directory; older builds will no longer open it");
        let mut names = disk.list().map_err(OpenError::Disk)?;
        // Segments go last, so that an older build never trusts the summary of a converted segment.
        names.sort_by_cached_key(|name| (segment::number_of(name), name.clone()));
        let total = segment_numbers(&names).len();
        let (others, segments) = names.split_at(names.len() - total);
        for name in others {
            write_with_reserve(&**disk, name, || step(&opener, name))?;
        }
        for (done, name) in (1_usize..).zip(segments) {
            write_with_reserve(&**disk, name, || step(&opener, name))?;
            tracing::info!(file = name, done, total, "migrated segment");
        }
        // If `STORE` is lost, recovery recreates it once it knows the salt.
        if let Some(salt) = salt {
            let write = || identity::write(&**disk, to, salt).map_err(|error| classify_io_error(&error));
            write_with_reserve(&**disk, identity::NAME, write)?;
        }
        tracing::info!(format = to, "migrated data directory");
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
fn write_with_reserve(
    disk: &dyn Disk,
    name: &str,
    write: impl Fn() -> Result<(), SegmentError>,
) -> Result<(), OpenError> {
    let mut result = write();
    if matches!(result, Err(SegmentError::DiskFull)) {
        reserve::remove(disk);
        result = write();
    }
    result.map_err(|error| match error {
        SegmentError::UnknownFormat { found } => unknown_format(name, found),
        error => OpenError::Unwritable(format!("failed to migrate {name}: {error}")),
    })
}

/// Format 6 only adds to the rows of format 5, so a segment just needs the new number. Summaries have a new layout, and
/// the writer rebuilds missing ones.
fn from_format_5(opener: &SegmentOpener, name: &str) -> Result<(), SegmentError> {
    if summary::number_of(name).is_some() {
        let removed: io::Result<()> = opener.disk.remove(name).and_then(|()| opener.disk.sync());
        return removed.map_err(|error| classify_io_error(&error));
    }
    let Some(number) = segment::number_of(name) else { return Ok(()) };
    let result = match opener.open_verified(number, READ_CACHE_BYTES) {
        Ok(segment) if segment.format()? == 5 => segment.set_format(6),
        // Recovery retries, and then salvages the file or fails.
        Ok(_) | Err(SegmentError::Failed(_) | SegmentError::Io(_)) => Ok(()),
        Err(error) => Err(error),
    };
    match result {
        // The file has no page to spare. Its rows are valid in both formats.
        Err(SegmentError::Bound) => Ok(()),
        result => result,
    }
}
