//! Runs the binary to completion and captures its exit code and output.

use std::io::Write;
use std::process::{Child, Stdio};

use serde_json::Value;

use crate::program;

/// Exit code and output of a finished process.
#[derive(Debug)]
pub struct CommandOutput {
    /// Exit code, or `None` if the process was killed by a signal.
    pub code: Option<i32>,
    /// Captured standard output.
    pub stdout: String,
    /// Captured standard error.
    pub stderr: String,
}

/// Starts `primer` with the given arguments and piped stdin, stdout and stderr.
///
/// # Panics
/// Panics if the process cannot be started.
#[must_use]
#[track_caller]
pub fn start(arguments: &[&str]) -> Child {
    let mut command = program::command();
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().expect("failed to start the binary")
}

/// Waits for the process to exit.
///
/// # Panics
/// Panics if the process panicked or its output is not UTF-8.
#[must_use]
#[track_caller]
pub fn end(child: Child) -> CommandOutput {
    let raw = child.wait_with_output().expect("failed to wait for the process");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("the output must be valid UTF-8");
    let output = CommandOutput { code: raw.status.code(), stdout: text(raw.stdout), stderr: text(raw.stderr) };
    assert!(!output.stderr.contains("panicked"), "{output:?}");
    output
}

/// Runs `primer` with the arguments and writes `input` to its standard input.
///
/// # Panics
/// Panics in the same cases as [`start`] and [`end`].
#[must_use]
#[track_caller]
pub fn run(arguments: &[&str], input: &[u8]) -> CommandOutput {
    let mut child = start(arguments);
    let mut stdin = child.stdin.take().expect("stdin is piped");
    let input = input.to_vec();
    // Ignore write errors, since a process that does not read its input may have already exited.
    let writer = std::thread::spawn(move || drop(stdin.write_all(&input)));
    let output = end(child);
    writer.join().expect("the writer");
    output
}

/// Runs a command against a broker. `words` is split on spaces.
#[must_use]
#[track_caller]
pub fn against(broker: &crate::Broker, words: &str) -> CommandOutput {
    run(&format!("{words} -p {}", broker.port()).split(' ').collect::<Vec<_>>(), b"")
}

impl CommandOutput {
    /// Checks the exit code, and that stdout contains all of `words`.
    #[track_caller]
    pub fn printed(&self, code: i32, words: &[&str]) {
        assert!(
            self.code == Some(code) && words.iter().all(|word| self.stdout.contains(word)),
            "expected {words:?} in stdout: {self:?}"
        );
    }

    /// Returns the standard output of a successful run.
    ///
    /// # Panics
    /// Panics if the exit code is not 0 or stderr is not empty.
    #[track_caller]
    pub fn text(&self) -> &str {
        assert_eq!((self.code, &*self.stderr), (Some(0), ""), "{self:?}");
        &self.stdout
    }

    /// Returns the standard output of a successful run with `--json`.
    ///
    /// # Panics
    /// Panics if the run failed or the output is not JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(self.text()).unwrap_or_else(|error| panic!("invalid JSON ({error}): {self:?}"))
    }

    /// Returns the JSON output of a run with the given exit code.
    ///
    /// # Panics
    /// Panics if the exit code differs or the output is not JSON.
    #[track_caller]
    pub fn json_with(&self, code: i32) -> Value {
        assert_eq!(self.code, Some(code), "{self:?}");
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("invalid JSON ({error}): {self:?}"))
    }

    /// Checks the exit code, that stdout is empty, and that stderr contains all of `words`.
    ///
    /// # Panics
    /// Panics if a check fails.
    #[track_caller]
    pub fn failed(&self, code: i32, words: &[&str]) {
        assert_eq!(self.stdout, "", "{self:?}");
        self.assert_stderr(code, words);
    }

    /// Checks the exit code, and that stderr contains all of `words`.
    ///
    /// # Panics
    /// Panics if a check fails.
    #[track_caller]
    pub fn assert_stderr(&self, code: i32, words: &[&str]) {
        assert_eq!(self.code, Some(code), "{self:?}");
        for word in words {
            assert!(self.stderr.contains(word), "expected {word:?} in stderr: {self:?}");
        }
    }
}

/// Returns the lines of `text`, collapsing each run of whitespace to one space.
#[must_use]
pub fn lines(text: &str) -> Vec<String> {
    text.lines().map(|line| line.split_ascii_whitespace().collect::<Vec<_>>().join(" ")).collect()
}
