//! The Debian package's system service. If it is installed, command hints must refer to it.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use primer_config::mosquitto::ServicePaths;

use crate::report;

/// Returns true if this executable is the one that the service runs.
pub(crate) fn is_installed() -> bool {
    let is_packaged = std::env::current_exe().is_ok_and(|path| path == Path::new("/usr/bin/primer"));
    is_packaged && ServicePaths::default().configuration.is_dir()
}

/// Returns the path of the service's file with this name, if it is visible to the user.
pub(crate) fn file(name: &str) -> Option<PathBuf> {
    Some(ServicePaths::default().configuration.join(name)).filter(|file| is_installed() && file.exists())
}

/// Returns the command that starts a broker on this machine.
pub(crate) fn broker_start_command() -> &'static str {
    if is_installed() { "sudo systemctl start primer" } else { "primer serve" }
}

/// Adds a hint if a second broker failed because the service is probably already using its port.
pub(crate) fn explain_port_in_use(error: anyhow::Error) -> anyhow::Error {
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    let is_taken = causes.any(|cause| cause.kind() == ErrorKind::AddrInUse);
    // systemd creates this directory while the service is running, and sets the variable for the service itself.
    let is_service_running =
        ServicePaths::default().runtime.is_dir() && std::env::var_os("RUNTIME_DIRECTORY").is_none();
    if is_taken && is_service_running && is_installed() {
        return report::diagnose(&error)
            .with_hint("the primer service is already running; stop it with `sudo systemctl stop primer`")
            .into();
    }
    error
}
