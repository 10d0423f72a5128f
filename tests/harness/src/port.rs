//! Local TCP ports: finding a free one, and checking which process is listening on one.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

/// Returns whether the process is listening on the port, or `None` on systems without `/proc`.
///
/// Another program can grab a port after a test has picked it. This check keeps the test from talking to that program.
pub(crate) fn is_listening(pid: u32, port: u16) -> Option<bool> {
    let table = BufReader::new(File::open("/proc/net/tcp").ok()?);
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    let links = descriptors.filter_map(Result::ok).filter_map(|entry| fs::read_link(entry.path()).ok());
    let sockets: Vec<_> = links.filter(|target| target.to_string_lossy().starts_with("socket:")).collect();
    // Listing every connection during a test run takes the kernel milliseconds, so read only as much of the table as
    // needed.
    if sockets.is_empty() {
        return Some(false);
    }
    let listener = table.lines().map_while(Result::ok).find_map(|line| listener_on(&line, port));
    Some(listener.is_some_and(|listener| sockets.contains(&listener)))
}

/// If the line describes a socket listening on `port`, returns its name as it appears in `/proc/PID/fd`. The fields
/// are: number, local address, remote address and state (0A is LISTEN). The inode is the tenth field.
fn listener_on(line: &str, port: u16) -> Option<PathBuf> {
    let mut fields = line.split_ascii_whitespace();
    let (_, local_port) = fields.nth(1)?.split_once(':')?;
    if u16::from_str_radix(local_port, 16) != Ok(port) || fields.nth(1)? != "0A" {
        return None;
    }
    fields.nth(5).map(|inode| format!("socket:[{inode}]").into())
}

/// Returns a port that nothing is listening on and that no running test has been assigned.
///
/// The port is below the ephemeral range (32,768 and up on Linux). Otherwise, a client in a parallel test could take it
/// while the broker is restarting.
///
/// # Panics
/// Panics if no port is free.
#[must_use]
pub fn free_port() -> u16 {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut unused = UNUSED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        match unused.find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()) {
            Some(port) => return port,
            None => *unused = reserve_block(),
        }
    }
}

/// Reserves a block of ports across all test processes. The lock is a UDP socket on the block's first port, held until
/// the process exits. `tests/scale/ports.py` uses the same scheme.
fn reserve_block() -> Range<u16> {
    // primer-bench picks ports from 20,000 up, without reserving them.
    const PORTS: Range<u16> = 10_000..20_000;
    const BLOCK: u16 = 50;
    let mut firsts: Vec<u16> = PORTS.step_by(BLOCK.into()).collect();
    // Clients from a test that just ended may still be dialing its ports, so each process starts at a different block.
    let start = std::process::id() as usize % firsts.len();
    firsts.rotate_left(start);
    for first in firsts {
        if let Ok(lock) = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) {
            std::mem::forget(lock);
            return first..first + BLOCK;
        }
    }
    panic!("no free port in {PORTS:?}");
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn free_port_returns_distinct_ports() {
        let ports: HashSet<u16> = (0..50).map(|_| free_port()).collect();
        assert_eq!(ports.len(), 50);
    }

    #[test]
    fn is_listening_detects_own_listener() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let port = listener.local_addr().expect("its address").port();
        let is_ours = || is_listening(std::process::id(), port);
        assert_ne!(is_ours(), Some(false));
        drop(listener);
        assert_ne!(is_ours(), Some(true));
    }
}
