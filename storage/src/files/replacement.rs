//! The steps for atomically replacing a store, tracked by subdirectories of its data directory.
//!
//! ```text
//! next.building/  store under construction; removed if it was left behind
//! next/           complete store; the old files must be removed. The rename to this name is the commit
//! next.moving/    the old files are gone; the new segments are moved up one by one
//! ```
//!
//! The next process to use the directory resumes an interrupted replacement ([`finish`]).

use std::{fs, io, path::Path};

use super::{
    folder::sync_directory,
    identity, journal, manifest, mirror, reserve,
    segment::{is_unfinished, number_of},
    summary,
};

pub(crate) const BUILDING: &str = "next.building";

pub(crate) const NEXT: &str = "next";

pub(crate) const MOVING: &str = "next.moving";

/// Completes an interrupted replacement, and removes any partially built store.
pub(crate) fn finish(directory: &Path) -> io::Result<()> {
    let next = directory.join(NEXT);
    let moving = directory.join(MOVING);
    remove_all(&directory.join(BUILDING))?;
    if is_folder(&next) && !is_store(&next)? {
        tracing::warn!(
            path = %next.display(),
            hint = "rename the directory before restoring a backup",
            "ignoring unrecognized directory at the restore staging path"
        );
    } else if is_folder(&next) {
        each_file(directory, |_, path| fs::remove_file(path))?;
        sync_directory(directory)?;
        fs::rename(&next, &moving)?;
        sync_directory(directory)?;
    }
    if is_folder(&moving) {
        each_file(&moving, |name, path| fs::rename(path, directory.join(name)))?;
        sync_directory(directory)?; // makes the new names durable before the old ones are removed
        sync_directory(&moving)?;
        remove_all(&moving)?;
        sync_directory(directory)?;
    }
    Ok(())
}

/// Returns true for a directory but not for a symlink to one, so that an unrelated directory's files are never moved.
fn is_folder(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|entry| entry.is_dir())
}

/// Returns true if the directory contains a store. A user may have created an unrelated directory with the same name.
fn is_store(directory: &Path) -> io::Result<bool> {
    let mut has_identity = false;
    let mut has_segment = false;
    each_file(directory, |name, path| {
        has_identity |= name == identity::NAME && path.is_file();
        has_segment |= number_of(name).is_some() && path.is_file();
        Ok(())
    })?;
    Ok(has_identity && has_segment)
}

/// Calls `act` for every file that is part of a store.
pub(crate) fn each_file(directory: &Path, mut act: impl FnMut(&str, &Path) -> io::Result<()>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        let is_ours = |name: &&str| {
            number_of(name).is_some()
                || is_unfinished(name)
                || summary::number_of(name).is_some()
                || [identity::NAME, journal::NAME, manifest::NAME, mirror::NAME, reserve::NAME].contains(name)
        };
        if let Some(name) = name.to_str().filter(is_ours) {
            act(name, &entry.path())?;
        }
    }
    Ok(())
}

pub(crate) fn remove_all(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
