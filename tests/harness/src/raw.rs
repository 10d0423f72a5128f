//! A connection that sends exact bytes and receives whole packets.
//!
//! Only the MQTT fixed header is interpreted, so a test can break any protocol rule and observe how the broker reacts.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use crate::wire::{self, Packet};
use crate::{SILENCE, TIMEOUT};

/// A blocking TCP connection with a timeout on every wait.
#[derive(Debug)]
pub struct Raw {
    stream: TcpStream,
    /// Received bytes that have not been returned yet.
    buffer: Vec<u8>,
    timeout: Duration,
}

/// Result of waiting for a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    /// A whole packet.
    Packet(Vec<u8>),
    /// The peer closed or reset the connection.
    Closed,
    /// No whole packet arrived in time.
    Silence,
}

impl Raw {
    /// Connects to the address.
    ///
    /// # Panics
    /// Panics if the connection is not accepted within [`TIMEOUT`].
    #[must_use]
    #[track_caller]
    pub fn connect(addr: SocketAddr) -> Self {
        let stream = TcpStream::connect_timeout(&addr, TIMEOUT)
            .unwrap_or_else(|error| panic!("failed to connect to {addr}: {error}"));
        Self::over(stream)
    }

    /// Connects from the address `127.0.0.HOST`. macOS only has `127.0.0.1`.
    ///
    /// # Panics
    /// Panics if the connection is not accepted within [`TIMEOUT`].
    #[must_use]
    #[track_caller]
    pub fn connect_from(host: u8, addr: SocketAddr) -> Self {
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("a socket");
        socket.bind(&SocketAddr::from(([127, 0, 0, host], 0)).into()).expect("failed to bind to a loopback address");
        socket.connect_timeout(&addr.into(), TIMEOUT).expect("a connection");
        Self::over(socket.into())
    }

    /// Uses an existing connection, for example one that a test has accepted.
    ///
    /// # Panics
    /// Panics if a socket option cannot be set.
    #[must_use]
    #[track_caller]
    pub fn over(stream: TcpStream) -> Self {
        stream.set_nodelay(true).expect("TCP_NODELAY");
        stream.set_write_timeout(Some(TIMEOUT)).expect("failed to set the write timeout");
        Self { stream, buffer: Vec::new(), timeout: TIMEOUT }
    }

    /// Limits the kernel's receive buffer to a few KiB, so that back-pressure starts early when the test does not read.
    /// By default the buffer grows to megabytes.
    ///
    /// # Panics
    /// Panics if the socket option cannot be set.
    #[track_caller]
    pub fn shrink_receive_buffer(&self) {
        socket2::SockRef::from(&self.stream).set_recv_buffer_size(4096).expect("SO_RCVBUF");
    }

    /// Limits how many bytes the kernel buffers ahead of the peer. A blocked write resumes only once a third of the
    /// buffer is free, and a busy debug build can take longer than [`TIMEOUT`] to read a third of the default size.
    ///
    /// # Panics
    /// Panics if the socket option cannot be set.
    pub fn shrink_send_buffer(&self) {
        socket2::SockRef::from(&self.stream).set_send_buffer_size(128 << 10).expect("SO_SNDBUF");
    }

    /// Sets the timeout for `recv_packet`, `expect` and `expect_closed`.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Sends the bytes.
    ///
    /// # Panics
    /// Panics if the bytes cannot be sent within [`TIMEOUT`]. Use `try_send` if the peer may be gone.
    #[track_caller]
    pub fn send(&mut self, bytes: &[u8]) {
        if let Err(error) = self.try_send(bytes) {
            panic!("failed to send {} bytes: {error}", bytes.len());
        }
    }

    /// Sends the bytes, or returns an error if the peer is gone or is not reading.
    ///
    /// # Errors
    /// Returns the socket error, which is `WouldBlock` or `TimedOut` after [`TIMEOUT`].
    pub fn try_send(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// Sends the bytes one by one, each in its own TCP segment as far as the kernel allows.
    ///
    /// # Panics
    /// Panics in the same cases as `send`.
    #[track_caller]
    pub fn send_bytewise(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.send(std::slice::from_ref(byte));
            std::thread::sleep(Duration::from_micros(200));
        }
    }

    /// Returns the next whole packet, or `None` if the peer has closed or reset the connection.
    ///
    /// # Panics
    /// Panics if neither happens in time.
    #[track_caller]
    pub fn recv_packet(&mut self) -> Option<Vec<u8>> {
        match self.recv_within(self.timeout) {
            Received::Packet(bytes) => Some(bytes),
            Received::Closed => None,
            Received::Silence => {
                panic!("no packet within {:?}; buffered: {:02x?}", self.timeout, self.buffer)
            }
        }
    }

    /// Returns the next packet, parsed.
    ///
    /// # Panics
    /// Panics if the connection is closed, no packet arrives in time, or the bytes are not a valid packet.
    #[track_caller]
    pub fn recv(&mut self, v5: bool) -> Packet {
        match self.recv_packet() {
            Some(bytes) => wire::parse(&bytes, v5),
            None => panic!("connection closed while waiting for a packet"),
        }
    }

    /// Waits up to `wait` for a packet or for the connection to close.
    ///
    /// # Panics
    /// Panics if the received bytes cannot be a packet or the socket fails with an unexpected error.
    #[track_caller]
    pub fn recv_within(&mut self, wait: Duration) -> Received {
        let deadline = Instant::now() + wait;
        loop {
            match wire::packet_length(&self.buffer) {
                Ok(Some(length)) if length <= self.buffer.len() => {
                    return Received::Packet(self.buffer.drain(..length).collect());
                }
                Ok(_) => {}
                Err(error) => panic!("{error}: {:02x?}", self.buffer),
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Received::Silence;
            }
            match self.fill(left) {
                ReadOutcome::Some => {}
                ReadOutcome::End => return Received::Closed,
                ReadOutcome::TimedOut => return Received::Silence,
            }
        }
    }

    /// Waits for exactly these bytes, which may span several packets.
    ///
    /// # Panics
    /// Panics if other bytes or too few bytes arrive.
    #[track_caller]
    pub fn expect(&mut self, bytes: &[u8]) {
        let deadline = Instant::now() + self.timeout;
        while self.buffer.len() < bytes.len() && bytes.starts_with(&self.buffer) {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() || self.fill(left) != ReadOutcome::Some {
                break;
            }
        }
        let got = &self.buffer[..self.buffer.len().min(bytes.len())];
        assert!(got == bytes, "expected {bytes:02x?}, received {got:02x?}");
        self.buffer.drain(..bytes.len());
    }

    /// Waits until the peer closes or resets the connection without sending a packet first.
    ///
    /// # Panics
    /// Panics if a packet arrives or the connection stays open.
    #[track_caller]
    pub fn expect_closed(&mut self) {
        let packets = self.recv_until_closed();
        assert!(packets.is_empty(), "awaited a closed connection, received first {packets:02x?}");
    }

    /// Waits until the peer closes or resets the connection, and returns the packets received before that.
    ///
    /// # Panics
    /// Panics if the connection stays open.
    #[track_caller]
    pub fn recv_until_closed(&mut self) -> Vec<Vec<u8>> {
        let deadline = Instant::now() + self.timeout;
        let mut packets = Vec::new();
        loop {
            match self.recv_within(deadline.saturating_duration_since(Instant::now())) {
                Received::Packet(bytes) => packets.push(bytes),
                Received::Closed => return packets,
                Received::Silence => {
                    panic!("the connection stayed open for {:?}; received {packets:02x?}", self.timeout)
                }
            }
        }
    }

    /// Waits until the broker closes the connection. Returns the reason code from the preceding DISCONNECT or failed
    /// CONNACK, if there was one.
    ///
    /// # Panics
    /// Panics if any other packet arrives or the connection stays open.
    #[track_caller]
    pub fn expect_refused(&mut self, v5: bool) -> Option<u8> {
        let packets = self.recv_until_closed();
        let last = packets.first().map(|bytes| wire::parse(bytes, v5));
        match last {
            None => None,
            Some(Packet::Disconnect { reason, .. }) if packets.len() == 1 && v5 => Some(reason),
            Some(Packet::Connack { code, session_present: false, .. }) if packets.len() == 1 && code != 0 => Some(code),
            Some(_) => panic!("expected the connection to be refused, received {packets:02x?}"),
        }
    }

    /// Checks that nothing arrives during `wait` and the connection stays open. [`SILENCE`] is a good value.
    ///
    /// # Panics
    /// Panics if a packet arrives or the connection is closed.
    #[track_caller]
    pub fn expect_silence(&mut self, wait: Duration) {
        match self.recv_within(wait) {
            Received::Silence => assert!(self.buffer.is_empty(), "expected no data, received {:02x?}", self.buffer),
            Received::Packet(bytes) => panic!("expected no data, received {bytes:02x?}"),
            Received::Closed => panic!("the connection was closed unexpectedly"),
        }
    }

    /// Checks that the broker is still serving the connection, by sending a PINGREQ and expecting a PINGRESP next.
    ///
    /// # Panics
    /// Panics if another packet or no packet arrives.
    #[track_caller]
    pub fn expect_alive(&mut self) {
        self.send(&wire::pingreq());
        self.expect(&wire::pingresp());
        self.expect_silence(SILENCE / 20);
    }

    /// Closes the sending side and leaves the receiving side open.
    ///
    /// # Panics
    /// Panics if the connection is already gone.
    #[track_caller]
    pub fn half_close(&mut self) {
        self.stream.shutdown(Shutdown::Write).expect("failed to shut down the write half");
    }

    /// Closes the connection with FIN, like a process that exits.
    pub fn abort(self) {
        drop(self);
    }

    /// Closes the connection with RST, like a machine that restarts.
    ///
    /// # Panics
    /// Panics if the socket option cannot be set.
    #[track_caller]
    pub fn abort_rst(self) {
        socket2::SockRef::from(&self.stream).set_linger(Some(Duration::ZERO)).expect("SO_LINGER");
        drop(self);
    }

    /// Returns the socket, for options that this type does not expose.
    #[must_use]
    pub fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// Reads from the socket once and appends the bytes to the buffer.
    #[track_caller]
    fn fill(&mut self, wait: Duration) -> ReadOutcome {
        // Zero is not a valid read timeout.
        self.stream.set_read_timeout(Some(wait.max(Duration::from_millis(1)))).expect("failed to set the read timeout");
        let mut chunk = [0; 16 * 1024];
        match self.stream.read(&mut chunk) {
            Ok(0) => ReadOutcome::End,
            Ok(count) => {
                self.buffer.extend_from_slice(&chunk[..count]);
                ReadOutcome::Some
            }
            Err(error) => match error.kind() {
                ErrorKind::WouldBlock | ErrorKind::TimedOut => ReadOutcome::TimedOut,
                ErrorKind::Interrupted => ReadOutcome::Some,
                ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::ConnectionAborted => ReadOutcome::End,
                _ => panic!("failed to read from the broker: {error}"),
            },
        }
    }
}

/// Result of one read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadOutcome {
    Some,
    End,
    TimedOut,
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn pair() -> (Raw, Raw) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let near = Raw::connect(listener.local_addr().expect("its address"));
        let (far, _) = listener.accept().expect("the connection");
        (near, Raw::over(far))
    }

    #[test]
    fn stream_is_split_into_packets() {
        let (mut near, mut far) = pair();
        far.send_bytewise(&[0xd0, 0, 0x40, 2, 0, 1, 0xd0]);
        assert_eq!(near.recv_packet(), Some(vec![0xd0, 0]));
        assert_eq!(near.recv_packet(), Some(vec![0x40, 2, 0, 1]));
        assert_eq!(near.recv_within(SILENCE / 10), Received::Silence);
        far.send(&[0]);
        near.expect(&[0xd0, 0]);
        near.expect_silence(SILENCE / 10);
    }

    #[test]
    fn fin_and_rst_both_count_as_closed() {
        let (mut near, far) = pair();
        far.abort();
        assert_eq!(near.recv_packet(), None);
        let (mut near, far) = pair();
        far.abort_rst();
        near.expect_closed();
    }

    #[test]
    fn expect_refused_returns_reason_code() {
        let (mut near, mut far) = pair();
        far.send(&[0xe0, 2, 0x81, 0]);
        far.abort();
        assert_eq!(near.expect_refused(true), Some(0x81));
        let (mut near, mut far) = pair();
        far.send(&[0x20, 2, 0, 1]);
        far.abort();
        assert_eq!(near.expect_refused(false), Some(1));
    }

    #[test]
    #[should_panic(expected = "awaited a closed connection")]
    fn expect_closed_panics_on_preceding_packet() {
        let (mut near, mut far) = pair();
        far.send(&[0xd0, 0]);
        far.abort();
        near.expect_closed();
    }
}
