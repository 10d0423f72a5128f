//! Watches the directory of scripts and tables, and detects files that are still being written.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use crate::{file_stamp::ModificationStamp, limits::SCRIPT_BYTES_MAX, lookup::LookupFormat};

/// The file extension for scripts.
pub(crate) const EXTENSION: &str = "rhai";
/// Maximum length of a script name in bytes.
const NAME_BYTES_MAX: usize = 128;

/// Number of scans after which the files are read even if one of them is still changing.
const UNSTABLE_SCANS_MAX: u32 = 10;

/// A directory that is scanned periodically.
#[derive(Debug)]
pub(crate) struct RulesDirectory {
    directory: PathBuf,
    last: BTreeMap<PathBuf, ModificationStamp>,
    /// True if the current content has been read.
    is_taken: bool,
    /// Number of consecutive scans that found a change.
    unstable_scans: u32,
    /// True while the directory cannot be read and the error has been reported.
    is_reported: bool,
}

/// A directory's scripts by name, each with its source or the error from reading it.
pub(crate) type ScriptSources = BTreeMap<String, Result<String, String>>;

impl RulesDirectory {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory, last: BTreeMap::new(), is_taken: false, unstable_scans: 0, is_reported: false }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns true if the directory has changed since it was last read, but not since the previous scan. This avoids
    /// reading a file that is still being written. A file that changes constantly only delays the others briefly.
    ///
    /// # Errors
    /// Fails if the directory cannot be read. The error is only returned once.
    pub(crate) fn is_ready(&mut self) -> io::Result<bool> {
        let now = match stamps(&self.directory) {
            Ok(now) => now,
            Err(_) if self.is_reported => return Ok(false),
            Err(error) => {
                self.is_reported = true;
                self.is_taken = false;
                return Err(error);
            }
        };
        self.is_reported = false;
        let is_quiet = now == self.last;
        if !is_quiet {
            self.last = now;
            self.is_taken = false;
        }
        self.unstable_scans = if is_quiet { 0 } else { self.unstable_scans + 1 };
        Ok(!self.is_taken && (is_quiet || self.unstable_scans.is_multiple_of(UNSTABLE_SCANS_MAX)))
    }

    /// Reads all scripts.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub(crate) fn read(&mut self) -> io::Result<ScriptSources> {
        self.last = stamps(&self.directory)?;
        self.is_taken = true;
        let scripts = self.last.keys().filter(|file| file.extension().is_some_and(|known| known == EXTENSION));
        let named = scripts.filter_map(|file| Some((file.file_name()?.to_string_lossy().into_owned(), file)));
        Ok(named
            .map(|(name, file)| {
                let text = text(&name, file);
                (name, text)
            })
            .collect())
    }
}

/// Returns a script's name, adding the extension if `text` lacks it.
///
/// # Errors
/// Fails if `text` is not a valid script name.
pub(crate) fn name(text: &str) -> Result<String, String> {
    let name = match text.strip_suffix(".rhai") {
        Some(_) => text.to_owned(),
        None => format!("{text}.{EXTENSION}"),
    };
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let fits = name.len() > EXTENSION.len() + 1 && name.len() <= NAME_BYTES_MAX;
    if !fits || name.starts_with('.') || !name.chars().all(is_valid) {
        return Err(format!(
            "invalid script name {:?}: must be 1 to {NAME_BYTES_MAX} letters, digits, dots, underscores or hyphens, \
             and must not start with a dot",
            &text[..text.floor_char_boundary(80)]
        ));
    }
    Ok(name)
}

fn text(name: &str, file: &Path) -> Result<String, String> {
    self::name(name)?;
    let cannot = |error: io::Error| format!("failed to read {}: {error}", file.display());
    let bytes = file.metadata().map_err(cannot)?.len();
    if bytes > SCRIPT_BYTES_MAX as u64 {
        return Err(format!("{}: script must be at most {SCRIPT_BYTES_MAX} bytes, got {bytes}", file.display()));
    }
    let read = std::fs::read(file).map_err(cannot)?;
    String::from_utf8(read).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        format!("{}: invalid UTF-8 at byte {at}", file.display())
    })
}

fn stamps(directory: &Path) -> io::Result<BTreeMap<PathBuf, ModificationStamp>> {
    let mut found = BTreeMap::new();
    for entry in directory.read_dir()? {
        let file = entry?.path();
        let is_hidden = file.file_name().is_some_and(|name| name.to_string_lossy().starts_with('.'));
        let is_ours = file.extension().is_some_and(|known| known == EXTENSION) || LookupFormat::of(&file).is_some();
        // The file may have been deleted by now. Directories are ignored, and symlinks are followed.
        if let Some(status) = file.metadata().ok().filter(|status| status.is_file() && is_ours && !is_hidden) {
            found.insert(file, ModificationStamp::of(&status));
        }
    }
    Ok(found)
}
