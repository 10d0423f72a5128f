//! Checks the conformance manifest, which maps MQTT requirements to tests.
//!
//! Each file in `tests/conformance/` lists normative statements. Every test that the manifest names must exist and be a
//! test. Every statement that concerns servers needs a test, or a reason why there is none.

mod faults;
mod manifest;
mod report;

use anyhow::{Context, Result, bail};

use self::manifest::{Manifest, Statement};
use crate::workspace::Workspace;

const FOLDER: &str = "tests/conformance/";

/// Checks the manifest and prints the counts.
pub(crate) fn run(workspace: &Workspace) -> Result<()> {
    let mut statements: Vec<Statement> = Vec::new();
    for file in workspace.files_ending(".toml").filter(|file| file.starts_with(FOLDER)) {
        let manifest: Manifest = toml::from_str(&workspace.read(file)?).with_context(|| file.to_owned())?;
        statements.extend(manifest.statement.into_iter().map(|statement| statement.of_file(file)));
    }
    if statements.is_empty() {
        bail!("no statements found in {FOLDER}*.toml");
    }
    let faults = faults::find(&statements, |file| workspace.read(file).ok());
    print!("{}", report::table(&statements));
    for fault in &faults {
        println!("{fault}");
    }
    if faults.is_empty() { Ok(()) } else { bail!("the manifest has {} errors", faults.len()) }
}
