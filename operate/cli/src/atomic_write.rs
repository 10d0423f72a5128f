//! Atomic writes for configuration files and keys.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt, chown},
    path::{Path, PathBuf},
};

/// Writable only by the owner and readable by the service's group, because the files contain passwords and keys.
pub(crate) const SERVICE_MODE: u32 = 0o640;

/// Writes a file, setting its group if one is given. An existing file with different contents is kept as NAME.old.
pub(crate) fn place(path: &Path, bytes: &[u8], mode: u32, group: Option<u32>) -> io::Result<()> {
    let new = write_temp_file(path, bytes, mode, group)?;
    if fs::read(path).is_ok_and(|there| there != bytes) {
        fs::rename(path, with_suffix_appended(path, ".old"))?;
    }
    rename(&new, path)
}

/// Writes a file that only its owner can access, without keeping a copy of the old secrets.
pub(crate) fn replace_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    rename(&write_temp_file(path, bytes, 0o600, None)?, path)
}

/// Writes and syncs a temporary file next to `path`, and returns its name.
pub(crate) fn write_temp_file(path: &Path, bytes: &[u8], mode: u32, group: Option<u32>) -> io::Result<PathBuf> {
    let new = with_suffix_appended(path, ".new");
    // An interrupted attempt may have left this file behind.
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

/// Renames a file and syncs its directory.
pub(crate) fn rename(new: &Path, path: &Path) -> io::Result<()> {
    fs::rename(new, path)?;
    path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
}

pub(crate) fn with_suffix_appended(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    name.into()
}
