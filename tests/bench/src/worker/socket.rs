//! Client socket I/O and connection failure handling.
//!
//! Throughout, `at` is a client's index in `Worker::slots`, which is also its poll token. `Worker::mark` schedules a
//! flush if the client has output. Events are edge-triggered, so unread data causes no further event.

use std::io::{self, Read, Write};

use mio::event::Event;

use super::{TIMER, WAKE, Worker};
use crate::{
    client::Client,
    limits::{READ_BYTES, READS_PER_EVENT_MAX},
    transport::Stream,
};

/// A client with its socket.
pub(super) struct ClientSlot {
    pub(super) client: Client,
    /// `None` before the client connects, and after it fails.
    pub(super) stream: Option<Stream>,
    /// Start of an incomplete packet.
    pub(super) pending: Vec<u8>,
    /// Number of bytes at the start of `client.out` that have already been written.
    pub(super) written: usize,
    /// True while writes must wait for a writable event, because the socket is full or not connected yet.
    pub(super) is_blocked: bool,
    /// True if the client is in `Worker::dirty`, waiting to be flushed.
    pub(super) is_dirty: bool,
    /// True if the client is in `Worker::more`, to be read again because its socket may have more data.
    pub(super) has_more: bool,
    /// True once the peer has closed the connection. The close follows the last data and triggers no further event.
    pub(super) is_closing: bool,
    /// True from opening the socket until the client is ready or fails. Such clients count toward `Worker::connecting`.
    pub(super) is_connecting: bool,
    /// True once the client has been reported as ready, which means connected and subscribed.
    pub(super) counted_ready: bool,
    pub(super) failed: bool,
    /// Time of the last write, which determines when a keep-alive ping is due.
    pub(super) written_at_ns: u64,
}

impl ClientSlot {
    pub(super) const fn new(client: Client) -> Self {
        Self {
            client,
            stream: None,
            pending: Vec::new(),
            written: 0,
            is_blocked: false,
            is_dirty: false,
            has_more: false,
            is_closing: false,
            is_connecting: false,
            counted_ready: false,
            failed: false,
            written_at_ns: 0,
        }
    }

    pub(super) fn has_output(&self) -> bool {
        self.written < self.client.out.len() || self.stream.as_ref().is_some_and(Stream::needs_flush)
    }
}

impl Worker {
    pub(super) fn on_event(&mut self, event: &Event) {
        if event.token() == WAKE || event.token() == TIMER {
            return; // the event only wakes the poll
        }
        let at = event.token().0;
        if event.is_writable() && self.slots[at].is_blocked {
            self.slots[at].is_blocked = false;
            self.mark(at);
        }
        self.slots[at].is_closing |= event.is_read_closed() || event.is_error();
        if event.is_readable() || event.is_read_closed() || event.is_error() {
            self.read(at);
        }
    }

    /// Reads from the socket a bounded number of times. A short read means the socket is drained, unless the peer has
    /// closed it.
    pub(super) fn read(&mut self, at: usize) {
        for _ in 0..READS_PER_EVENT_MAX {
            let slot = &mut self.slots[at];
            let Some(stream) = &mut slot.stream else { return };
            // All of the worker's clients share `scratch`. Copy the incomplete packet to its start and read after it.
            let carried = slot.pending.len();
            let read_len = READ_BYTES.max(carried); // doubles each time, so a large packet is copied only a few times
            if self.scratch.len() < carried + read_len {
                self.scratch.resize(carried + read_len, 0);
            }
            self.scratch[..carried].copy_from_slice(&slot.pending);
            slot.pending.clear();
            let n = match stream.read(&mut self.scratch[carried..carried + read_len]) {
                Ok(0) if slot.client.is_connected() => return self.fail(at, "the broker closed the connection"),
                Ok(0) => return self.fail(at, "the broker closed the connection before sending CONNACK"),
                Ok(n) => n,
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                    slot.pending.extend_from_slice(&self.scratch[..carried]);
                    return self.mark(at); // a TLS handshake may have a response to send
                }
                Err(error) => return self.fail_io(at, "read from", &error),
            };
            let now_ns = self.clock.now_ns();
            let bytes = &self.scratch[..carried + n];
            match slot.client.take_in(bytes, now_ns, &mut self.tally) {
                Ok(used) => slot.pending.extend_from_slice(&bytes[used..]),
                Err(why) => return self.fail(at, &why),
            }
            self.after_read(at, now_ns);
            if n < read_len && !self.slots[at].is_closing {
                return;
            }
        }
        // The read limit was reached. Continue in the next round, so that other clients get a turn.
        if !self.slots[at].has_more {
            self.slots[at].has_more = true;
            self.more.push(at);
        }
    }

    /// Writes the client's output until it is all sent or the socket would block.
    pub(super) fn flush(&mut self, at: usize, now_ns: u64) {
        let slot = &mut self.slots[at];
        let Some(stream) = &mut slot.stream else { return };
        while !slot.is_blocked {
            let result = match &slot.client.out[slot.written..] {
                [] if stream.needs_flush() => stream.flush().map(|()| 0),
                [] => break,
                unwritten => stream.write(unwritten),
            };
            match result {
                Ok(n) => slot.written += n,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => slot.is_blocked = true,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    // The broker's last data may explain why it closed the connection.
                    slot.is_closing = true;
                    self.read(at);
                    return self.fail_io(at, "write to", &error);
                }
            }
            slot.written_at_ns = now_ns;
        }
        // Discard the written bytes, or the buffer would keep growing if the socket never catches up.
        if slot.is_blocked && slot.written > READ_BYTES {
            slot.client.out.drain(..std::mem::take(&mut slot.written));
        }
        if slot.written == slot.client.out.len() {
            slot.client.out.clear();
            slot.written = 0;
            if slot.client.publishing.is_none() {
                slot.client.out = Vec::new(); // thousands of idle clients need no buffers
            }
        }
    }

    /// Like [`Self::fail`], for an I/O error. `action` completes the message "failed to ... ADDRESS".
    pub(super) fn fail_io(&mut self, at: usize, action: &str, error: &io::Error) {
        let hint = match error.kind() {
            io::ErrorKind::AddrNotAvailable => " (hint: out of local ports; each address has about 28,000)",
            _ if error.raw_os_error() == Some(rustix::io::Errno::MFILE.raw_os_error()) => {
                " (hint: raise the open file limit with `ulimit -n`)"
            }
            _ => "",
        };
        let action = if self.slots[at].client.is_connected() { action } else { "connect to" };
        self.fail(at, &format!("failed to {action} {}: {error}{hint}", self.address_for(at)));
    }

    /// Closes the client's connection and records the failure. Does nothing if the client has already failed.
    pub(super) fn fail(&mut self, at: usize, why: &str) {
        let slot = &mut self.slots[at];
        if slot.failed {
            return;
        }
        slot.failed = true;
        if let Some(mut stream) = slot.stream.take() {
            let _ = self.poll.registry().deregister(stream.socket()); // closing the stream also deregisters it
        }
        if std::mem::take(&mut slot.is_connecting) {
            self.connecting -= 1;
        }
        slot.client.out = Vec::new();
        slot.pending = Vec::new();
        if let Some(publishing) = &mut slot.client.publishing {
            publishing.leave(&mut self.tally);
        }
        self.tally.fault(why);
        self.shared.record_client_failure(why);
    }
}
