//! The operators' socket, at which the kernel proves that a command comes from root or from the broker's own user.
//!
//! A broker whose configuration names no such socket makes one in the temporary directory, named after its port. The
//! commands find it by that port, as `psql` finds the socket of PostgreSQL.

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

/// Socket of the system service and of the container image.
pub(crate) const SERVICE_SOCKET: &str = "/run/primer/primer.sock";

/// Name of the default listener. No configured listener can have it.
pub(crate) const LISTENER: &str = "operators";

const MQTT_PORT: u16 = 1883;

/// Only the owner connects. The sticky bit keeps systemd-tmpfiles from removing the socket when it gets old.
const SOCKET_MODE: u32 = if cfg!(target_os = "linux") { 0o1600 } else { 0o600 };

/// Longest path of a socket. macOS allows 103 bytes and Linux 107, and the path has a suffix while it is being bound.
const PATH_BYTES_MAX: usize = 95;

/// Returns the listener for a broker with a fixed port that has no socket for operators otherwise.
pub(crate) fn default_listener(settings: &Settings) -> anyhow::Result<Option<ListenerOptions>> {
    let with_ports = settings.broker.listeners.iter().filter_map(|listener| match listener.bind {
        Bind::Tcp(address) if address.port() != 0 => Some((listener, address)),
        _ => None,
    });
    // The port that a user would give to a command.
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

/// Returns the sockets that a broker at this machine may have, in the order in which a command tries them.
pub(crate) fn candidates(port: Option<u16>) -> Vec<PathBuf> {
    let directory = directory();
    let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
    let port = port.unwrap_or(MQTT_PORT);
    let prefix = prefix(port);
    let of_port = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
    let mut paths: Vec<PathBuf> = of_port.map(|entry| entry.path()).filter(|_| is_private(&directory)).collect();
    // The broker on the loopback address has the shortest name.
    paths.sort_by_key(|path| path.as_os_str().len());
    paths.extend((port == MQTT_PORT).then(|| SERVICE_SOCKET.into()));
    paths
}

fn directory() -> PathBuf {
    std::env::temp_dir().join(format!("primer-{}", geteuid().as_raw()))
}

/// Returns true if no other user can have put a socket into the directory.
fn is_private(directory: &Path) -> bool {
    let is_private =
        |there: fs::Metadata| there.is_dir() && there.uid() == geteuid().as_raw() && there.mode() & 0o022 == 0;
    directory.symlink_metadata().is_ok_and(is_private)
}

/// Returns the name of a socket. Brokers can share a port if they have other addresses or network namespaces.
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
