//! Runs `primer-bench` as a process with a time limit.

use std::io::Read;
use std::process::{Child, Stdio};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use primer_harness::program;
use primer_harness::program::{Signal, signal};
use serde_json::Value;

/// Maximum duration of a run. Some runs wait 5 s for messages that never arrive.
const RUN_MAX: Duration = Duration::from_secs(60);

/// A running `primer-bench` process.
pub(crate) struct Running {
    child: Child,
    stdout: Option<JoinHandle<String>>,
    stderr: Option<JoinHandle<String>>,
    words: String,
}

/// Exit code and output of a finished run.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    words: String,
}

/// Runs `primer-bench` with `words` split on whitespace, followed by `more`.
#[track_caller]
pub(crate) fn bench(words: &str, more: &[&str]) -> CommandOutput {
    start(words, more).end()
}

#[track_caller]
pub(crate) fn start(words: &str, more: &[&str]) -> Running {
    let mut command = program::bench();
    command.args(words.split_ascii_whitespace()).args(more);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("failed to start the binary");
    let stdout = child.stdout.take().map(read_all);
    let stderr = child.stderr.take().map(read_all);
    Running { child, stdout, stderr, words: format!("{words} {}", more.join(" ")) }
}

fn read_all(mut pipe: impl Read + Send + 'static) -> JoinHandle<String> {
    thread::spawn(move || {
        let mut text = String::new();
        pipe.read_to_string(&mut text).expect("failed to read the output");
        text
    })
}

impl Running {
    /// Sends SIGINT, as Ctrl-C does.
    #[track_caller]
    pub(crate) fn interrupt(&self) {
        signal(&self.child, Signal::INT);
    }

    /// Waits until the process exits.
    #[track_caller]
    pub(crate) fn end(mut self) -> CommandOutput {
        let deadline = Instant::now() + RUN_MAX;
        let status = loop {
            if let Some(status) = self.child.try_wait().expect("failed to poll the child process") {
                break status;
            }
            assert!(Instant::now() < deadline, "`primer-bench {}` is still running after {RUN_MAX:?}", self.words);
            thread::sleep(Duration::from_millis(5));
        };
        let mut text = |pipe: fn(&mut Self) -> &mut Option<JoinHandle<String>>| {
            pipe(&mut self).take().expect("a pipe").join().expect("its text")
        };
        let stdout = text(|run| &mut run.stdout);
        let stderr = text(|run| &mut run.stderr);
        CommandOutput { code: status.code(), stdout, stderr, words: std::mem::take(&mut self.words) }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl CommandOutput {
    /// Parses the report of a `--json` run.
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("invalid JSON ({error}): {self:?}"))
    }

    /// Asserts that the run had no faults, and returns its report.
    #[track_caller]
    pub(crate) fn clean(&self) -> Value {
        assert_eq!(self.code, Some(0), "{self:?}");
        let json = self.json();
        for fault in ["lost", "doubled", "reordered", "refused", "unacknowledged", "unsent", "foreign"] {
            assert_eq!(json[fault], 0, "{fault}: {self:?}");
        }
        assert_eq!(json["errors"].as_array().map(Vec::len), Some(0), "{self:?}");
        json
    }

    /// Asserts that the run had faults, and returns its report.
    #[track_caller]
    pub(crate) fn faulty(&self) -> Value {
        assert_eq!(self.code, Some(1), "{self:?}");
        self.json()
    }

    /// Checks that the run printed no report, and an error containing `words`.
    #[track_caller]
    pub(crate) fn failed(&self, code: i32, words: &[&str]) {
        assert_eq!((self.code, self.stdout.as_str()), (Some(code), ""), "{self:?}");
        for word in words {
            assert!(self.stderr.contains(word), "{}: expected {word:?} in stderr: {self:?}", self.words);
        }
        assert!(!self.stderr.contains("panicked"), "{self:?}");
    }
}

/// Returns a count from the report.
#[track_caller]
pub(crate) fn count(report: &Value, name: &str) -> u64 {
    report[name].as_u64().unwrap_or_else(|| panic!("{name} is not a valid count: {report}"))
}

/// Returns a number from the report.
#[track_caller]
pub(crate) fn number(report: &Value, pointer: &str) -> f64 {
    report.pointer(pointer).and_then(Value::as_f64).unwrap_or_else(|| panic!("{pointer} is not a number: {report}"))
}
