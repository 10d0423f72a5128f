//! Counters of the block device under a folder. The counters of a process would miss the writes of the file system.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use crate::error::BenchError;

/// Unit of the kernel's counters, whatever the device's own sectors are.
const SECTOR_BYTES: u64 = 512;

/// A block device, or a partition.
#[derive(Debug)]
pub(super) struct Device {
    /// A folder on the device.
    folder: File,
    counters: PathBuf,
}

/// Writes of a device since the start of the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Writes {
    pub(super) requests: u64,
    pub(super) bytes: u64,
}

impl Device {
    /// Finds the device of a folder.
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

    /// Writes the kernel's cache of the file system.
    pub(super) fn sync(&self) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        rustix::fs::syncfs(&self.folder)?;
        self.folder.sync_all()
    }

    pub(super) fn writes(&self) -> io::Result<Writes> {
        parse(&fs::read_to_string(&self.counters)?).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}

/// Parses the counters; see `Documentation/block/stat.rst` of Linux.
fn parse(line: &str) -> Option<Writes> {
    let field = |index: usize| line.split_ascii_whitespace().nth(index)?.parse::<u64>().ok();
    Some(Writes { requests: field(4)?, bytes: field(6)? * SECTOR_BYTES })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_told_from_reads_and_merges() {
        let line = "     101        2     3000        4       50        6      800        8        0       10       11";
        assert_eq!(parse(line), Some(Writes { requests: 50, bytes: 409_600 }));
        assert_eq!(parse("1 2 3"), None);
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
    fn a_folder_without_a_device_is_refused_with_advice() {
        let error = Device::of(Path::new("/proc")).unwrap_err();
        assert!(error.to_string().contains("/proc: no block device"), "{error}");
        assert!(error.hint().is_some_and(|hint| hint.contains("choose a directory")), "{error}");
    }
}
