//! Converts a mosquitto.conf into a primer.toml. Options with a counterpart become keys; for all other options, a note
//! gives the reason. Messages are not converted.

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

use self::report::Report;
pub use self::{
    bridge::BridgeSession,
    report::{Note, ReportSection},
    service_paths::{FileCopy, Service},
};
use crate::{Machine, problem::Faults};

/// Result of an import.
#[derive(Debug, Clone)]
pub struct Imported {
    /// Text of the primer.toml.
    pub toml: String,
    /// Notes about options that are not converted as they are, each with its line, differences of behaviour first. The
    /// primer.toml contains the notes as comments.
    pub notes: Vec<Note>,
    /// Files to copy for the service; empty unless the import is [for a service](import_for).
    pub copies: Vec<FileCopy>,
    /// File with the sessions and messages, if mosquitto keeps one.
    pub database: Option<std::path::PathBuf>,
}

impl Imported {
    /// Returns true if clients can notice a difference from mosquitto.
    #[must_use]
    pub fn differs(&self) -> bool {
        self.notes.iter().any(|note| note.group == ReportSection::Different)
    }

    /// Returns the notes as text.
    #[must_use]
    pub fn told(&self) -> String {
        told(&self.notes)
    }
}

/// Converts a mosquitto.conf and its included files.
///
/// # Errors
/// A file cannot be read, or lines are invalid for mosquitto. The error lists all such lines.
pub fn import(file: &Path, machine: &dyn Machine) -> Result<Imported, Faults> {
    import_for(file, machine, None)
}

/// Converts a mosquitto.conf for the system service, which runs as its own user and may not read mosquitto's files.
///
/// # Errors
/// The same errors as [`import`].
pub fn import_for(file: &Path, machine: &dyn Machine, service: Option<&Service>) -> Result<Imported, Faults> {
    let mut report = Report::default();
    let lines = reader::read(file, machine, &mut report);
    let mut written = convert::convert(file, &lines, machine, &mut report);
    let copies = match service {
        Some(service) => service.take_over(&mut written, &mut report),
        None => {
            convert::note_commands(&lines, &mut report);
            Vec::new()
        }
    };
    if !report.faults.is_empty() {
        return Err(Faults(report.faults));
    }
    let body = written.to_toml();
    validation::note_faults(&body, machine, &mut report);
    let mut toml = format!("# Generated from {} by `primer import`.\n", file.display());
    let notes = report.into_notes();
    if !notes.is_empty() {
        toml.push_str("#\n");
    }
    for line in told(&notes).lines() {
        let _ = writeln!(toml, "# {line}");
    }
    toml.push_str(&body);
    Ok(Imported { toml, notes, copies, database: written.database })
}

/// Returns the sessions of the bridges in a mosquitto.conf and its included files.
///
/// # Errors
/// A file cannot be read.
pub fn bridge_sessions(file: &Path, machine: &dyn Machine) -> Result<Vec<BridgeSession>, Faults> {
    let mut report = Report::default();
    let lines = reader::read(file, machine, &mut report);
    if report.faults.is_empty() { Ok(bridge::sessions(&lines)) } else { Err(Faults(report.faults)) }
}

/// Returns the keys that replace an option of mosquitto, empty if no fixed key fits; `None` if there is no counterpart.
pub(crate) fn keys_of(word: &str) -> Option<&'static [&'static str]> {
    options::keys(word)
}

/// Returns the reason why an option of mosquitto has no counterpart.
pub(crate) fn why_none(word: &str) -> Option<&'static str> {
    options::reason(word).map(|(_, why)| why)
}

/// Returns the number of the first line with content, from 1, if the line belongs to a mosquitto.conf: a known option
/// and a value without `=`.
pub(crate) fn first_line_of_one(text: &str) -> Option<usize> {
    let said = |line: &str| !line.is_empty() && !line.starts_with('#');
    let (index, line) = text.lines().map(str::trim).enumerate().find(|(_, line)| said(line))?;
    let (word, value) = line.split_once(char::is_whitespace)?;
    (options::is_known(word) && !value.trim_start().starts_with('=')).then_some(index + 1)
}

/// Formats the notes as lines, with a heading for each group.
#[must_use]
pub fn told(notes: &[Note]) -> String {
    let mut text = String::new();
    for group in ReportSection::ALL {
        let mut of_group = notes.iter().filter(|note| note.group == group).peekable();
        if of_group.peek().is_some() {
            let _ = writeln!(text, "{}", group.head());
        }
        for note in of_group {
            let _ = writeln!(text, "{note}");
        }
    }
    text
}

#[cfg(test)]
#[path = "../mosquitto_tests.rs"]
mod tests;
