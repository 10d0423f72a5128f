//! Writing of configuration files and keys, each as a whole or not at all.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt, chown},
    path::{Path, PathBuf},
};

/// Only the owner can write, and only the group of the service can read: the files contain passwords and keys.
pub(crate) const SERVICE_MODE: u32 = 0o640;

/// Writes a file, for a group if one is given. A file with other contents is kept as NAME.old.
pub(crate) fn place(path: &Path, bytes: &[u8], mode: u32, group: Option<u32>) -> io::Result<()> {
    let new = write_beside(path, bytes, mode, group)?;
    if fs::read(path).is_ok_and(|there| there != bytes) {
        fs::rename(path, with_ending(path, ".old"))?;
    }
    rename(&new, path)
}

/// Writes a file for its owner alone, and keeps no copy of its former secrets.
pub(crate) fn replace_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    rename(&write_beside(path, bytes, 0o600, None)?, path)
}

/// Writes and syncs a temporary file next to `path`, and returns its name.
pub(crate) fn write_beside(path: &Path, bytes: &[u8], mode: u32, group: Option<u32>) -> io::Result<PathBuf> {
    let new = with_ending(path, ".new");
    // An interrupted attempt may have left this file.
    let _ = fs::remove_file(&new);
    let mut file = File::options().write(true).create_new(true).mode(mode).open(&new)?;
    file.write_all(bytes)?;
    if let Some(group) = group
        && file.metadata()?.gid() != group
    {
        chown(&new, None, Some(group))?;
    }
    file.sync_all()?;
    Ok(new)
}

/// Renames a file, and syncs its directory.
pub(crate) fn rename(new: &Path, path: &Path) -> io::Result<()> {
    fs::rename(new, path)?;
    path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
}

pub(crate) fn with_ending(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    name.into()
}
