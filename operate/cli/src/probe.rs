//! Probe of a store file in a separate process, because redb may abort on a damaged file.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use primer_broker::journal;

/// First argument of the probing process.
pub(crate) const WORD: &str = "store-probe";

/// Exit code of a process whose program could not be loaded (POSIX, `posix_spawn`). It says nothing about the file.
const NOT_LOADED: i32 = 127;

/// Probes a file in another process. Returns `Ok` if no process can be started.
pub(crate) fn ask(file: &Path) -> Result<(), String> {
    ask_with(&[], file)
}

/// Probes a file like [`ask`], and leaves the file unchanged, byte for byte.
pub(crate) fn ask_unchanged(file: &Path) -> Result<(), String> {
    ask_with(&["--unchanged"], file)
}

fn ask_with(options: &[&str], file: &Path) -> Result<(), String> {
    let Ok(program) = std::env::current_exe() else { return Ok(()) };
    run(Command::new(program).arg(WORD).args(options).arg(file))
}

/// Runs a probing process. Returns an error if the process has failed on its file.
fn run(probe: &mut Command) -> Result<(), String> {
    match probe.stdin(Stdio::null()).stdout(Stdio::null()).output() {
        Err(error) => {
            tracing::warn!(%error, "cannot start a probe: a store file is opened unprobed");
            Ok(())
        }
        Ok(output) if output.status.code() == Some(NOT_LOADED) => {
            tracing::warn!("cannot load the program for a probe: a store file is opened unprobed");
            Ok(())
        }
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            let says = String::from_utf8_lossy(&output.stderr);
            let last = says.lines().last().unwrap_or_default().trim();
            Err(format!("cannot be opened ({}): {last}", output.status))
        }
    }
}

/// Opens the file and reads every row. Runs in the probing process.
pub(crate) fn answer(file: &Path, unchanged: bool) -> anyhow::Result<()> {
    // The probe must not outlive a killed parent: the next start would take the locked files for damaged.
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL)) {
        tracing::debug!(%error, "this process may outlive its parent");
    }
    let tried = if unchanged { journal::try_view(file) } else { journal::try_file(file) };
    Ok(tried?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: where the program could not start itself again, sound files were taken for damaged.
    #[test]
    fn only_a_probe_that_has_run_can_find_a_file_damaged() {
        let probe = |script| run(Command::new("sh").args(["-c", script]));
        assert_eq!(probe("exit 127"), Ok(()));
        assert!(probe("exit 1").is_err());
        assert!(probe("kill -KILL $$").is_err());
    }
}
