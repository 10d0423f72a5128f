//! Atomic store replacement. After a crash, either the old store or the new one is complete. See
//! [`replacement`](crate::files::replacement) for the steps.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    disk::Disk,
    files::{
        folder::Folder,
        folder::sync_directory,
        identity,
        replacement::{BUILDING, NEXT, finish, remove_all},
        segment::{CommitRows, FORMAT, SegmentHeader, SegmentOpener},
    },
    limits::ACTIVE_CACHE_BYTES,
    options::Options,
    recover::OpenError,
    stats::StoreCounters,
    store::Store,
};

/// A store under construction. Removed on drop, unless [`take_place`](Self::take_place) was called.
#[derive(Debug)]
pub struct StagedStore {
    directory: PathBuf,
    place: PathBuf,
}

impl StagedStore {
    /// Creates an empty subdirectory for the new store in a data directory. The caller must have [locked](Folder::take)
    /// the data directory.
    ///
    /// # Errors
    /// Returns an error if the directory cannot be created.
    pub fn begin(directory: &Path) -> io::Result<Self> {
        let place = directory.join(BUILDING);
        remove_all(&place)?;
        fs::create_dir(&place)?;
        Ok(Self { directory: directory.to_owned(), place })
    }

    /// Returns the new store's directory.
    ///
    /// # Errors
    /// Returns an error if the directory cannot be locked.
    pub(crate) fn disk(&self) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::new(Folder::take(&self.place).map_err(io::Error::other)?))
    }

    /// Creates and opens the new store with the given incarnation.
    ///
    /// # Errors
    /// Returns an error if the directory is not writable.
    pub fn store(&self, options: Options, incarnation: u64) -> Result<Store, OpenError> {
        let disk = self.disk().map_err(OpenError::Disk)?;
        let unwritable = |error: String| OpenError::Unwritable(error);
        let salt = disk.new_salt();
        identity::write(&*disk, FORMAT, salt).map_err(|error| unwritable(error.to_string()))?;
        let stats = Arc::new(StoreCounters::default());
        let opener = SegmentOpener::new(Arc::clone(&disk), stats, options.segment_bytes(), salt);
        let about = SegmentHeader { salt, number: 1, base: 1, parts: Some(0), incarnation, next_queue: 0, damaged: 0 };
        let created = opener.make(about, &[], CommitRows::default(), ACTIVE_CACHE_BYTES);
        drop(created.map_err(|error| unwritable(error.to_string()))?);
        Store::open(disk, options, None, &mut |_, _| {}).map(|(store, ..)| store)
    }

    /// Replaces the store in the data directory. Both stores must be closed.
    ///
    /// # Errors
    /// Returns an error if a file cannot be renamed or removed. The directory then contains the old store, or a new one
    /// that is completed when the directory is next used.
    pub fn take_place(self) -> io::Result<()> {
        sync_directory(&self.place)?;
        fs::rename(&self.place, self.directory.join(NEXT))?;
        sync_directory(&self.directory)?;
        finish(&self.directory)
    }
}

impl Drop for StagedStore {
    fn drop(&mut self) {
        if let Err(error) = remove_all(&self.place) {
            tracing::warn!(path = %self.place.display(), %error, "failed to remove incomplete store");
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use primer_scratch::ScratchDir;

    use super::*;
    use crate::files::replacement::{MOVING, each_file};

    /// Creates a directory with an old and a new store, as a crash would leave it.
    fn folder(name: &str, place: Option<&str>, has_old: bool, moved: bool) -> ScratchDir {
        let directory = ScratchDir::new(name);
        fs::write(directory.join("LOCK"), "").unwrap();
        fs::write(directory.join("0000000001.redb.damaged-1"), "aside").unwrap();
        if has_old {
            fs::write(directory.join("0000000001.redb"), "old").unwrap();
            fs::write(directory.join("0000000003.redb"), "old").unwrap();
            fs::write(directory.join("STORE"), "old").unwrap();
            fs::write(directory.join("SEGMENTS"), "old").unwrap();
        }
        if let Some(place) = place {
            fs::create_dir(directory.join(place)).unwrap();
            fs::write(directory.join(place).join("LOCK"), "").unwrap();
            fs::write(directory.join(place).join("0000000001.redb"), "new").unwrap();
            fs::write(directory.join(place).join("0000000002.redb"), "new").unwrap();
            fs::write(directory.join(place).join("STORE"), "new").unwrap();
            if moved {
                fs::rename(directory.join(place).join("0000000001.redb"), directory.join("0000000001.redb")).unwrap();
            }
        }
        directory
    }

    fn segments(directory: &Path) -> Vec<(String, String)> {
        let mut found = Vec::new();
        each_file(directory, |name, path| {
            found.push((name.to_owned(), fs::read_to_string(path)?));
            Ok(())
        })
        .unwrap();
        found.sort();
        assert!(directory.join("0000000001.redb.damaged-1").exists(), "quarantined files must be kept");
        assert_eq!(fs::read_dir(directory).unwrap().count(), found.len() + 2, "stray files were left behind");
        found
    }

    #[test]
    fn interrupted_replacement_leaves_old_or_new_store() {
        let of = |names: &[&str], content: &str| -> Vec<(String, String)> {
            names.iter().map(|name| ((*name).to_owned(), content.to_owned())).collect()
        };
        let old = of(&["0000000001.redb", "0000000003.redb", "SEGMENTS", "STORE"], "old");
        let new = of(&["0000000001.redb", "0000000002.redb", "STORE"], "new");
        for (case, place, has_old, moved, expected) in [
            ("a", None, true, false, &old),
            ("b", Some(BUILDING), true, false, &old),
            ("c", Some(NEXT), true, false, &new),
            ("d", Some(NEXT), false, false, &new),
            ("e", Some(MOVING), false, false, &new),
            ("f", Some(MOVING), false, true, &new),
        ] {
            let directory = folder(case, place, has_old, moved);
            finish(&directory).unwrap();
            assert_eq!(&segments(&directory), expected, "case {case}");
        }
    }

    /// Regression: a user-created directory was mistaken for the new store, and the old store was removed.
    #[test]
    fn unrelated_staging_directory_does_not_replace_store() {
        let directory = folder("stray", None, true, false);
        for junk in [None, Some("notes.txt"), Some("STORE"), Some("0000000009.redb")] {
            fs::create_dir_all(directory.join(NEXT)).unwrap();
            if let Some(junk) = junk {
                fs::write(directory.join(NEXT).join(junk), "mine").unwrap();
            }
            finish(&directory).unwrap();
            for name in ["0000000001.redb", "0000000003.redb", "STORE", "SEGMENTS"] {
                assert_eq!(fs::read_to_string(directory.join(name)).unwrap(), "old", "{junk:?}");
            }
            assert!(junk.is_none_or(|junk| directory.join(NEXT).join(junk).exists()), "{junk:?}");
            remove_all(&directory.join(NEXT)).unwrap();
        }
    }
}
