//! Checks of the house rules that rustfmt and clippy do not cover. Each file contains one check.

mod clippy_settings;
mod documents;
mod edges;
mod language;
mod names;
mod packing;
mod publishing;
mod purity;
mod replay;
mod rings;
mod sizes;
mod stack;
mod words;

use std::fmt;

use anyhow::{Result, bail};

use crate::rust_source::RustSource;
use crate::workspace::Workspace;

/// Violation of a house rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    file: String,
    /// Line number, starting at 1; 0 stands for the whole file.
    line: usize,
    says: String,
}

impl Finding {
    fn new(file: &str, line: usize, says: impl Into<String>) -> Self {
        Self { file: file.to_owned(), line, says: says.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(out, "{}: {}", self.file, self.says),
            line => write!(out, "{}:{line}: {}", self.file, self.says),
        }
    }
}

/// Runs all checks and prints the findings.
pub(crate) fn run(workspace: &Workspace) -> Result<()> {
    let packages = workspace.packages()?;
    let mut findings = edges::check(&packages);
    findings.extend(stack::check(workspace.root(), &packages));
    findings.extend(publishing::check(&packages));
    findings.extend(clippy_settings::check(workspace)?);
    findings.extend(documents::check(workspace)?);
    findings.extend(check_sources(workspace)?);
    for finding in &findings {
        println!("{finding}");
    }
    if findings.is_empty() { Ok(()) } else { bail!("tidy found {} faults", findings.len()) }
}

fn check_sources(workspace: &Workspace) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    let ratchet = workspace.read(sizes::RATCHET)?;
    let mut sizes = sizes::Sizes::new(&ratchet)?;
    let mut rings = rings::Rings::default();
    let mut purity = purity::Purity::default();
    for file in workspace.files_ending(".rs") {
        let source = RustSource::new(&workspace.read(file)?);
        findings.extend(names::check(file));
        findings.extend(words::check(file, &source));
        findings.extend(packing::check(file, &source));
        if is_shipped(file) {
            findings.extend(sizes.check(file, source.code_lines()));
            findings.extend(language::check(file, &source));
            findings.extend(replay::check(file, &source));
            rings.read(file, &source);
            purity.read(file, &source);
        }
    }
    findings.extend(purity.check());
    findings.extend(sizes.check_leftovers());
    findings.extend(rings.check(&ratchet)?);
    Ok(findings)
}

/// Returns true if the file is part of the product or of the workspace's tools, not of tests, benches,
/// examples or fuzz targets.
fn is_shipped(file: &str) -> bool {
    let mut parts = file.split('/').rev();
    let name = parts.next().unwrap_or(file);
    let is_test_file = name == "tests.rs" || name.ends_with("_tests.rs");
    !is_test_file && !parts.any(|dir| matches!(dir, "tests" | "benches" | "examples" | "fuzz"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_are_told_from_what_is_shipped() {
        for file in ["primer/core/src/lib.rs", "xtask/src/main.rs", "broker/server/src/testing.rs"] {
            assert!(is_shipped(file), "{file}");
        }
        for file in ["tests/harness/src/lib.rs", "a/src/trie/tests.rs", "a/src/trie_tests.rs", "a/benches/b.rs"] {
            assert!(!is_shipped(file), "{file}");
        }
    }

    #[test]
    fn a_finding_is_a_place_and_a_sentence() {
        assert_eq!(Finding::new("a.rs", 3, "it is so").to_string(), "a.rs:3: it is so");
        assert_eq!(Finding::new("a.rs", 0, "it is so").to_string(), "a.rs: it is so");
    }
}
