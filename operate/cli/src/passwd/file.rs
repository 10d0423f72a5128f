//! Reading and atomic replacement of a password file: after a crash either the old file or the new one is complete.

use std::{
    fs::{self, File, OpenOptions, Permissions},
    io::Write,
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown},
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow, bail};

/// Returns the beginning of error messages about a file.
pub(super) fn at(path: &Path) -> String {
    format!("password file {}", path.display())
}

/// Reads the text of a file.
pub(super) fn read(path: &Path) -> anyhow::Result<String> {
    let bytes = fs::read(path).with_context(|| format!("failed to read {}", at(path)))?;
    String::from_utf8(bytes).map_err(|error| {
        let good = error.as_bytes().get(..error.utf8_error().valid_up_to()).unwrap_or_default();
        let line = 1 + good.iter().filter(|byte| **byte == b'\n').count();
        anyhow!("{}: line {line}: invalid UTF-8", at(path))
    })
}

/// Replaces a file. The file keeps its owner and its mode. A new file is only for its owner.
pub(super) fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    // A link is kept, and its target replaced.
    let path = &path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let before = match fs::metadata(path) {
        Ok(before) if !before.is_file() => bail!("{} is not a regular file", at(path)),
        Ok(before) => Some(before),
        Err(_) => None,
    };
    let (part, mut file) = create_beside(path)?;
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

/// Creates a file in the same directory that nobody else can read.
fn create_beside(path: &Path) -> anyhow::Result<(PathBuf, File)> {
    let name = path.file_name().with_context(|| format!("path of {} has no file name", at(path)))?;
    let part = folder(path).join(format!(".{}.{}.part", name.to_string_lossy(), std::process::id()));
    // A leftover of a killed process with the same number.
    let _ = fs::remove_file(&part);
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part);
    Ok((part, file.with_context(|| format!("failed to create a temporary file next to {}", at(path)))?))
}
