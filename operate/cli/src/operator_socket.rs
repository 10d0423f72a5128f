//! The operator socket, on which the kernel vouches that a command was run by root or by the broker's own user.
//!
//! If no such socket is configured, the broker creates one in the temporary directory, named after its port. Commands
//! locate it by port, the same way `psql` finds PostgreSQL's socket.

use std::{
    fs::{self, DirBuilder},
    net::{Ipv4Addr, SocketAddr},
    os::unix::{
        fs::{DirBuilderExt, MetadataExt},
        net::UnixStream,
    },
    path::{Path, PathBuf},
};

use anyhow::{Context, ensure};
use primer_broker::options::{Bind, ListenerOptions};
use primer_config::Settings;
use rustix::process::geteuid;

/// The socket used by the system service and the container image.
pub(crate) const SERVICE_SOCKET: &str = "/run/primer/primer.sock";

/// The name of the default listener. Configured listeners cannot use this name.
pub(crate) const LISTENER: &str = "operators";

const MQTT_PORT: u16 = 1883;

/// Only the owner can connect. The sticky bit stops systemd-tmpfiles from cleaning up the socket as it ages.
const SOCKET_MODE: u32 = if cfg!(target_os = "linux") { 0o1600 } else { 0o600 };

/// Maximum length of a socket path. macOS allows 103 bytes and Linux 107, and a suffix is appended while the socket is
/// being bound.
const PATH_BYTES_MAX: usize = 95;

/// Returns the default listener if the broker has a fixed port and no other operator socket.
pub(crate) fn default_listener(settings: &Settings) -> anyhow::Result<Option<ListenerOptions>> {
    let with_ports = settings.broker.listeners.iter().filter_map(|listener| match listener.bind {
        Bind::Tcp(address) if address.port() != 0 => Some((listener, address)),
        _ => None,
    });
    // Pick the port that a user would pass to a command.
    let main = with_ports.min_by_key(|(listener, address)| {
        (address.port() != MQTT_PORT, listener.name != "tcp:default", listener.tls.is_some())
    });
    let Some((_, address)) = main.filter(|_| !settings.access.has_operators_socket) else { return Ok(None) };

    let directory = directory();
    let shown = directory.display();
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&directory)
        .with_context(|| format!("failed to create {shown}"))?;
    ensure!(is_private(&directory), "{shown} must be a directory that only the current user can write to");
    let path = directory.join(name(address));
    ensure!(path.as_os_str().len() <= PATH_BYTES_MAX, "socket path in {shown} is too long");
    ensure!(UnixStream::connect(&path).is_err(), "{} is in use by another broker", path.display());
    let bind = Bind::Unix { path, mode: SOCKET_MODE };
    Ok(Some(ListenerOptions { trusts_operators: true, ..ListenerOptions::on(LISTENER, bind) }))
}

/// Returns the sockets a local broker may be listening on, in the order they should be tried.
pub(crate) fn candidates(port: Option<u16>) -> Vec<PathBuf> {
    let directory = directory();
    let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
    let port = port.unwrap_or(MQTT_PORT);
    let prefix = prefix(port);
    let port_entries = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
    let mut paths: Vec<PathBuf> = port_entries.map(|entry| entry.path()).filter(|_| is_private(&directory)).collect();
    // The broker on the loopback address has the shortest name.
    paths.sort_by_key(|path| path.as_os_str().len());
    paths.extend((port == MQTT_PORT).then(|| SERVICE_SOCKET.into()));
    paths
}

fn directory() -> PathBuf {
    std::env::temp_dir().join(format!("primer-{}", geteuid().as_raw()))
}

/// Returns true if no other user could have placed a socket in the directory.
fn is_private(directory: &Path) -> bool {
    let is_private =
        |there: fs::Metadata| there.is_dir() && there.uid() == geteuid().as_raw() && there.mode() & 0o022 == 0;
    directory.symlink_metadata().is_ok_and(is_private)
}

/// Returns the socket's file name. Brokers can share a port if their addresses or network namespaces differ.
fn name(address: SocketAddr) -> String {
    let prefix = prefix(address.port());
    let ip = address.ip();
    if ip.is_unspecified() || ip == Ipv4Addr::LOCALHOST {
        format!("{prefix}sock")
    } else {
        format!("{prefix}{ip}.sock")
    }
}

fn prefix(port: u16) -> String {
    let namespace = fs::metadata("/proc/self/ns/net").map_or(0, |namespace| namespace.ino());
    format!("{namespace:x}-{port}.")
}
