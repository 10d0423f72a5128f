//! Relocates paths that only the mosquitto user can access to the Primer service's directories.

use std::path::{Path, PathBuf};

use super::{
    report::{ImportReport, ReportSection::Other},
    writer::ConfigWriter,
};
use crate::{problem::hinted, schema::ListenerTransport, values::quoted};

/// Listener keys that name a file.
const LISTENER_FILE_KEYS: [&str; 7] =
    ["certfile", "keyfile", "cafile", "crlfile", "password_file", "acl_file", "dynamic_security_file"];

/// Access control keys that name a file.
const ACCESS_FILE_KEYS: [&str; 3] = ["access.password_file", "access.acl_file", "access.dynamic_security_file"];

/// Locations of the system CA certificates. These are not copied: they are world-readable, and the broker must see
/// updates to them.
const SYSTEM_PATHS: [&str; 4] = ["/etc/ssl/certs", "/etc/ssl/cert.pem", "/etc/pki/tls/certs", "/usr/share"];

/// The service's directories, as defined in `packaging/primer.service`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServicePaths {
    /// Directory for the configuration and the files it refers to.
    pub configuration: PathBuf,
    /// Data directory.
    pub data: PathBuf,
    /// Directory for Unix sockets.
    pub runtime: PathBuf,
}

impl Default for ServicePaths {
    fn default() -> Self {
        Self { configuration: "/etc/primer".into(), data: "/var/lib/primer".into(), runtime: "/run/primer".into() }
    }
}

/// A file that must be copied because the service is not allowed to read mosquitto's original.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileCopy {
    /// Path of the original.
    pub from: PathBuf,
    /// Path of the copy, as named in the configuration.
    pub to: PathBuf,
}

impl ServicePaths {
    /// Rewrites all paths to point into the service's directories. Returns the files to copy there.
    pub(super) fn take_over(&self, written: &mut ConfigWriter, report: &mut ImportReport) -> Vec<FileCopy> {
        let mut copies = Vec::new();
        for key in ACCESS_FILE_KEYS {
            if let Some(value) = written.get_mut(key) {
                self.copied(value, &mut copies);
            }
        }
        if let Some(directory) = written.get_mut("storage.directory") {
            *directory = quoted(&self.data.to_string_lossy());
        }
        for (transport, keys) in written.listeners_mut() {
            // A disabled listener keeps its paths, because the user must fix it first.
            if keys.iter().any(|(key, value)| key == "enabled" && value == "false") {
                continue;
            }
            for (_, value) in keys.iter_mut().filter(|(key, _)| LISTENER_FILE_KEYS.contains(&key.as_str())) {
                self.copied(value, &mut copies);
            }
            let socket = keys.iter_mut().find(|(key, _)| transport == ListenerTransport::Unix && key == "bind");
            if let Some((_, value)) = socket {
                let old = unquoted(value);
                let new = self.runtime.join(old.file_name().unwrap_or_default());
                let message = format!(
                    "socket moved from {} to {}, in the service's runtime directory",
                    old.display(),
                    new.display()
                );
                report.different(&crate::ValueOrigin::Default, "listener", message);
                *value = quoted(&new.to_string_lossy());
            }
        }
        for (name, definition) in written.bridges.iter_mut().filter(|(_, definition)| definition.enabled) {
            let files = definition.files_mut();
            for (key, file) in files.filter(|(_, file)| !SYSTEM_PATHS.iter().any(|folder| file.starts_with(folder))) {
                if key == "capath" {
                    let message = hinted(
                        format!("{} was not copied for bridge {name:?}", file.display()),
                        "make sure that the Primer service can read it",
                    );
                    report.note(Other, &crate::ValueOrigin::Default, "bridge_capath", message);
                } else {
                    let mut value = quoted(&file.to_string_lossy());
                    self.copied(&mut value, &mut copies);
                    *file = unquoted(&value);
                }
            }
        }
        written.add_operator_socket(&self.runtime.join("primer.sock").to_string_lossy());
        copies
    }

    /// Replaces a file's path with the path of its copy. Name collisions are resolved with a numeric prefix.
    fn copied(&self, value: &mut String, copies: &mut Vec<FileCopy>) {
        let from = unquoted(value);
        if let Some(copy) = copies.iter().find(|copy| copy.from == from) {
            *value = quoted(&copy.to.to_string_lossy());
            return;
        }
        let name = from.file_name().unwrap_or_default().to_string_lossy();
        let numbered = (2..).map(|number| format!("{number}-{name}"));
        let is_free = |name: &String| {
            let to = self.configuration.join(name);
            name != "primer.toml" && copies.iter().all(|copy| copy.to != to)
        };
        let name = std::iter::once(name.to_string()).chain(numbered).find(is_free).unwrap_or_default();
        let to = self.configuration.join(name);
        *value = quoted(&to.to_string_lossy());
        copies.push(FileCopy { from, to });
    }
}

/// Parses a path from a TOML string produced by [`quoted`].
fn unquoted(value: &str) -> PathBuf {
    let text = toml::de::DeValue::parse(value).ok().and_then(|value| value.get_ref().as_str().map(str::to_owned));
    Path::new(&text.unwrap_or_default()).to_owned()
}
