//! The configuration layers, lowest priority first: schema defaults, the file and its includes, the environment, and
//! the command line.

mod environment;
mod file;
mod unknown_names;
pub(crate) mod variables;

use std::{
    io,
    net::IpAddr,
    path::{Path, PathBuf},
};

use primer::frontend::definitions::DefinitionKey;
use primer_diagnostic::Diagnostic;

use self::variables::VariableScope;
use crate::{
    Machine,
    bridges::BridgeRule,
    limits::{FILE_BYTES_MAX, INCLUDED_FILES_MAX},
    logs::LogRule,
    problem::{Problems, ValueOrigin},
    queues::QueueRule,
    schema::{CheckedValue, ConfigKey, FlagArgument, ListenerTransport, RawKeyValue},
    site::FileDefinition,
};

pub use self::environment::{ip_address, is_service_link};

/// Command-line options.
#[derive(Debug, Clone, Default)]
pub struct Flags {
    /// `--config`: the path of the configuration file.
    pub config: Option<PathBuf>,
    /// `--port`: the port of the `tcp.default` listener.
    pub port: Option<u16>,
    /// `--bind`: the addresses of the `tcp.default` listener.
    pub bind: Vec<IpAddr>,
    /// `--queues`: a file that contains only queues.
    pub queues: Option<PathBuf>,
    /// Options that map to a key, each with the key's full name and the value from every occurrence of the option.
    pub keys: Vec<(String, Vec<String>)>,
    /// `--set`: the full name of any key, and its value.
    pub set: Vec<(String, String)>,
}

/// The value that one layer sets for a key.
#[derive(Debug)]
pub(crate) struct LayerSetting {
    pub(crate) name: String,
    pub(crate) key: &'static ConfigKey,
    pub(crate) value: CheckedValue,
    pub(crate) origin: ValueOrigin,
}

/// The address and port of the `tcp.default` listener, and the paths of the configuration and queues files.
#[derive(Debug, Default)]
pub(crate) struct Shortcuts {
    pub(crate) port: Option<(u16, ValueOrigin)>,
    pub(crate) bind: Option<(Vec<IpAddr>, ValueOrigin)>,
    pub(crate) queues: Option<(PathBuf, ValueOrigin)>,
    pub(crate) config: Option<(PathBuf, ValueOrigin)>,
}

/// The values from all layers, lowest priority first.
#[derive(Debug, Default)]
pub(crate) struct Layers {
    pub(crate) settings: Vec<LayerSetting>,
    /// Listeners defined in files.
    pub(crate) listeners: Vec<(ListenerTransport, String, ValueOrigin)>,
    pub(crate) queues: Vec<QueueRule>,
    pub(crate) logs: Vec<(String, LogRule)>,
    pub(crate) bridges: Vec<(String, BridgeRule)>,
    /// All other definitions.
    pub(crate) definitions: Vec<(DefinitionKey, FileDefinition)>,
    pub(crate) shortcuts: Shortcuts,
}

/// Reads all layers. Invalid values are skipped.
pub(crate) fn read(flags: &Flags, scope: VariableScope<'_>, problems: &mut Problems) -> Layers {
    let mut layers = Layers::default();
    let (from_environment, mut shortcuts) = environment::read(scope.variables, scope.machine, problems);
    let flag = |name: &str| ValueOrigin::Flag(format!("--{name}"));
    let flag_shortcuts = Shortcuts {
        port: flags.port.map(|port| (port, flag("port"))),
        bind: (!flags.bind.is_empty()).then(|| (flags.bind.clone(), flag("bind"))),
        queues: flags.queues.clone().map(|file| (file, flag("queues"))),
        config: flags.config.clone().map(|file| (file, flag("config"))),
    };
    shortcuts.port = flag_shortcuts.port.or(shortcuts.port);
    shortcuts.bind = flag_shortcuts.bind.or(shortcuts.bind);
    shortcuts.queues = flag_shortcuts.queues.or(shortcuts.queues);
    shortcuts.config = flag_shortcuts.config.or(shortcuts.config);
    if let Some((file, origin)) = &shortcuts.config {
        read_file(file, origin, scope, problems, &mut layers);
    }
    layers.settings.extend(from_environment);
    layers.settings.extend(settings_from_flags(flags, problems));
    if let Some((file, origin)) = &shortcuts.queues {
        let text = text_of(file, origin, scope.machine, problems);
        layers.queues.extend(text.into_iter().flat_map(|text| file::queues_of(file, &text, scope, problems)));
    }
    layers.shortcuts = shortcuts;
    layers
}

/// Reads a file and its included files.
pub(crate) fn read_file(
    file: &Path,
    origin: &ValueOrigin,
    scope: VariableScope<'_>,
    problems: &mut Problems,
    layers: &mut Layers,
) {
    let machine = scope.machine;
    let mut files = vec![(file.to_owned(), origin.clone())];
    let mut is_first = true;
    while let Some((file, origin)) = files.pop() {
        let Some(text) = text_of(&file, &origin, machine, problems) else { continue };
        let read = file::read(&file, &text, is_first, scope, problems);
        layers.settings.extend(read.settings);
        layers.listeners.extend(read.listeners);
        layers.queues.extend(read.queues);
        layers.logs.extend(read.logs);
        layers.bridges.extend(read.bridges);
        layers.definitions.extend(read.definitions);
        if let Some((pattern, origin)) = read.include {
            let mut included = included(&pattern, &origin, machine, problems);
            included.reverse();
            files.extend(included.into_iter().map(|file| (file, origin.clone())));
        }
        is_first = false;
    }
}

/// Returns the files matching `FOLDER/*.toml`, sorted by name.
fn included(pattern: &Path, origin: &ValueOrigin, machine: &dyn Machine, problems: &mut Problems) -> Vec<PathBuf> {
    let (Some(folder), Some("*.toml")) = (pattern.parent(), pattern.file_name().and_then(|name| name.to_str())) else {
        problems.fault(origin, "include", format!("must have the form DIRECTORY/*.toml, got {}", pattern.display()));
        return Vec::new();
    };
    if machine.file_kind(folder).is_none() {
        problems.warn(origin, "include", format!("directory {} not found; no files included", folder.display()));
        return Vec::new();
    }
    let mut files = match machine.list(folder) {
        Ok(files) => files,
        Err(error) => {
            problems.fault(origin, "include", format!("failed to read {}: {error}", folder.display()));
            return Vec::new();
        }
    };
    // Skip dotfiles, which are editor files or incomplete ones.
    files.retain(|file| {
        let name = file.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        name.ends_with(".toml") && !name.starts_with('.')
    });
    files.sort();
    if files.len() > INCLUDED_FILES_MAX {
        let message = format!("too many files in {} ({}, limit {INCLUDED_FILES_MAX})", folder.display(), files.len());
        problems.fault(origin, "include", message);
        files.clear();
    }
    files
}

fn text_of(file: &Path, origin: &ValueOrigin, machine: &dyn Machine, problems: &mut Problems) -> Option<String> {
    read_text(file, machine).map_err(|error| problems.fault(origin, "", error)).ok()
}

pub(crate) fn read_text(file: &Path, machine: &dyn Machine) -> Result<String, Diagnostic> {
    let text = machine.read(file).and_then(|text| {
        if text.len() as u64 > FILE_BYTES_MAX {
            return Err(io::Error::other(format!("file is larger than {} MiB", FILE_BYTES_MAX >> 20)));
        }
        Ok(text)
    });
    text.map_err(|error| format!("failed to read {}: {error}", file.display()).into())
}

/// Reads the command-line options that map to keys.
fn settings_from_flags(flags: &Flags, problems: &mut Problems) -> Vec<LayerSetting> {
    let mut settings = Vec::new();
    for (name, values) in &flags.keys {
        let Some(key) = crate::schema::find(name) else { continue };
        let Some(flag) = key.flag else { continue };
        let origin = ValueOrigin::Flag(format!("--{}", flag.long));
        let text = match flag.argument {
            FlagArgument::Nothing { value, .. } => value.to_owned(),
            FlagArgument::Value(_) => values.join("\n"),
        };
        settings.extend(setting(name, key, RawKeyValue::Word(&text), Path::new(""), origin, problems));
    }
    for (name, text) in &flags.set {
        let origin = ValueOrigin::Flag("--set".to_owned());
        match crate::schema::find(name) {
            Some(key) => settings.extend(setting(name, key, RawKeyValue::Word(text), Path::new(""), origin, problems)),
            None => problems.fault(&origin, name, unknown_names::full_name(name)),
        }
    }
    settings
}

/// Parses one value, or reports why it is invalid.
fn setting(
    name: &str,
    key: &'static ConfigKey,
    given: RawKeyValue<'_>,
    folder: &Path,
    origin: ValueOrigin,
    problems: &mut Problems,
) -> Option<LayerSetting> {
    match key.read(given, folder) {
        Ok(value) => Some(LayerSetting { name: name.to_owned(), key, value, origin }),
        Err(message) => {
            problems.fault(&origin, name, message);
            None
        }
    }
}
