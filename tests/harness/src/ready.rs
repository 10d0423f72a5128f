//! Waits for a broker to finish starting, the way systemd does (`sd_notify(3)`).
//!
//! An open port is not enough. The broker opens its listeners one at a time, and starts its HTTP server after them.

use std::{
    fs,
    os::unix::net::UnixDatagram,
    path::{Path, PathBuf},
};

/// Environment variable that gives the broker the path of the socket.
pub(crate) const VARIABLE: &str = "NOTIFY_SOCKET";

/// A socket that receives one broker's notifications. It is removed on drop, so later notifications fail instead of
/// filling the socket's buffer and blocking the broker.
pub(crate) struct NotifySocket {
    socket: UnixDatagram,
    path: PathBuf,
}

impl NotifySocket {
    /// Creates the socket in `dir`.
    pub(crate) fn bind(dir: &Path) -> Self {
        let path = dir.join("notify");
        let socket =
            UnixDatagram::bind(&path).unwrap_or_else(|error| panic!("failed to bind {}: {error}", path.display()));
        socket.set_nonblocking(true).expect("failed to make the notification socket non-blocking");
        Self { socket, path }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Consumes the pending notifications. Returns true if one of them reports that the broker is ready.
    pub(crate) fn take_ready(&self) -> bool {
        let mut buffer = [0; 1024];
        while let Ok(length) = self.socket.recv(&mut buffer) {
            if String::from_utf8_lossy(&buffer[..length]).lines().any(|line| line == "READY=1") {
                return true;
            }
        }
        false
    }
}

impl Drop for NotifySocket {
    fn drop(&mut self) {
        // The broker's directory may already have been removed.
        let _ = fs::remove_file(&self.path);
    }
}
