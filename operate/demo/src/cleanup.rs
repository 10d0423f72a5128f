//! A helper process that kills the brokers and removes their files when the demo exits, even after `kill -9`.

use std::{
    fs,
    io::{self, Write},
    os::unix::{fs::DirBuilderExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::Context;
use primer_diagnostic::Diagnostic;
use rustix::process::{Pid, Signal, kill_process};

/// Handle to the janitor process. Dropping it blocks until the directory has been removed.
pub(crate) struct Janitor {
    process: Child,
    pub(crate) directory: PathBuf,
}

impl Janitor {
    /// Starts the janitor and creates the demo's directory.
    pub(crate) fn start(program: &Path) -> anyhow::Result<Self> {
        let mut command = Command::new(program);
        // Use a separate process group so that the janitor does not receive the terminal's Ctrl-C.
        command.args(["demo", "--janitor"]).process_group(0).stdin(Stdio::piped()).stdout(Stdio::null());
        let process = command.spawn().with_context(|| format!("failed to start {}", program.display()))?;
        let janitor = Self { directory: demo_directory(process.id())?, process };
        let created = fs::DirBuilder::new().mode(0o700).create(&janitor.directory);
        created.with_context(|| {
            Diagnostic::new(format!("failed to create {}", janitor.directory.display()))
                .with_hint("set TMPDIR to a writable directory")
        })?;
        Ok(janitor)
    }

    /// Sends the janitor the full list of running processes.
    pub(crate) fn watch(&mut self, pids: impl Iterator<Item = u32>) {
        let line: Vec<_> = pids.map(|pid| pid.to_string()).collect();
        if let Some(input) = &mut self.process.stdin {
            // Even without a janitor, the demo stops its brokers on a clean exit.
            let _ = input.write_all((line.join(" ") + "\n").as_bytes());
        }
    }
}

impl Drop for Janitor {
    fn drop(&mut self) {
        // Waiting closes the janitor's input. The janitor reports its own errors.
        let _ = self.process.wait();
        // The signal that ended the demo may have killed the janitor too.
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Waits for EOF on standard input, then kills the processes listed on the last line and removes the directory.
pub(crate) async fn run() -> anyhow::Result<()> {
    let last = io::stdin().lines().map_while(Result::ok).last().unwrap_or_default();
    for pid in last.split(' ').filter_map(|word| Pid::from_raw(word.parse().ok()?)) {
        if kill_process(pid, Signal::KILL).is_ok() {
            // A dying broker may still finish creating a file.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    let directory = demo_directory(std::process::id())?;
    if !directory.exists() {
        return Ok(());
    }
    fs::remove_dir_all(&directory).with_context(|| format!("failed to remove {}", directory.display()))
}

fn demo_directory(janitor: u32) -> io::Result<PathBuf> {
    std::path::absolute(std::env::temp_dir().join(format!("primer-demo-{janitor}")))
}
