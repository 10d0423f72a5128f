//! Reads and atomically replaces a password file. After a crash, either the old or the new file is intact.

use std::{
    fs::{self, File, OpenOptions, Permissions},
    io::Write,
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown},
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow, bail};

/// Returns the prefix for error messages about a file.
pub(super) fn at(path: &Path) -> String {
    format!("password file {}", path.display())
}

/// Reads a file as UTF-8.
pub(super) fn read(path: &Path) -> anyhow::Result<String> {
    let bytes = fs::read(path).with_context(|| format!("failed to read {}", at(path)))?;
    String::from_utf8(bytes).map_err(|error| {
        let good = error.as_bytes().get(..error.utf8_error().valid_up_to()).unwrap_or_default();
        let line = 1 + good.iter().filter(|byte| **byte == b'\n').count();
        anyhow!("{}: line {line}: invalid UTF-8", at(path))
    })
}

/// Replaces a file, preserving its owner and mode. A new file is accessible only to its owner.
pub(super) fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    // If the path is a symlink, keep the link and replace its target.
    let path = &path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let before = match fs::metadata(path) {
        Ok(before) if !before.is_file() => bail!("{} is not a regular file", at(path)),
        Ok(before) => Some(before),
        Err(_) => None,
    };
    let (part, mut file) = create_sibling_temp_file(path)?;
    let written = (|| {
        if let Some(before) = before {
            let now = file.metadata()?;
            if (now.uid(), now.gid()) != (before.uid(), before.gid()) {
                fchown(&file, Some(before.uid()), Some(before.gid()))?;
            }
            file.set_permissions(Permissions::from_mode(before.mode() & 0o7777))?;
        }
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&part, path)?;
        File::open(folder(path))?.sync_all()
    })();
    written.with_context(|| {
        // The file may not exist.
        let _ = fs::remove_file(&part);
        format!("failed to replace {}", at(path))
    })
}

fn folder(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."))
}

/// Creates a temporary file in the same directory, readable only by its owner.
fn create_sibling_temp_file(path: &Path) -> anyhow::Result<(PathBuf, File)> {
    let name = path.file_name().with_context(|| format!("path of {} has no file name", at(path)))?;
    let part = folder(path).join(format!(".{}.{}.part", name.to_string_lossy(), std::process::id()));
    // Remove any file left behind by a killed process with the same PID.
    let _ = fs::remove_file(&part);
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part);
    Ok((part, file.with_context(|| format!("failed to create a temporary file next to {}", at(path)))?))
}
