//! Lookup tables for rules, loaded from files in a directory and reloaded when they change.
//!
//! - `devices.csv` defines the table `devices`. Its first line names the columns, and its first column is the key.
//!   Cells that look like JSON integers or decimals are numbers, `true` and `false` are booleans, and empty cells are
//!   `()`. Anything else, such as `007`, is a string.
//! - `devices.json` is either an object that maps keys to values, or an array of objects. In an array, each object's
//!   key is its `key` member, falling back to `id` or `name`.
//! - `plant.desc` or `plant.binpb` is a descriptor set, as written by `protoc --descriptor_set_out`. It has no rows,
//!   and provides message types to the `protobuf` function.
//!
//! Reloading does not block lookups: the new table replaces the old one once it is complete. If a file cannot be read,
//! the old table stays in place.

#[cfg(feature = "protobuf")]
mod protobuf;
mod read;
mod script;

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::{Mutex, RwLock};
use rhai::Dynamic;

use crate::file_stamp::ModificationStamp;

pub(crate) use self::script::module;

/// Maximum size of a table file in bytes.
pub(crate) const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Maximum number of rows in a table.
pub(crate) const ROWS_MAX: usize = 100_000;

/// Maximum number of tables.
pub(crate) const TABLES_MAX: usize = 256;

/// Lookup tables, shared by all rules.
#[derive(Debug, Default)]
pub struct LookupTables {
    directory: Option<PathBuf>,
    tables: RwLock<HashMap<String, Arc<LookupTable>>>,
    files: Mutex<ScannedFiles>,
}

#[derive(Debug, Default)]
pub(crate) struct LookupTable {
    pub(crate) rows: HashMap<String, Dynamic>,
    /// Column names. Empty for JSON tables.
    pub(crate) columns: Vec<String>,
    /// The message types from a descriptor file.
    #[cfg(feature = "protobuf")]
    pub(crate) types: prost_reflect::DescriptorPool,
}

impl LookupTable {
    fn from_rows(rows: HashMap<String, Dynamic>, columns: Vec<String>) -> Self {
        Self {
            rows,
            columns,
            #[cfg(feature = "protobuf")]
            types: prost_reflect::DescriptorPool::new(),
        }
    }
}

/// The result of reloading a changed table file.
#[derive(Debug)]
#[non_exhaustive]
pub struct LookupReload {
    /// Path of the file, or of the directory if the directory cannot be read.
    pub file: PathBuf,
    /// The table's name, or empty if the directory cannot be read.
    pub table: String,
    /// The number of rows in the new table, or `None` if the file was removed. On error, the old table stays in place.
    pub result: Result<Option<usize>, LookupError>,
}

/// An error loading a lookup table.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LookupError {
    /// The file or directory cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The table name is invalid.
    #[error("invalid table name {0:?}: must be 1 to 128 letters, digits, underscores or hyphens")]
    Name(String),
    /// Another file defines the same table.
    #[error("table is also defined by {}", .0.display())]
    Twice(PathBuf),
    /// The file is too large.
    #[error("file exceeds the maximum size of {FILE_BYTES_MAX} bytes")]
    Bytes(u64),
    /// The table has too many rows.
    #[error("too many rows (maximum {ROWS_MAX})")]
    Rows,
    /// There are too many tables.
    #[error("lookup table limit reached ({TABLES_MAX})")]
    Tables,
    /// The content does not match the format given by the file extension.
    #[error("line {line}: {what}")]
    Malformed {
        /// 1-based line number of the error.
        line: u64,
        /// What is wrong with the content.
        what: String,
    },
    /// The file is not a usable descriptor set.
    #[error("{0}")]
    Descriptors(String),
}

impl primer_diagnostic::Hint for LookupError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Twice(_) => Some("rename or delete one of the two files".to_owned()),
            #[cfg(feature = "protobuf")]
            Self::Descriptors(_) => Some(format!("generate the file with `{}`", protobuf::HOW_TO)),
            _ => None,
        }
    }
}

/// Table files found by the last scan of the directory.
#[derive(Debug, Default)]
struct ScannedFiles {
    /// Files by table name.
    known: BTreeMap<String, TableFile>,
    /// True while the directory cannot be read and the error has been reported.
    is_reported: bool,
}

/// A table's file, as found by the last scan.
#[derive(Debug, Clone, PartialEq, Eq)]
struct TableFile {
    file: PathBuf,
    format: LookupFormat,
    stamp: ModificationStamp,
    /// A second file that defines the same table. While both exist, neither is read.
    twice: Option<PathBuf>,
}

/// Format of a table file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LookupFormat {
    /// CSV with one row per line.
    Csv,
    /// JSON with one object or array.
    Json,
    /// A `FileDescriptorSet` of Protocol Buffers.
    Descriptors,
}

impl LookupFormat {
    /// Returns the format implied by a file's extension.
    pub(crate) fn of(file: &Path) -> Option<Self> {
        match file.extension()?.to_str()? {
            "csv" => Some(Self::Csv),
            "json" => Some(Self::Json),
            "desc" | "binpb" => Some(Self::Descriptors),
            _ => None,
        }
    }
}

impl LookupTables {
    /// Creates a set of tables backed by a directory. No files are read until [`LookupTables::reload_if_changed`] is
    /// called.
    #[must_use]
    pub fn in_directory(directory: PathBuf) -> Self {
        Self { directory: Some(directory), ..Self::default() }
    }

    /// Parses `text` into a table, replacing any existing table with that name. Returns the number of rows.
    ///
    /// # Errors
    ///
    /// Fails if the name or content is invalid, or if there are too many tables. No table is changed in that case.
    pub fn set(&self, name: &str, format: LookupFormat, text: &[u8]) -> Result<usize, LookupError> {
        check_name(name)?;
        let table = read::table(format, text)?;
        let rows = table.rows.len();
        let mut tables = self.tables.write();
        if tables.len() >= TABLES_MAX && !tables.contains_key(name) {
            return Err(LookupError::Tables);
        }
        tables.insert(name.to_owned(), Arc::new(table));
        Ok(rows)
    }

    /// Reloads the files that have changed and returns the result for each. The list is usually empty.
    ///
    /// Each error is returned only once, until the file changes again.
    pub fn reload_if_changed(&self) -> Vec<LookupReload> {
        let Some(directory) = &self.directory else { return Vec::new() };
        let mut files = self.files.lock();
        let found = match stamps(directory) {
            Ok(found) => found,
            Err(_) if files.is_reported => return Vec::new(),
            Err(error) => {
                files.is_reported = true;
                let file = directory.clone();
                let table = String::new();
                return vec![LookupReload { file, table, result: Err(error.into()) }];
            }
        };
        files.is_reported = false;
        let mut reloads = Vec::new();
        files.known.retain(|table, stamp| {
            let there = found.contains_key(table);
            if !there {
                self.tables.write().remove(table);
                reloads.push(LookupReload { file: stamp.file.clone(), table: table.clone(), result: Ok(None) });
            }
            there
        });
        for (table, stamp) in found {
            if files.known.get(&table) != Some(&stamp) {
                let result = self.read(&table, &stamp).map(Some);
                reloads.push(LookupReload { file: stamp.file.clone(), table: table.clone(), result });
                files.known.insert(table, stamp);
            }
        }
        reloads
    }

    /// Returns the current version of a table.
    pub(crate) fn table(&self, name: &str) -> Option<Arc<LookupTable>> {
        self.tables.read().get(name).cloned()
    }

    /// Returns the names of all tables, sorted.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let mut names: Vec<String> = self.tables.read().keys().cloned().collect();
        names.sort_unstable();
        names
    }

    fn read(&self, table: &str, found: &TableFile) -> Result<usize, LookupError> {
        if let Some(other) = &found.twice {
            return Err(LookupError::Twice(other.clone()));
        }
        self.set(table, found.format, &read::file(&found.file)?)
    }
}

fn check_name(name: &str) -> Result<(), LookupError> {
    let allowed = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '_' | '-');
    let valid = !name.is_empty() && name.len() <= 128 && name.chars().all(allowed);
    if valid { Ok(()) } else { Err(LookupError::Name(name.to_owned())) }
}

/// Returns a directory's table files, keyed by table name. Other files are ignored.
fn stamps(directory: &Path) -> io::Result<BTreeMap<String, TableFile>> {
    let mut found: BTreeMap<String, TableFile> = BTreeMap::new();
    for entry in directory.read_dir()? {
        let file = entry?.path();
        let Some(format) = LookupFormat::of(&file) else { continue };
        let Some(table) = file.file_stem().map(|stem| stem.to_string_lossy().into_owned()) else { continue };
        // The file may have been deleted by now, and directories are not tables.
        let Some(status) = file.metadata().ok().filter(std::fs::Metadata::is_file) else { continue };
        match found.get_mut(&table) {
            Some(first) => first.twice = Some(file),
            None => {
                found.insert(table, TableFile { file, format, stamp: ModificationStamp::of(&status), twice: None });
            }
        }
    }
    Ok(found)
}
