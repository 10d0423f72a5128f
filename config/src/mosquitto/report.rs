//! Report about a mosquitto.conf: faults, and notes in three groups.

use std::fmt;

use primer_diagnostic::Diagnostic;

use crate::problem::{Origin, Problem};

/// Constant message and hint of a note.
#[derive(Debug, Clone, Copy)]
pub(super) struct Advice(pub(super) &'static str, pub(super) &'static str);

impl From<Advice> for Diagnostic {
    fn from(Advice(message, hint): Advice) -> Self {
        Self::new(message).with_hint(hint)
    }
}

/// Group of notes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReportSection {
    /// Differences that a client can notice: a listener or a bridge that is off, or a feature that Primer lacks.
    Different,
    /// Facts for the operator, which change neither who may log in nor who hears whom.
    Other,
    /// Options that Primer does not need.
    Needless,
}

impl ReportSection {
    /// All groups, in the order in which they are shown.
    pub const ALL: [Self; 3] = [Self::Different, Self::Other, Self::Needless];

    /// Returns the heading of the group.
    #[must_use]
    pub const fn head(self) -> &'static str {
        match self {
            Self::Different => "Differences from mosquitto:",
            Self::Other => "Notes:",
            Self::Needless => "Options that are no longer needed:",
        }
    }
}

/// Note about an option that is not converted as it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Note {
    /// Group of the note.
    pub group: ReportSection,
    /// Place and text of the note.
    pub problem: Problem,
}

impl fmt::Display for Note {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.problem.fmt(out)
    }
}

/// Faults and notes found while reading.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) faults: Vec<Problem>,
    pub(super) notes: Vec<Note>,
}

impl Report {
    pub(super) fn fault(&mut self, origin: &Origin, key: impl Into<String>, says: impl Into<Diagnostic>) {
        self.faults.push(Problem::new(origin.clone(), key, says));
    }

    pub(super) fn note(
        &mut self,
        group: ReportSection,
        origin: &Origin,
        key: impl Into<String>,
        says: impl Into<Diagnostic>,
    ) {
        let problem = Problem::new(origin.clone(), key, says);
        self.notes.push(Note { group, problem });
    }

    pub(super) fn different(&mut self, origin: &Origin, key: impl Into<String>, says: impl Into<Diagnostic>) {
        self.note(ReportSection::Different, origin, key, says);
    }

    pub(super) fn other(&mut self, origin: &Origin, key: impl Into<String>, says: impl Into<Diagnostic>) {
        self.note(ReportSection::Other, origin, key, says);
    }

    /// Returns the notes, sorted by group and line.
    pub(super) fn into_notes(mut self) -> Vec<Note> {
        self.notes.sort_by_cached_key(|note| (note.group, place(&note.problem.origin)));
        self.notes.dedup(); // a line of the whole broker is looked at for each listener
        self.notes
    }
}

fn place(origin: &Origin) -> (String, usize) {
    match origin {
        Origin::File { file, line } => (file.to_string_lossy().into_owned(), *line),
        _ => (char::MAX.into(), 0), // the result as a whole, after the lines that are its causes
    }
}
