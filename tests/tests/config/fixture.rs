//! A temporary directory of files in which tests run the binary.

use std::fs;

use primer_harness::{ScratchDir, program};

pub(crate) struct Folder(ScratchDir);

/// Exit code and output of a `primer` run.
pub(crate) struct CommandOutput {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Folder {
    pub(crate) fn new(files: &[(&str, &str)]) -> Self {
        let folder = Self(ScratchDir::new("config"));
        for (name, text) in files {
            folder.write(name, text);
        }
        folder
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        self.0.write(name, text);
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.file(name)).expect("a file")
    }

    /// Returns a file's absolute path, for processes that run in a different directory.
    pub(crate) fn path(&self, name: &str) -> String {
        self.0.arg(name)
    }

    /// Runs `primer` in this directory and waits for it to exit.
    pub(crate) fn run(&self, line: &str, environment: &[(&str, &str)]) -> CommandOutput {
        let output = program::command()
            .args(line.split_whitespace())
            .envs(environment.iter().copied())
            .current_dir(&self.0)
            .output()
            .expect("failed to run primer");
        CommandOutput {
            code: output.status.code(),
            stdout: String::from_utf8(output.stdout).expect("text"),
            stderr: String::from_utf8(output.stderr).expect("text"),
        }
    }
}

impl CommandOutput {
    /// Asserts that the command succeeded and that stdout contains every string in `expected`.
    #[track_caller]
    pub(crate) fn assert_success(&self, expected: &[&str]) {
        assert_eq!(self.code, Some(0), "{}{}", self.stdout, self.stderr);
        self.assert_stdout(expected);
    }

    /// Asserts that stdout contains every string in `expected`.
    #[track_caller]
    pub(crate) fn assert_stdout(&self, expected: &[&str]) {
        for text in expected {
            assert!(self.stdout.contains(text), "{text:?} not found in {}", self.stdout);
        }
    }

    /// Asserts that the command failed and that stderr contains every string in `expected`.
    #[track_caller]
    pub(crate) fn assert_failure(&self, expected: &[&str]) {
        assert!(matches!(self.code, Some(1 | 2)), "{:?}: {}{}", self.code, self.stdout, self.stderr);
        for text in expected {
            assert!(self.stderr.contains(text), "{text:?} not found in {}", self.stderr);
        }
    }
}
