//! Temporary directories for the workspace's tests.

use std::fs;
use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// Temporary directory that is removed on drop, unless the thread is panicking.
///
/// On a file system error, methods panic with the offending path.
#[derive(Debug)]
pub struct ScratchDir(PathBuf);

impl ScratchDir {
    /// Creates an empty directory with a unique path that contains `name`.
    ///
    /// # Panics
    /// Panics if the directory cannot be created.
    #[must_use]
    #[track_caller]
    pub fn new(name: &str) -> Self {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        // On macOS, the default temporary directory is behind a symlink, and is so long that it leaves little room in a
        // socket path.
        let parent = if cfg!(target_os = "macos") { "/private/tmp".into() } else { std::env::temp_dir() };
        let path = parent.join(format!("primer-{name}-{}-{number}", std::process::id()));
        // Remove any directory left by an earlier process with the same PID. Usually there is none.
        let _ = fs::remove_dir_all(&path);
        or_panic(&path, fs::create_dir_all(&path));
        Self(path)
    }

    /// Path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the path of a file in the directory. Does not create the file.
    #[must_use]
    pub fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Returns the path of a file in the directory as a string, for command lines and config files.
    ///
    /// # Panics
    /// Panics if the path is not valid UTF-8.
    #[must_use]
    #[track_caller]
    pub fn arg(&self, name: &str) -> String {
        let path = self.file(name);
        path.to_str().unwrap_or_else(|| panic!("{} is not valid UTF-8", path.display())).to_owned()
    }

    /// Writes a file and returns its path. Creates missing parent directories and overwrites an existing file.
    ///
    /// # Panics
    /// Panics if the file cannot be written.
    #[track_caller]
    pub fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> PathBuf {
        let path = self.file(name);
        if let Some(parent) = path.parent() {
            or_panic(parent, fs::create_dir_all(parent));
        }
        or_panic(&path, fs::write(&path, contents));
        path
    }

    /// Replaces a file atomically, as editors do, by writing `NAME.part` and renaming it. The new inode makes the
    /// change detectable regardless of clock resolution.
    ///
    /// # Panics
    /// Panics if the file cannot be written.
    #[track_caller]
    pub fn replace(&self, name: &str, contents: impl AsRef<[u8]>) {
        let part = self.write(&format!("{name}.part"), contents);
        or_panic(&part, fs::rename(&part, self.file(name)));
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            // The test may have already removed the directory.
            let _ = fs::remove_dir_all(&self.0);
        }
    }
}

impl Deref for ScratchDir {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.0
    }
}

impl AsRef<Path> for ScratchDir {
    fn as_ref(&self) -> &Path {
        &self.0
    }
}

#[track_caller]
fn or_panic<T>(path: &Path, result: io::Result<T>) -> T {
    result.unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_are_empty_distinct_and_removed() {
        let first = ScratchDir::new("same");
        let second = ScratchDir::new("same");
        assert!(first.path() != second.path() && first.arg("").contains("same"));
        assert_eq!(fs::read_dir(&first).map(Iterator::count).ok(), Some(0));
        let file = first.write("a/b", "first");
        first.replace("a/b", "second");
        assert_eq!(fs::read_to_string(&file).ok().as_deref(), Some("second"));
        assert_eq!(fs::read_dir(first.file("a")).map(Iterator::count).ok(), Some(1));
        drop(first);
        assert!(!file.exists() && second.exists());
    }

    #[test]
    fn directory_is_kept_on_panic() {
        let directory = ScratchDir::new("failed");
        let path = directory.path().to_owned();
        let failed = std::thread::spawn(move || {
            let _directory = directory;
            panic!("on purpose");
        });
        assert!(failed.join().is_err() && path.exists());
        assert!(fs::remove_dir(path).is_ok());
    }
}
