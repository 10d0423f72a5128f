//! A second process that removes the brokers and their files when the demo ends, even by `kill -9`.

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

/// The janitor as the demo sees it. Dropping the value waits until the directory is gone.
pub(crate) struct Janitor {
    process: Child,
    pub(crate) directory: PathBuf,
}

impl Janitor {
    /// Starts the janitor, and creates the directory of the demo.
    pub(crate) fn start(program: &Path) -> anyhow::Result<Self> {
        let mut command = Command::new(program);
        // In a group of its own, the process does not get the terminal's Ctrl-C.
        command.args(["demo", "--janitor"]).process_group(0).stdin(Stdio::piped()).stdout(Stdio::null());
        let process = command.spawn().with_context(|| format!("failed to start {}", program.display()))?;
        let janitor = Self { directory: directory_of(process.id())?, process };
        let created = fs::DirBuilder::new().mode(0o700).create(&janitor.directory);
        created.with_context(|| {
            Diagnostic::new(format!("failed to create {}", janitor.directory.display()))
                .with_hint("set TMPDIR to a writable directory")
        })?;
        Ok(janitor)
    }

    /// Tells the janitor all processes that are running now.
    pub(crate) fn watch(&mut self, pids: impl Iterator<Item = u32>) {
        let line: Vec<_> = pids.map(|pid| pid.to_string()).collect();
        if let Some(input) = &mut self.process.stdin {
            // Without a janitor, the demo still stops its brokers at an orderly end.
            let _ = input.write_all((line.join(" ") + "\n").as_bytes());
        }
    }
}

impl Drop for Janitor {
    fn drop(&mut self) {
        // Waiting closes the janitor's input. The janitor reports its own errors.
        let _ = self.process.wait();
        // The signal that has ended the demo may have reached the janitor too.
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Waits for the end of the input. Then kills the processes of its last line, and removes the directory.
pub(crate) async fn run() -> anyhow::Result<()> {
    let last = io::stdin().lines().map_while(Result::ok).last().unwrap_or_default();
    for pid in last.split(' ').filter_map(|word| Pid::from_raw(word.parse().ok()?)) {
        if kill_process(pid, Signal::KILL).is_ok() {
            // A dying broker can still finish the creation of a file.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    let directory = directory_of(std::process::id())?;
    if !directory.exists() {
        return Ok(());
    }
    fs::remove_dir_all(&directory).with_context(|| format!("failed to remove {}", directory.display()))
}

fn directory_of(janitor: u32) -> io::Result<PathBuf> {
    std::path::absolute(std::env::temp_dir().join(format!("primer-demo-{janitor}")))
}
