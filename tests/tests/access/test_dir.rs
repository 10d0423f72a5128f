//! A temporary directory for access tests.

use std::fs;

use primer_harness::{Broker, Client, ScratchDir, Version, wire};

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

    /// Starts a broker with the password file `users`, and returns whether it accepts each login.
    pub(crate) fn accepts<const N: usize>(&self, logins: [(&str, &str); N]) -> [bool; N] {
        let broker = Broker::with_args(&["--set", &format!("access.password_file={}", self.path("users"))]);
        logins.map(|(user, password)| {
            let connect = wire::connect(Version::V5, "").user(user).password(password.as_bytes());
            Client::try_open(broker.addr(), &connect).is_ok()
        })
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
