//! Checks the architecture, seed reproducibility, and the links in the documentation.

mod documents;
mod edges;
mod imports;
mod replay;
mod stack;

use std::fmt;

use anyhow::{Result, bail};

use crate::rust_source::RustSource;
use crate::workspace::Workspace;

/// Maximum number of lines of code in a shipped file, excluding its tests.
const FILE_LINES_MAX: usize = 1_000;

/// A violation of a project rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    file: String,
    /// The 1-based line number, or 0 for the whole file.
    line: usize,
    message: String,
}

impl Finding {
    fn new(file: &str, line: usize, message: impl Into<String>) -> Self {
        Self { file: file.to_owned(), line, message: message.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(out, "{}: {}", self.file, self.message),
            line => write!(out, "{}:{line}: {}", self.file, self.message),
        }
    }
}

/// Runs all checks and prints the findings.
pub(crate) fn run(workspace: &Workspace) -> Result<()> {
    let packages = workspace.packages()?;
    let mut findings = edges::check(&packages);
    findings.extend(stack::check(workspace.root(), &packages));
    findings.extend(documents::check(workspace)?);
    findings.extend(check_sources(workspace)?);
    for finding in &findings {
        println!("{finding}");
    }
    if findings.is_empty() { Ok(()) } else { bail!("tidy found {} problems", findings.len()) }
}

fn check_sources(workspace: &Workspace) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    let mut imports = imports::Imports::default();
    for file in workspace.files_ending(".rs").filter(|file| is_shipped(file)) {
        let text = workspace.read(file)?;
        let source = RustSource::new(&text);
        findings.extend(check_size(file, source.code_lines()));
        findings.extend(replay::check(file, &source));
        imports.read(file, &text, &source);
    }
    findings.extend(imports.check());
    Ok(findings)
}

fn check_size(file: &str, lines: usize) -> Option<Finding> {
    let message = format!("has {lines} lines of code (limit {FILE_LINES_MAX}); split it into modules");
    (lines > FILE_LINES_MAX).then(|| Finding::new(file, 0, message))
}

/// Returns true if the file is part of the product or the workspace's tools, as opposed to tests, benches, examples or
/// fuzz targets.
pub(crate) fn is_shipped(file: &str) -> bool {
    let mut parts = file.split('/').rev();
    let name = parts.next().unwrap_or(file);
    let is_test_file = name == "tests.rs" || name.ends_with("_tests.rs");
    !is_test_file && !parts.any(|dir| matches!(dir, "tests" | "benches" | "examples" | "fuzz"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_files_are_distinguished_from_shipped_files() {
        for file in ["primer/core/src/lib.rs", "xtask/src/main.rs", "broker/server/src/testing.rs"] {
            assert!(is_shipped(file), "{file}");
        }
        for file in ["tests/harness/src/lib.rs", "a/src/trie/tests.rs", "a/src/trie_tests.rs", "a/benches/b.rs"] {
            assert!(!is_shipped(file), "{file}");
        }
    }

    #[test]
    fn finding_displays_location_and_message() {
        assert_eq!(Finding::new("a.rs", 3, "too long").to_string(), "a.rs:3: too long");
        assert_eq!(Finding::new("a.rs", 0, "too long").to_string(), "a.rs: too long");
    }
}
