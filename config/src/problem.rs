//! Tracks where values come from and what is wrong with them. A problem prints as one line, plus a line for its hint.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use primer_diagnostic::Diagnostic;

use crate::limits::FAULTS_SHOWN_MAX;

/// Where a value was set.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum ValueOrigin {
    /// The key's default.
    #[default]
    Default,
    /// A line in a file.
    File {
        /// Path of the file, as given by the user.
        file: PathBuf,
        /// 1-based line number, or 0 for the whole file.
        line: usize,
    },
    /// Environment variable.
    Variable(String),
    /// Command-line option, including the dashes.
    Flag(String),
}

impl ValueOrigin {
    pub(crate) fn file(file: &Path, line: usize) -> Self {
        Self::File { file: file.to_owned(), line }
    }
}

impl fmt::Display for ValueOrigin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => out.write_str("default"),
            Self::File { file, line: 0 } => write!(out, "{}", file.display()),
            Self::File { file, line } => write!(out, "{}:{line}", file.display()),
            Self::Variable(name) | Self::Flag(name) => out.write_str(name),
        }
    }
}

/// An error or warning about a location in the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Where the problem was found.
    pub origin: ValueOrigin,
    /// The affected key, or empty if the problem is not about a single key.
    pub key: String,
    /// Describes the problem and the allowed values.
    pub message: String,
    /// What the user can do about the problem.
    pub hint: Option<String>,
}

impl Problem {
    /// Creates a problem from a message, or from a [`Diagnostic`] with a hint.
    pub fn new(origin: ValueOrigin, key: impl Into<String>, description: impl Into<Diagnostic>) -> Self {
        let Diagnostic { message, hint } = description.into();
        Self { origin, key: key.into(), message, hint }
    }
}

/// Prefixes the message with the origin and the key, and keeps the hint separate.
impl From<&Problem> for Diagnostic {
    fn from(problem: &Problem) -> Self {
        let mut diagnostic = Self { message: problem.message.clone(), hint: problem.hint.clone() };
        if !problem.key.is_empty() {
            diagnostic = diagnostic.context(&problem.key);
        }
        if problem.origin != ValueOrigin::Default {
            diagnostic = diagnostic.context(&problem.origin);
        }
        diagnostic
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Diagnostic { message, hint } = self.into();
        out.write_str(&message)?;
        hint.map_or(Ok(()), |hint| write!(out, "\nhint: {hint}"))
    }
}

/// All errors found in an invalid configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct Faults(pub Vec<Problem>);

impl fmt::Display for Faults {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.0.iter().take(FAULTS_SHOWN_MAX).enumerate() {
            if index > 0 {
                out.write_str("\n")?;
            }
            write!(out, "{problem}")?;
        }
        match self.0.len().saturating_sub(FAULTS_SHOWN_MAX) {
            0 => Ok(()),
            more => write!(out, "\nand {more} more"),
        }
    }
}

/// Errors and warnings collected while reading.
#[derive(Debug, Default)]
pub(crate) struct Problems {
    pub(crate) faults: Vec<Problem>,
    pub(crate) warnings: Vec<Problem>,
    /// True if a table was skipped because its name is unknown. Any setting that seems to be missing may be in it.
    pub(crate) has_unknown_table: bool,
}

impl Problems {
    pub(crate) fn fault(&mut self, origin: &ValueOrigin, key: impl Into<String>, message: impl Into<Diagnostic>) {
        self.faults.push(Problem::new(origin.clone(), key, message));
    }

    pub(crate) fn warn(&mut self, origin: &ValueOrigin, key: impl Into<String>, message: impl Into<Diagnostic>) {
        self.warnings.push(Problem::new(origin.clone(), key, message));
    }

    /// Returns true if the key, or one nested under it, has an error. Cross-key checks skip such keys.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.faults
            .iter()
            .any(|it| it.key.strip_prefix(key).is_some_and(|rest| rest.is_empty() || rest.starts_with('.')))
    }
}

pub(crate) fn hinted(message: impl Into<String>, hint: impl Into<String>) -> Diagnostic {
    Diagnostic::new(message).with_hint(hint)
}

/// Creates a diagnostic for an unknown name, with a hint that suggests the likely intended one.
pub(crate) fn did_you_mean(message: &str, suggestion: impl fmt::Display) -> Diagnostic {
    hinted(message, format!("did you mean `{suggestion}`?"))
}

/// Returns the 1-based line number of a byte offset in `text`.
pub(crate) fn line_of(text: &str, at: usize) -> usize {
    1 + text.as_bytes().iter().take(at).filter(|byte| **byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_print_one_per_line_and_are_truncated() {
        let origin = ValueOrigin::file(Path::new("primer.toml"), 12);
        let problem = Problem::new(origin, "mqtt.max_qos", "must be at most 2");
        assert_eq!(problem.to_string(), "primer.toml:12: mqtt.max_qos: must be at most 2");
        let with_hint = Problem { hint: Some("use 2".to_owned()), ..problem.clone() };
        assert_eq!(with_hint.to_string(), "primer.toml:12: mqtt.max_qos: must be at most 2\nhint: use 2");
        let text = Faults(vec![problem; 25]).to_string();
        assert_eq!(text.lines().count(), 21);
        assert!(text.ends_with("\nand 5 more"));
    }
}
