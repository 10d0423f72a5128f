//! A directory of rule files, and a helper that runs the binary.

use primer_harness::ScratchDir;
use primer_harness::cli::{self, CommandOutput};

/// A temporary directory whose paths are passed to the binary as arguments.
#[derive(Debug)]
pub(crate) struct TestDir(ScratchDir);

impl TestDir {
    pub(crate) fn new() -> Self {
        Self(ScratchDir::new("rules"))
    }

    /// Creates a directory with one file.
    pub(crate) fn with(name: &str, text: &str) -> Self {
        let dir = Self::new();
        dir.put(name, text);
        dir
    }

    /// Replaces a file atomically.
    pub(crate) fn put(&self, name: &str, text: &str) {
        self.0.replace(name, text);
    }

    pub(crate) fn path(&self) -> &str {
        self.0.to_str().expect("the path must be valid UTF-8")
    }

    /// Returns the path of a file in the directory, for use as an argument.
    pub(crate) fn arg(&self, name: &str) -> String {
        self.0.arg(name)
    }

    /// Writes a file and returns its path.
    pub(crate) fn file(&self, name: &str, text: &str) -> String {
        self.0.write(name, text);
        self.arg(name)
    }
}

/// Runs `primer rule` with these arguments.
#[track_caller]
pub(crate) fn rules(arguments: &[&str], input: &str) -> CommandOutput {
    cli::run(&[&["rule"], arguments].concat(), input.as_bytes())
}
