//! Lookup tables for rules: files of a directory, read again when they change.
//!
//! - `devices.csv` is the table `devices`. Its first line names the columns, and its first column is the key. Cells
//!   written like a JSON integer or decimal number are numbers, `true` and `false` are booleans, empty cells are `()`,
//!   and all other cells are texts, such as `007`.
//! - `devices.json` is an object of keys and their values, or an array of objects. The key of an object is its member
//!   `key`, or else `id` or `name`.
//! - `plant.desc` or `plant.binpb` is a set of descriptors, as `protoc --descriptor_set_out` writes it. It has no rows,
//!   and gives its message types to the function `protobuf`.
//!
//! Reading a file does not block lookups: the new table replaces the old table once it is complete. A file that cannot
//! be read leaves the old table in place.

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

use crate::file_stamp::Stamp;

pub(crate) use self::script::module;

/// Maximum size of a table file in bytes.
pub(crate) const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Maximum number of rows in a table.
pub(crate) const ROWS_MAX: usize = 100_000;

/// Maximum number of tables.
pub(crate) const TABLES_MAX: usize = 256;

/// Lookup tables, shared by all rules.
#[derive(Debug, Default)]
pub struct Lookups {
    directory: Option<PathBuf>,
    tables: RwLock<HashMap<String, Arc<Table>>>,
    files: Mutex<Files>,
}

/// Content of a table.
#[derive(Debug, Default)]
pub(crate) struct Table {
    pub(crate) rows: HashMap<String, Dynamic>,
    /// Names of the columns; empty for JSON tables.
    pub(crate) columns: Vec<String>,
    /// Message types of a file with descriptors.
    #[cfg(feature = "protobuf")]
    pub(crate) types: prost_reflect::DescriptorPool,
}

impl Table {
    fn of_rows(rows: HashMap<String, Dynamic>, columns: Vec<String>) -> Self {
        Self {
            rows,
            columns,
            #[cfg(feature = "protobuf")]
            types: prost_reflect::DescriptorPool::new(),
        }
    }
}

/// Result of reading a table file after a change.
#[derive(Debug)]
#[non_exhaustive]
pub struct LookupReload {
    /// Path of the file, or of the directory if the directory cannot be read.
    pub file: PathBuf,
    /// Name of the table; empty if the directory cannot be read.
    pub table: String,
    /// Number of rows in the new table, `None` if the file was removed, or the error that left the old table in place.
    pub result: Result<Option<usize>, LookupError>,
}

/// Error while reading a table.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LookupError {
    /// The file or directory cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The name is not valid for a table.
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
        /// Line of the error, starting at 1.
        line: u64,
        /// Description of the error.
        what: String,
    },
    /// The file has no descriptors that can be used.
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
struct Files {
    /// Files by table name.
    known: BTreeMap<String, Found>,
    /// True while the directory cannot be read and the error has been reported.
    told: bool,
}

/// File of a table, as found by the last scan.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Found {
    file: PathBuf,
    format: LookupFormat,
    stamp: Stamp,
    /// Second file for the same table. While both exist, neither is read.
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
    /// Returns the format that the extension of a file stands for.
    pub(crate) fn of(file: &Path) -> Option<Self> {
        match file.extension()?.to_str()? {
            "csv" => Some(Self::Csv),
            "json" => Some(Self::Json),
            "desc" | "binpb" => Some(Self::Descriptors),
            _ => None,
        }
    }
}

impl Lookups {
    /// Creates the tables of a directory. No file is read until [`Lookups::reload_if_changed`] is called.
    #[must_use]
    pub fn in_directory(directory: PathBuf) -> Self {
        Self { directory: Some(directory), ..Self::default() }
    }

    /// Sets a table from text, and replaces an existing table of that name. Returns the number of rows.
    ///
    /// # Errors
    ///
    /// The name or the text is invalid, or there are too many tables. All tables are unchanged.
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

    /// Reads the files that have changed and returns the result for each of them. Usually the list is empty.
    ///
    /// An error is returned once, and again only after another change of the file.
    pub fn reload_if_changed(&self) -> Vec<LookupReload> {
        let Some(directory) = &self.directory else { return Vec::new() };
        let mut files = self.files.lock();
        let found = match stamps(directory) {
            Ok(found) => found,
            Err(_) if files.told => return Vec::new(),
            Err(error) => {
                files.told = true;
                let file = directory.clone();
                let table = String::new();
                return vec![LookupReload { file, table, result: Err(error.into()) }];
            }
        };
        files.told = false;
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
    pub(crate) fn table(&self, name: &str) -> Option<Arc<Table>> {
        self.tables.read().get(name).cloned()
    }

    /// Returns the names of all tables, sorted.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let mut names: Vec<String> = self.tables.read().keys().cloned().collect();
        names.sort_unstable();
        names
    }

    fn read(&self, table: &str, found: &Found) -> Result<usize, LookupError> {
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

/// Returns the table files of a directory by table name. Other files are ignored.
fn stamps(directory: &Path) -> io::Result<BTreeMap<String, Found>> {
    let mut found: BTreeMap<String, Found> = BTreeMap::new();
    for entry in directory.read_dir()? {
        let file = entry?.path();
        let Some(format) = LookupFormat::of(&file) else { continue };
        let Some(table) = file.file_stem().map(|stem| stem.to_string_lossy().into_owned()) else { continue };
        // The file may be gone by now, and directories are not tables.
        let Some(status) = file.metadata().ok().filter(std::fs::Metadata::is_file) else { continue };
        match found.get_mut(&table) {
            Some(first) => first.twice = Some(file),
            None => {
                found.insert(table, Found { file, format, stamp: Stamp::of(&status), twice: None });
            }
        }
    }
    Ok(found)
}
