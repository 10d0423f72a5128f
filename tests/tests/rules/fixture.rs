//! A directory of rule files, and a helper that runs the binary.

use primer_harness::ScratchDir;
use primer_harness::ran::{self, Ran};

/// A temporary directory whose paths are passed to the binary as arguments.
#[derive(Debug)]
pub(crate) struct Place(ScratchDir);

impl Place {
    pub(crate) fn new() -> Self {
        Self(ScratchDir::new("rules"))
    }

    /// Creates a directory with one file.
    pub(crate) fn with(name: &str, text: &str) -> Self {
        let place = Self::new();
        place.put(name, text);
        place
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
pub(crate) fn rules(arguments: &[&str], input: &str) -> Ran {
    ran::run(&[&["rule"], arguments].concat(), input.as_bytes())
}
