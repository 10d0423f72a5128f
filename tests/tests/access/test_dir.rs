//! A temporary directory for access tests.

use std::fs;

use primer_access::Passwords;
use primer_harness::ScratchDir;

/// A temporary directory that holds password files.
pub(crate) struct TestDir(pub(crate) ScratchDir);

impl TestDir {
    pub(crate) fn new() -> Self {
        Self(ScratchDir::new("access"))
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.0.arg(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.file(name)).expect("a file")
    }

    pub(crate) fn passwords(&self, name: &str) -> Passwords {
        Passwords::parse(self.read(name).as_bytes()).expect("invalid password file")
    }

    /// Returns the sorted names of all files in the directory.
    pub(crate) fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.0).expect("the folder");
        let mut names: Vec<String> =
            entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }
}
