//! Converts a mosquitto.conf into a primer.toml. Options with an equivalent become keys, and every other option gets an
//! explanatory note. Messages are not converted.

mod access;
mod bridge;
mod convert;
mod listener;
mod options;
mod plugins;
mod reader;
mod report;
mod restrictions;
mod service_paths;
mod validation;
mod writer;

use std::{fmt::Write, path::Path};

use self::report::ImportReport;
pub use self::{
    bridge::BridgeSession,
    report::{ImportNote, ReportSection},
    service_paths::{FileCopy, ServicePaths},
};
use crate::{Machine, problem::Faults};

/// Result of an import.
#[derive(Debug, Clone)]
pub struct ImportedConfig {
    /// Contents of the generated primer.toml.
    pub toml: String,
    /// Notes about options that could not be converted as is, each with its source line. Behavior differences come
    /// first. The notes also appear as comments in the primer.toml.
    pub notes: Vec<ImportNote>,
    /// Files to copy for the service; empty unless the import is [for a service](import_for).
    pub copies: Vec<FileCopy>,
    /// Path of mosquitto's session and message database, if it has one.
    pub database: Option<std::path::PathBuf>,
}

impl ImportedConfig {
    /// Returns true if clients can notice a difference from mosquitto.
    #[must_use]
    pub fn differs(&self) -> bool {
        self.notes.iter().any(|note| note.group == ReportSection::Different)
    }

    /// Returns the notes as text.
    #[must_use]
    pub fn report_text(&self) -> String {
        format_notes(&self.notes)
    }
}

/// Converts a mosquitto.conf and its included files.
///
/// # Errors
/// Fails if a file cannot be read or contains lines that are invalid for mosquitto. The error lists all such lines.
pub fn import(file: &Path, machine: &dyn Machine) -> Result<ImportedConfig, Faults> {
    import_for(file, machine, None)
}

/// Converts a mosquitto.conf for the system service, which runs as its own user and is not allowed to read mosquitto's
/// files.
///
/// # Errors
/// The same errors as [`import`].
pub fn import_for(
    file: &Path,
    machine: &dyn Machine,
    service: Option<&ServicePaths>,
) -> Result<ImportedConfig, Faults> {
    let mut report = ImportReport::default();
    let lines = reader::read(file, machine, &mut report);
    let mut written = convert::convert(file, &lines, machine, &mut report);
    let copies = match service {
        Some(service) => service.take_over(&mut written, &mut report),
        None => {
            convert::note_command_permissions(&lines, &mut report);
            Vec::new()
        }
    };
    if !report.faults.is_empty() {
        return Err(Faults(report.faults));
    }
    let body = written.to_toml();
    validation::report_load_errors(&body, machine, &mut report);
    let mut toml = format!("# Generated from {} by `primer import`.\n", file.display());
    let notes = report.into_notes();
    if !notes.is_empty() {
        toml.push_str("#\n");
    }
    for line in format_notes(&notes).lines() {
        let _ = writeln!(toml, "# {line}");
    }
    toml.push_str(&body);
    Ok(ImportedConfig { toml, notes, copies, database: written.database })
}

/// Returns the sessions of the bridges defined in a mosquitto.conf and its included files.
///
/// # Errors
/// Fails if a file cannot be read.
pub fn bridge_sessions(file: &Path, machine: &dyn Machine) -> Result<Vec<BridgeSession>, Faults> {
    let mut report = ImportReport::default();
    let lines = reader::read(file, machine, &mut report);
    if report.faults.is_empty() { Ok(bridge::sessions(&lines)) } else { Err(Faults(report.faults)) }
}

/// Returns the keys that replace a mosquitto option, or `None` if it has no equivalent. The list is empty if no fixed
/// key applies.
pub(crate) fn keys_of(word: &str) -> Option<&'static [&'static str]> {
    options::keys(word)
}

/// Explains why a mosquitto option has no equivalent.
pub(crate) fn unsupported_reason(word: &str) -> Option<&'static str> {
    options::reason(word).map(|(_, why)| why)
}

/// Returns the 1-based number of the first non-blank, non-comment line if it looks like mosquitto.conf syntax: a known
/// option followed by a value, without `=`.
pub(crate) fn detect_mosquitto_syntax(text: &str) -> Option<usize> {
    let is_directive = |line: &str| !line.is_empty() && !line.starts_with('#');
    let (index, line) = text.lines().map(str::trim).enumerate().find(|(_, line)| is_directive(line))?;
    let (word, value) = line.split_once(char::is_whitespace)?;
    (options::is_known(word) && !value.trim_start().starts_with('=')).then_some(index + 1)
}

/// Formats the notes as lines, with a heading for each group.
#[must_use]
pub fn format_notes(notes: &[ImportNote]) -> String {
    let mut text = String::new();
    for group in ReportSection::ALL {
        let mut group_notes = notes.iter().filter(|note| note.group == group).peekable();
        if group_notes.peek().is_some() {
            let _ = writeln!(text, "{}", group.head());
        }
        for note in group_notes {
            let _ = writeln!(text, "{note}");
        }
    }
    text
}

#[cfg(test)]
#[path = "../mosquitto_tests.rs"]
mod tests;
