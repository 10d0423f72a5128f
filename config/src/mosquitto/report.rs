//! The import report for a mosquitto.conf: errors, and notes in three sections.

use std::fmt;

use primer_diagnostic::Diagnostic;

use crate::problem::{Problem, ValueOrigin};

/// A note's static message and hint.
#[derive(Debug, Clone, Copy)]
pub(super) struct Advice(pub(super) &'static str, pub(super) &'static str);

impl From<Advice> for Diagnostic {
    fn from(Advice(message, hint): Advice) -> Self {
        Self::new(message).with_hint(hint)
    }
}

/// The report section that a note appears in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReportSection {
    /// Differences that clients can notice: a disabled listener or bridge, or a feature that Primer lacks.
    Different,
    /// Information for the operator that affects neither who can log in nor who receives which messages.
    Other,
    /// Options that Primer does not need.
    Needless,
}

impl ReportSection {
    /// All sections, in display order.
    pub const ALL: [Self; 3] = [Self::Different, Self::Other, Self::Needless];

    /// Returns the section heading.
    #[must_use]
    pub const fn head(self) -> &'static str {
        match self {
            Self::Different => "Differences from mosquitto:",
            Self::Other => "Notes:",
            Self::Needless => "Options that are no longer needed:",
        }
    }
}

/// A note about an option that could not be converted as is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportNote {
    /// The report section that the note appears in.
    pub group: ReportSection,
    /// The note's location and text.
    pub problem: Problem,
}

impl fmt::Display for ImportNote {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.problem.fmt(out)
    }
}

/// Errors and notes collected while reading.
#[derive(Debug, Default)]
pub(super) struct ImportReport {
    pub(super) faults: Vec<Problem>,
    pub(super) notes: Vec<ImportNote>,
}

impl ImportReport {
    pub(super) fn fault(&mut self, origin: &ValueOrigin, key: impl Into<String>, message: impl Into<Diagnostic>) {
        self.faults.push(Problem::new(origin.clone(), key, message));
    }

    pub(super) fn note(
        &mut self,
        group: ReportSection,
        origin: &ValueOrigin,
        key: impl Into<String>,
        message: impl Into<Diagnostic>,
    ) {
        let problem = Problem::new(origin.clone(), key, message);
        self.notes.push(ImportNote { group, problem });
    }

    pub(super) fn different(&mut self, origin: &ValueOrigin, key: impl Into<String>, message: impl Into<Diagnostic>) {
        self.note(ReportSection::Different, origin, key, message);
    }

    pub(super) fn other(&mut self, origin: &ValueOrigin, key: impl Into<String>, message: impl Into<Diagnostic>) {
        self.note(ReportSection::Other, origin, key, message);
    }

    /// Returns the notes, sorted by group and line.
    pub(super) fn into_notes(mut self) -> Vec<ImportNote> {
        self.notes.sort_by_cached_key(|note| (note.group, place(&note.problem.origin)));
        self.notes.dedup(); // a line of the whole broker is looked at for each listener
        self.notes
    }
}

fn place(origin: &ValueOrigin) -> (String, usize) {
    match origin {
        ValueOrigin::File { file, line } => (file.to_string_lossy().into_owned(), *line),
        _ => (char::MAX.into(), 0), // the result as a whole, after the lines that are its causes
    }
}
