//! Runs third-party programs as child processes with a timeout, and provides checks that several modules share.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use primer_harness::program::{Signal, signal};
use primer_harness::{ScratchDir, eventually};

/// Timeout for a third-party program. Startup alone can take a second on a busy machine.
pub(crate) const PROGRAM_TIMEOUT: Duration = Duration::from_secs(30);

/// A running program that is killed on drop. Its output goes to files, because a full pipe would block it.
#[derive(Debug)]
pub(crate) struct Program {
    name: String,
    child: Child,
    folder: ScratchDir,
}

/// A program's exit code and output.
#[derive(Debug)]
pub(crate) struct Output {
    /// `None` if the program was killed by a signal.
    pub(crate) code: Option<i32>,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: String,
}

impl Program {
    /// Starts a program without input.
    #[track_caller]
    pub(crate) fn start(command: &mut Command) -> Self {
        Self::start_with_input(command, b"")
    }

    /// Starts a program that reads `input` from stdin.
    #[track_caller]
    pub(crate) fn start_with_input(command: &mut Command, input: &[u8]) -> Self {
        let folder = ScratchDir::new("interop");
        let input = folder.write("in", input);
        let create = |name| File::create(folder.file(name)).expect("failed to create an output file");
        command
            .stdin(File::open(input).expect("failed to open the input file"))
            .stdout(create("out"))
            .stderr(create("err"));
        let child = command.spawn().unwrap_or_else(|error| panic!("failed to start {command:?}: {error}"));
        Self { name: format!("{command:?}"), child, folder }
    }

    /// Waits for the program to exit.
    #[track_caller]
    pub(crate) fn wait(mut self, timeout: Duration) -> Output {
        let deadline = Instant::now() + timeout;
        let status = loop {
            if let Some(status) = self.child.try_wait().expect("failed to poll the child process") {
                break status;
            }
            if Instant::now() >= deadline {
                let out = self.stdout_lossy();
                let err = self.read_lossy("err");
                panic!("{} is still running after {timeout:?}\n{}\n{}", self.name, tail(&out), tail(&err));
            }
            std::thread::sleep(Duration::from_millis(5));
        };
        let stdout = fs::read(self.folder.file("out")).unwrap_or_default();
        Output { code: status.code(), stdout, stderr: self.read_lossy("err") }
    }

    /// Waits for the program to exit and asserts that it succeeded.
    #[track_caller]
    pub(crate) fn succeed(self) -> Output {
        let name = self.name.clone();
        let output = self.wait(PROGRAM_TIMEOUT);
        assert_eq!(output.code, Some(0), "{name} failed:\n{}\n{}", tail(&output.text()), tail(&output.stderr));
        output
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Kills the program with SIGKILL to simulate a crash.
    #[track_caller]
    pub(crate) fn kill9(mut self) {
        self.child.kill().expect("SIGKILL");
        self.child.wait().expect("failed to wait for the killed process");
    }

    /// Kills the program with SIGKILL; returns the complete lines of its output.
    #[track_caller]
    pub(crate) fn kill9_and_read(mut self) -> Vec<String> {
        self.child.kill().expect("SIGKILL");
        self.child.wait().expect("failed to wait for the killed process");
        self.stdout_lossy()
            .split_inclusive('\n')
            .filter_map(|line| line.strip_suffix('\n'))
            .map(str::to_owned)
            .collect()
    }

    /// Waits until the main thread is blocked in a system call.
    #[track_caller]
    pub(crate) fn await_idle(&self) {
        let status = format!("/proc/{}/status", self.pid());
        eventually("the process is idle", || fs::read_to_string(&status).is_ok_and(|text| text.contains("State:\tS")));
    }

    /// Requests a graceful shutdown with SIGTERM.
    #[track_caller]
    pub(crate) fn terminate(&self) {
        signal(&self.child, Signal::TERM);
    }

    fn stdout_lossy(&self) -> String {
        self.read_lossy("out")
    }

    fn read_lossy(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.folder.file(name)).unwrap_or_default()).into_owned()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Output {
    /// Returns stdout as a string.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// Returns the lines of stdout.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.text().lines().map(str::to_owned).collect()
    }
}

/// Runs one check from a script in `tests/interop`, as `SCRIPT PORT CHECK ARGUMENTS`. The script reports failure
/// through its exit code.
#[track_caller]
pub(crate) fn run_check(mut command: Command, script: &str, port: u16, check: &str, arguments: &[&str]) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("interop").join(script);
    command.arg(path).args([&port.to_string(), check]).args(arguments).stdin(Stdio::null());
    Program::start(&mut command).succeed();
}

/// Returns the tail of a long string.
fn tail(text: &str) -> &str {
    const SHOWN_BYTES: usize = 4096;
    let mut start = text.len().saturating_sub(SHOWN_BYTES);
    while !text.is_char_boundary(start) {
        start += 1;
    }
    &text[start..]
}
