//! Helpers for running the binary and for shutting a broker down gracefully.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use primer_harness::{Broker, Client, Launch, program};
use serde_json::Value;

/// Exit code and output of a `primer` run.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: String,
}

impl CommandOutput {
    #[track_caller]
    pub(crate) fn assert_success(self) -> Self {
        assert!(self.code == Some(0), "exit code {:?}: {}", self.code, self.stderr);
        self
    }

    /// Asserts that the command failed and that stderr contains every string in `expected`.
    #[track_caller]
    pub(crate) fn failed_with(self, expected: &[&str]) -> Self {
        assert_ne!(self.code, Some(0), "the command unexpectedly succeeded");
        assert!(expected.iter().all(|text| self.stderr.contains(text)), "{expected:?} not found in: {}", self.stderr);
        self
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.stdout).expect("stdout must be valid JSON")
    }
}

pub(crate) fn command(args: &[&str]) -> Command {
    let mut command = program::command();
    command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs `primer` with the given arguments.
#[track_caller]
pub(crate) fn primer(args: &[&str]) -> CommandOutput {
    let output = command(args).output().expect("failed to run primer");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    CommandOutput { code: output.status.code(), stdout: output.stdout, stderr }
}

/// Runs `primer` with the given arguments, piping `input` to its stdin.
#[track_caller]
pub(crate) fn primer_with(args: &[&str], input: &[u8]) -> CommandOutput {
    let mut child = command(args).stdin(Stdio::piped()).spawn().expect("failed to start primer");
    let mut stdin = child.stdin.take().expect("a pipe");
    let input = input.to_vec();
    let writer = std::thread::spawn(move || {
        // The process may exit before it has read all of its input.
        let _ = stdin.write_all(&input);
    });
    let output = child.wait_with_output().expect("failed to wait for primer");
    writer.join().expect("the writer");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    CommandOutput { code: output.status.code(), stdout: output.stdout, stderr }
}

/// Starts a broker on the given data directory.
pub(crate) fn serve(data: &str) -> Broker {
    Launch::new().args(&["--data", data, "--set", "node.drain_timeout=0"]).start()
}

/// Shuts down a broker gracefully.
#[track_caller]
pub(crate) fn stop(mut broker: Broker) {
    broker.terminate();
    let status = broker.wait(Duration::from_secs(30)).expect("the broker must exit");
    assert!(status.success(), "{status}: {}", broker.stderr());
}

/// Connects a client whose session outlives the connection by an hour.
pub(crate) fn durable(broker: &Broker, id: &str) -> Client {
    Client::v5_with(broker.addr(), id, |connect| connect.clean(false).session_expiry(3600))
}

/// Creates a data directory containing one session with the given number of queued messages.
pub(crate) fn small_store(data: &str, id: &str, messages: u32) {
    let broker = serve(data);
    let mut subscriber = durable(&broker, id);
    subscriber.subscribe("small/#", 1);
    subscriber.disconnect();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for n in 0..messages {
        assert_eq!(publisher.publish("small/t", format!("message {n} for {id}"), 1), 0);
    }
    publisher.publish_retained("small/retained", format!("retained of {id}"), 1);
    publisher.publish_retained(&format!("only/{id}"), "retained", 1);
    publisher.disconnect();
    stop(broker);
}

/// Parses the lines of a dump.
pub(crate) fn lines(dump: &[u8]) -> Vec<Value> {
    let text = std::str::from_utf8(dump).expect("the dump must be valid UTF-8");
    text.lines().map(|line| serde_json::from_str(line).expect("every line must be valid JSON")).collect()
}

/// Returns the parts that must match between two dumps of the same data: every line but the first and last, without
/// sequence numbers.
pub(crate) fn content(dump: &[u8]) -> Vec<String> {
    let mut lines: Vec<Value> = lines(dump);
    lines.retain(|line| line.get("primer_dump").is_none() && line.get("end").is_none());
    for line in &mut lines {
        if let Some(message) = line.get_mut("message").and_then(Value::as_object_mut) {
            assert!(message.remove("sequence").is_some());
        }
    }
    let mut lines: Vec<String> = lines.iter().map(Value::to_string).collect();
    lines.sort();
    lines
}

/// Returns the number of rows in a dump. The registry adds rows for the clients that were connected.
pub(crate) fn rows(dump: &[u8]) -> usize {
    lines(dump).iter().filter(|line| line.get("row").is_some()).count()
}

/// Returns the path and contents of every file under a directory, except the lock file.
pub(crate) fn files(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("the directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else if !path.ends_with("LOCK") {
            found.push((path.clone(), fs::read(&path).expect("a file")));
        }
    }
    found.sort();
    found
}
