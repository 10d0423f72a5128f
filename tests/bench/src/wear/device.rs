//! Write counters for the block device that backs a directory. Per-process counters would miss the file system's own
//! writes.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use crate::error::BenchError;

/// Unit of the kernel's counters, regardless of the device's actual sector size.
const SECTOR_BYTES: u64 = 512;

/// A block device or partition.
#[derive(Debug)]
pub(super) struct Device {
    /// A directory on the device.
    folder: File,
    counters: PathBuf,
}

/// Writes to a device since boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Writes {
    pub(super) requests: u64,
    pub(super) bytes: u64,
}

impl Device {
    /// Finds the device that backs a directory.
    pub(super) fn of(directory: &Path) -> Result<Self, BenchError> {
        let wrong =
            |why: String| BenchError::Options(format!("cannot measure writes in {}: {why}", directory.display()));
        if !cfg!(target_os = "linux") {
            return Err(wrong("device write counters are only available on Linux".to_owned()));
        }
        let folder = File::open(directory).map_err(|error| wrong(error.to_string()))?;
        let number = folder.metadata().map_err(|error| wrong(error.to_string()))?.dev() as rustix::fs::Dev;
        let major = rustix::fs::major(number);
        let minor = rustix::fs::minor(number);
        let device = Self { folder, counters: format!("/sys/dev/block/{major}:{minor}/stat").into() };
        device.writes().map(|_| device).map_err(|_| BenchError::NoBlockDevice(directory.to_owned()))
    }

    /// Flushes the kernel's cache for the file system.
    pub(super) fn sync(&self) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        rustix::fs::syncfs(&self.folder)?;
        self.folder.sync_all()
    }

    pub(super) fn writes(&self) -> io::Result<Writes> {
        parse(&fs::read_to_string(&self.counters)?).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}

/// Parses the counters; see `Documentation/block/stat.rst` in the Linux source.
fn parse(line: &str) -> Option<Writes> {
    let field = |index: usize| line.split_ascii_whitespace().nth(index)?.parse::<u64>().ok();
    Some(Writes { requests: field(4)?, bytes: field(6)? * SECTOR_BYTES })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_extracts_write_counters() {
        let line = "     101        2     3000        4       50        6      800        8        0       10       11";
        assert_eq!(parse(line), Some(Writes { requests: 50, bytes: 409_600 }));
        assert_eq!(parse("1 2 3"), None);
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
    fn directory_without_block_device_is_rejected_with_hint() {
        let error = Device::of(Path::new("/proc")).unwrap_err();
        assert!(error.to_string().contains("/proc: no block device"), "{error}");
        assert!(error.hint().is_some_and(|hint| hint.contains("choose a directory")), "{error}");
    }
}
