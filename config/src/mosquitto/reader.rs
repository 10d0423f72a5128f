//! Reads the lines of a mosquitto.conf and its included directories.

use std::path::{Path, PathBuf};

use primer_diagnostic::Diagnostic;

use super::report::{ImportReport, ReportSection};
use crate::{
    Machine,
    limits::{FILE_BYTES_MAX, INCLUDED_FILES_MAX},
    problem::ValueOrigin,
};

/// A line that sets an option.
#[derive(Debug, Clone)]
pub(super) struct OptionLine {
    /// The option's name.
    pub(super) word: String,
    pub(super) value: String,
    pub(super) origin: ValueOrigin,
}

impl OptionLine {
    pub(super) fn file(&self) -> Option<&Path> {
        if let ValueOrigin::File { file, .. } = &self.origin { Some(file) } else { None }
    }

    /// Returns the option name for use in diagnostics. The value is omitted because it may be a password.
    pub(super) fn key(&self) -> &str {
        &self.word
    }

    /// Adds a note about the line.
    pub(super) fn note(&self, group: ReportSection, report: &mut ImportReport, message: impl Into<Diagnostic>) {
        report.note(group, &self.origin, self.key(), message);
    }
}

pub(super) fn read(file: &Path, machine: &dyn Machine, report: &mut ImportReport) -> Vec<OptionLine> {
    let mut lines = Vec::new();
    for line in read_file_lines(file, machine, report) {
        if line.word == "include_dir" {
            for file in included(&line, machine, report) {
                for line in read_file_lines(&file, machine, report) {
                    if line.word == "include_dir" {
                        report.fault(&line.origin, line.key(), "nested includes are not supported");
                    } else {
                        lines.push(line);
                    }
                }
            }
        } else {
            lines.push(line);
        }
    }
    lines
}

fn read_file_lines(file: &Path, machine: &dyn Machine, report: &mut ImportReport) -> Vec<OptionLine> {
    let text = match machine.read(file) {
        Ok(text) if text.len() as u64 <= FILE_BYTES_MAX => text,
        Ok(_) => {
            report.fault(&ValueOrigin::file(file, 0), "", format!("file is larger than {} MiB", FILE_BYTES_MAX >> 20));
            return Vec::new();
        }
        Err(error) => {
            report.fault(&ValueOrigin::file(file, 0), "", format!("failed to read file: {error}"));
            return Vec::new();
        }
    };
    let text = text.trim_start_matches('\u{feff}');
    let line = |(index, line): (usize, &str)| {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            return None;
        }
        let (word, value) = line.split_once(|c: char| c.is_whitespace()).unwrap_or((line, ""));
        let origin = ValueOrigin::file(file, index + 1);
        Some(OptionLine { word: word.to_owned(), value: strip_trailing_comment(word, value.trim()).to_owned(), origin })
    };
    text.lines().enumerate().filter_map(line).collect()
}

/// Strips a trailing comment from a value. mosquitto ignores the rest of the line after a number, boolean or address,
/// but treats it as part of a name, password, path or topic.
fn strip_trailing_comment<'v>(word: &str, value: &'v str) -> &'v str {
    const STRING_OPTIONS: [&str; 10] =
        ["clientid", "password", "username", "topic", "connection", "file", "path", "mount_point", "_dir", "location"];
    let is_text = word.contains("_opt_") || STRING_OPTIONS.iter().any(|end| word.ends_with(end));
    // `use_identity_as_username` and similar options are booleans.
    if is_text && !word.starts_with("use_") && !word.starts_with("allow_") {
        return value;
    }
    let comment = value.match_indices('#').find(|(at, _)| value[..*at].ends_with(char::is_whitespace));
    comment.map_or(value, |(at, _)| value[..at].trim_end())
}

/// Returns a directory's `*.conf` files in mosquitto's order: by name, ignoring case, with uppercase first to break
/// ties.
fn included(line: &OptionLine, machine: &dyn Machine, report: &mut ImportReport) -> Vec<PathBuf> {
    match machine.list(Path::new(&line.value)) {
        Ok(mut files) => {
            files.retain(|file| file.extension().is_some_and(|extension| extension == "conf"));
            files.sort_by_cached_key(|file| (file.to_string_lossy().to_ascii_uppercase(), file.clone()));
            if files.len() > INCLUDED_FILES_MAX {
                let message = format!("too many files ({}, limit {INCLUDED_FILES_MAX})", files.len());
                report.fault(&line.origin, line.key(), message);
                files.clear();
            }
            files
        }
        Err(error) => {
            report.fault(&line.origin, line.key(), format!("failed to read {}: {error}", line.value));
            Vec::new()
        }
    }
}
