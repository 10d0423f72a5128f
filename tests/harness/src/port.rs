//! TCP ports of the local machine: finds a free port, and checks which process listens on a port.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

/// Returns true if the process listens on the port, or `None` on systems without `/proc`.
///
/// Two test processes can pick the same port one after the other. This check keeps a test from using the broker
/// of the other process.
pub(crate) fn is_listening(pid: u32, port: u16) -> Option<bool> {
    let table = BufReader::new(File::open("/proc/net/tcp").ok()?);
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    let links = descriptors.filter_map(Result::ok).filter_map(|entry| fs::read_link(entry.path()).ok());
    let sockets: Vec<_> = links.filter(|target| target.to_string_lossy().starts_with("socket:")).collect();
    // The kernel needs milliseconds to list all connections of a test run, so the table is read only as far as needed.
    if sockets.is_empty() {
        return Some(false);
    }
    let listener = table.lines().map_while(Result::ok).find_map(|line| listener_on(&line, port));
    Some(listener.is_some_and(|listener| sockets.contains(&listener)))
}

/// Returns the socket of a line as `/proc/PID/fd` names it, if the socket listens on the port. The fields are:
/// number, local address, remote address, state (0A is LISTEN), and the inode as the tenth field.
fn listener_on(line: &str, port: u16) -> Option<PathBuf> {
    let mut fields = line.split_ascii_whitespace();
    let (_, local_port) = fields.nth(1)?.split_once(':')?;
    if u16::from_str_radix(local_port, 16) != Ok(port) || fields.nth(1)? != "0A" {
        return None;
    }
    fields.nth(5).map(|inode| format!("socket:[{inode}]").into())
}

/// Returns a port on which nothing listens and that this process has not given to another broker.
///
/// The port is below the range that the system uses for outgoing connections (32,768 and up on Linux). Otherwise a
/// client of a parallel test could occupy the port while the broker is down between two starts.
///
/// # Panics
/// Panics if no port is free.
#[must_use]
pub fn free_port() -> u16 {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    const FIRST: u32 = 10_000;
    const COUNT: u32 = 22_000;
    let start = std::process::id().wrapping_mul(97);
    for _ in 0..COUNT {
        let number = start.wrapping_add(GIVEN.fetch_add(1, Ordering::Relaxed));
        let port = u16::try_from(FIRST + number % COUNT).expect("a number below 32,000");
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            return port;
        }
    }
    panic!("no port from {FIRST} on is free");
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn ports_are_not_given_twice() {
        let ports: HashSet<u16> = (0..50).map(|_| free_port()).collect();
        assert_eq!(ports.len(), 50);
    }

    #[test]
    fn the_listener_of_a_port_is_told_from_others() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let port = listener.local_addr().expect("its address").port();
        let is_ours = || is_listening(std::process::id(), port);
        assert_ne!(is_ours(), Some(false));
        drop(listener);
        assert_ne!(is_ours(), Some(true));
    }
}
