//! Detects changed files without reading them.

use std::{fs, io, os::unix::fs::MetadataExt as _, path::Path};

/// A file's metadata. Symlinks are followed, because certificates are often renewed by repointing one.
#[derive(Debug, Clone, PartialEq, Eq)]
struct FileStamp(Option<FileMetadata>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct FileMetadata {
    device: u64,
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
    /// Time of the last inode change. Detects changes by tools that reset the modification time.
    changed: (i64, i64),
}

impl FileStamp {
    fn of(path: &Path) -> Self {
        let facts = |data: fs::Metadata| FileMetadata {
            device: data.dev(),
            inode: data.ino(),
            bytes: data.len(),
            modified: (data.mtime(), data.mtime_nsec()),
            changed: (data.ctime(), data.ctime_nsec()),
        };
        let metadata: io::Result<fs::Metadata> = fs::metadata(path);
        Self(metadata.ok().map(facts))
    }
}

/// The files' metadata when they were last read, and at the last check.
#[derive(Debug)]
pub(super) struct FileWatcher {
    read: Vec<FileStamp>,
    seen: Vec<FileStamp>,
}

impl FileWatcher {
    pub(super) fn new<'a>(files: impl Iterator<Item = &'a Path>) -> Self {
        let read: Vec<_> = files.map(FileStamp::of).collect();
        Self { seen: read.clone(), read }
    }

    /// Records the metadata of files that are about to be read.
    pub(super) fn take<'a>(&mut self, files: impl Iterator<Item = &'a Path>) {
        *self = Self::new(files);
    }

    /// Returns true if the files have changed since they were read, but not since the last check, which means none is
    /// still being written.
    pub(super) fn poll_changed<'a>(&mut self, files: impl Iterator<Item = &'a Path>) -> bool {
        let now: Vec<_> = files.map(FileStamp::of).collect();
        let is_steady = now == self.seen;
        let is_new = now != self.read;
        self.seen = now;
        is_steady && is_new
    }
}

#[cfg(test)]
mod tests {
    use primer_harness::ScratchDir;

    use super::*;

    #[test]
    fn change_is_reported_once_stable() {
        let folder = ScratchDir::new("two");
        let file = folder.file("a");
        fs::write(&file, "1").unwrap();
        let files = || [file.as_path()].into_iter();
        let mut watch = FileWatcher::new(files());
        assert!(!watch.poll_changed(files()));
        fs::write(&file, "22").unwrap();
        assert!(!watch.poll_changed(files()), "the file may be partially written");
        fs::write(&file, "333").unwrap();
        assert!(!watch.poll_changed(files()), "it was");
        assert!(watch.poll_changed(files()));
        assert!(watch.poll_changed(files()), "the change must be reported until it is taken");
        watch.take(files());
        assert!(!watch.poll_changed(files()) && !watch.poll_changed(files()));
    }

    #[test]
    fn retargeted_symlink_is_detected() {
        let folder = ScratchDir::new("link");
        let first = folder.file("1");
        let second = folder.file("2");
        let link = folder.file("current");
        fs::write(&first, "same").unwrap();
        fs::write(&second, "same").unwrap();
        std::os::unix::fs::symlink(&first, &link).unwrap();
        let files = || [link.as_path()].into_iter();
        let mut watch = FileWatcher::new(files());
        fs::remove_file(&link).unwrap();
        assert!(!watch.poll_changed(files()), "a briefly missing file must not be reported");
        std::os::unix::fs::symlink(&second, &link).unwrap();
        assert!(!watch.poll_changed(files()));
        assert!(watch.poll_changed(files()));
    }

    #[test]
    fn reverted_change_is_ignored() {
        let folder = ScratchDir::new("back");
        let file = folder.file("a");
        let aside = folder.file("b");
        fs::write(&file, "1").unwrap();
        let missing = || [aside.as_path()].into_iter();
        let mut watch = FileWatcher::new(missing());
        fs::write(&aside, "1").unwrap();
        assert!(!watch.poll_changed(missing()));
        fs::remove_file(&aside).unwrap();
        assert!(!watch.poll_changed(missing()) && !watch.poll_changed(missing()));
    }
}
