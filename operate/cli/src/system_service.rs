//! The system service of the Debian package. Where it is installed, a command's advice has to be about that service.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use primer_config::mosquitto::Service;

use crate::report;

/// Returns true if this program is the one that the service runs.
pub(crate) fn is_installed() -> bool {
    let is_packaged = std::env::current_exe().is_ok_and(|path| path == Path::new("/usr/bin/primer"));
    is_packaged && Service::default().configuration.is_dir()
}

/// Returns the service's file with this name, if the user may see it.
pub(crate) fn file(name: &str) -> Option<PathBuf> {
    Some(Service::default().configuration.join(name)).filter(|file| is_installed() && file.exists())
}

/// Returns the command that starts a broker on this machine.
pub(crate) fn how_to_start() -> &'static str {
    if is_installed() { "sudo systemctl start primer" } else { "primer serve" }
}

/// Adds the likely cause to the error of another broker whose port is taken.
pub(crate) fn explain_taken_port(error: anyhow::Error) -> anyhow::Error {
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    let is_taken = causes.any(|cause| cause.kind() == ErrorKind::AddrInUse);
    // systemd makes this folder while the service runs, and names it in that variable for the service itself.
    let runs_beside = Service::default().runtime.is_dir() && std::env::var_os("RUNTIME_DIRECTORY").is_none();
    if is_taken && runs_beside && is_installed() {
        return report::diagnose(&error)
            .with_hint("the primer service is already running; stop it with `sudo systemctl stop primer`")
            .into();
    }
    error
}
