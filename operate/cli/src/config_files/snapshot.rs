//! Collects a node's configuration files, and the files that they refer to, for a backup.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    fs,
    io::{self, ErrorKind},
    path::{Component, Path, PathBuf},
};

use anyhow::{Context, ensure};
use primer_config::{FileKind, Flags, Machine, Settings, ValueOrigin, site::NODE_NAME};
use primer_dump::{Configuration, SavedFile};

use crate::{config, machine::ThisMachine, units};

/// Limit on the total size of the files, which are held in memory and written as a single line of the backup.
const FILES_BYTES_MAX: u64 = 16 << 20;

/// Extensions of the files that the broker reads from the rules directory: scripts, lookup tables and descriptors.
const RULE_EXTENSIONS: [&str; 5] = ["rhai", "csv", "json", "desc", "binpb"];

/// Records the paths that loading a configuration accesses, so that new settings are backed up automatically.
#[derive(Default)]
struct PathRecorder(RefCell<BTreeSet<PathBuf>>);

impl Machine for PathRecorder {
    fn read(&self, file: &Path) -> io::Result<String> {
        self.0.borrow_mut().insert(file.to_owned());
        ThisMachine.read(file)
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        ThisMachine.list(folder)
    }

    fn file_kind(&self, path: &Path) -> Option<FileKind> {
        self.0.borrow_mut().insert(path.to_owned());
        ThisMachine.file_kind(path)
    }

    fn memory_bytes(&self) -> u64 {
        ThisMachine.memory_bytes()
    }

    fn free_bytes(&self, folder: &Path) -> Option<u64> {
        ThisMachine.free_bytes(folder)
    }

    fn used_bytes(&self, folder: &Path) -> u64 {
        ThisMachine.used_bytes(folder)
    }

    fn log_bytes(&self, folder: &Path) -> u64 {
        ThisMachine.log_bytes(folder)
    }
}

/// Reads the configuration that a broker with these flags would start with.
pub(crate) fn snapshot(flags: &Flags) -> anyhow::Result<Configuration> {
    let recorder = PathRecorder::default();
    let settings = config::load_from(flags, &recorder)?;
    let data = settings.broker.data.as_ref().map(|data| normalize(&data.directory)).transpose()?;
    let files = match flags.config {
        Some(_) => read_all(referenced_paths(&settings, recorder.0.into_inner()))?,
        None => Vec::new(),
    };
    // Without `node.name`, this variable is the hostname, and must keep its value on the replacement machine.
    let node = settings.variables.get(NODE_NAME).filter(|_| settings.used_variables.contains(NODE_NAME));
    Ok(Configuration {
        node: node.unwrap_or(&settings.broker.node_name).clone(),
        data: data.unwrap_or_default(),
        overrides: overrides(&settings, flags),
        file: flags.config.as_deref().map(normalize).transpose()?,
        files,
    })
}

/// Makes a path absolute and removes `.` and `..`, without following symbolic links.
pub(crate) fn normalize(path: &Path) -> io::Result<PathBuf> {
    let mut normalized = PathBuf::new();
    for component in std::path::absolute(path)?.components() {
        if component == Component::ParentDir {
            normalized.pop();
        } else {
            normalized.push(component);
        }
    }
    Ok(normalized)
}

/// Returns a path as a configuration file in `directory` would write it: relative if it is inside that directory.
pub(crate) fn relative_to(path: &Path, directory: &Path) -> PathBuf {
    let relative = path.strip_prefix(directory).unwrap_or(path);
    if relative.as_os_str().is_empty() { ".".into() } else { relative.to_owned() }
}

/// Returns the settings and variables that did not come from a file, except for those that a restore writes to the
/// file.
fn overrides(settings: &Settings, flags: &Flags) -> Vec<String> {
    let entries = settings.effective.entries();
    let overridden =
        entries.filter(|(_, entry)| matches!(entry.origin, ValueOrigin::Variable(_) | ValueOrigin::Flag(_)));
    let names = overridden.map(|(name, _)| name).filter(|name| !["node.name", "storage.directory"].contains(&&**name));
    let variables = settings.used_variables.iter().filter(|name| *name != NODE_NAME).map(|name| format!("${{{name}}}"));
    names.chain(variables).chain(flags.queues.as_ref().map(|_| "--queues".to_owned())).collect()
}

/// Adds the files that the broker only reads once it is running.
fn referenced_paths(settings: &Settings, mut paths: BTreeSet<PathBuf>) -> BTreeSet<PathBuf> {
    let entries = |directory: &Path| ThisMachine.list(directory).unwrap_or_default();
    for (_, mut bridge) in settings.bridges.clone() {
        for (_, path) in bridge.files_mut() {
            paths.extend(entries(path)); // only `capath` is a directory
            paths.insert(path.clone());
        }
    }
    let is_for_rules =
        |path: &PathBuf| path.extension().is_some_and(|found| RULE_EXTENSIONS.iter().any(|known| found == *known));
    paths.extend(settings.rules.as_deref().map(entries).into_iter().flatten().filter(is_for_rules));
    paths
}

fn read_all(paths: BTreeSet<PathBuf>) -> anyhow::Result<Vec<SavedFile>> {
    let mut files: Vec<SavedFile> = Vec::new();
    let mut total_bytes = 0;
    for path in paths {
        let failed = || format!("failed to read {}", path.display());
        let metadata = match fs::metadata(&path) {
            // The broker tolerates a missing include directory or bridge certificate.
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            metadata => metadata.with_context(failed)?,
        };
        let normalized = normalize(&path)?;
        ensure!(normalized.to_str().is_some(), "path {} is not valid UTF-8", path.display());
        if files.iter().any(|file| file.path == normalized) {
            continue;
        }
        if metadata.is_dir() {
            files.push(SavedFile::new(normalized, None));
        } else if metadata.is_file() {
            total_bytes += metadata.len();
            ensure!(total_bytes <= FILES_BYTES_MAX, "the files exceed the limit of {}", units::bytes(FILES_BYTES_MAX));
            files.push(SavedFile::new(normalized, Some(fs::read(&path).with_context(failed)?)));
        }
    }
    Ok(files)
}
