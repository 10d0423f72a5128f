//! Origins of values, and problems with them. A problem is one line with its place, its key and the allowed values.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use crate::limits::FAULTS_SHOWN_MAX;

/// Origin of a value.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Origin {
    /// Default of the key.
    #[default]
    Default,
    /// Line of a file.
    File {
        /// Path of the file, as given by the user.
        file: PathBuf,
        /// Line number, from 1; 0 stands for the whole file.
        line: usize,
    },
    /// Environment variable.
    Variable(String),
    /// Command-line option, with its dashes.
    Flag(String),
}

impl Origin {
    pub(crate) fn file(file: &Path, line: usize) -> Self {
        Self::File { file: file.to_owned(), line }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => out.write_str("default"),
            Self::File { file, line: 0 } => write!(out, "{}", file.display()),
            Self::File { file, line } => write!(out, "{}:{line}", file.display()),
            Self::Variable(name) | Self::Flag(name) => out.write_str(name),
        }
    }
}

/// Fault or warning about one place of the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Place of the problem.
    pub origin: Origin,
    /// Key concerned; empty if the problem concerns no single key.
    pub key: String,
    /// Description of the problem and of the allowed values.
    pub says: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.origin != Origin::Default {
            write!(out, "{}: ", self.origin)?;
        }
        if !self.key.is_empty() {
            write!(out, "{}: ", self.key)?;
        }
        out.write_str(&self.says)
    }
}

/// All faults of an invalid configuration.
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

/// Faults and warnings found while reading.
#[derive(Debug, Default)]
pub(crate) struct Problems {
    pub(crate) faults: Vec<Problem>,
    pub(crate) warnings: Vec<Problem>,
}

impl Problems {
    pub(crate) fn fault(&mut self, origin: &Origin, key: impl Into<String>, says: impl Into<String>) {
        self.faults.push(Problem { origin: origin.clone(), key: key.into(), says: says.into() });
    }

    pub(crate) fn warn(&mut self, origin: &Origin, key: impl Into<String>, says: impl Into<String>) {
        self.warnings.push(Problem { origin: origin.clone(), key: key.into(), says: says.into() });
    }

    /// Returns true if the key, or a key below it, has a fault. Checks that combine several keys then skip the key.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.faults
            .iter()
            .any(|it| it.key.strip_prefix(key).is_some_and(|rest| rest.is_empty() || rest.starts_with('.')))
    }
}

/// Returns the line number, from 1, of a byte offset in a text.
pub(crate) fn line_of(text: &str, at: usize) -> usize {
    1 + text.as_bytes().iter().take(at).filter(|byte| **byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_is_one_line_and_many_are_cut() {
        let origin = Origin::file(Path::new("primer.toml"), 12);
        let problem = Problem { origin, key: "mqtt.max_qos".to_owned(), says: "3 is too much".to_owned() };
        assert_eq!(problem.to_string(), "primer.toml:12: mqtt.max_qos: 3 is too much");
        let text = Faults(vec![problem; 25]).to_string();
        assert_eq!(text.lines().count(), 21);
        assert!(text.ends_with("\nand 5 more"));
    }
}
