//! A link's input and output buffers. Output can be held back until a commit completes.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use primer::{Node, frontend::storage::CommitId};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits::READ_BYTES;

pub(super) struct LinkSocket {
    stream: primer_dial::DialedStream,
    /// Read buffer. The first `filled` bytes have been received but not yet processed.
    pub(super) input: Vec<u8>,
    pub(super) filled: usize,
    /// Packets waiting to be written.
    pub(super) output: Vec<u8>,
    writing: Vec<u8>,
    /// Number of bytes of `writing` already written.
    done: usize,
    /// Commit that must complete before `writing` is sent.
    gate: Option<CommitId>,
    is_unflushed: bool,
    /// Total bytes written on this connection.
    pub(super) written: u64,
}

impl LinkSocket {
    pub(super) fn new(stream: primer_dial::DialedStream, input: Vec<u8>) -> Self {
        let filled = input.len();
        let output = Vec::new();
        let writing = Vec::new();
        Self { stream, input, filled, output, writing, done: 0, gate: None, is_unflushed: false, written: 0 }
    }

    /// Returns the number of bytes waiting to be written.
    pub(super) const fn unwritten(&self) -> usize {
        self.output.len() + self.writing.len() - self.done
    }

    /// Returns the stream offset of the end of the output.
    pub(super) const fn end(&self) -> u64 {
        self.written + self.unwritten() as u64
    }

    pub(super) const fn is_flushed(&self) -> bool {
        self.unwritten() == 0 && !self.is_unflushed
    }

    /// Reads once. End of stream is an error.
    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.input.len() < self.filled + READ_BYTES / 2 || self.filled == 0 && self.input.len() > READ_BYTES {
            self.input.resize(self.filled + READ_BYTES, 0);
            self.input.shrink_to(2 * self.input.len());
        }
        let mut free = ReadBuf::new(&mut self.input[self.filled..]);
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut free))?;
        self.filled += free.filled().len();
        Poll::Ready(if free.filled().is_empty() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) })
    }

    /// Writes all output. If `is_dirty` is set, new output is held until all changes to the store are durable.
    pub(super) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        node: &Node,
        is_dirty: &mut bool,
    ) -> Poll<io::Result<()>> {
        let store = node.backend().storage().map(|storage| storage.store());
        while self.unwritten() > 0 {
            if self.done == self.writing.len() {
                self.writing.clear();
                self.writing.shrink_to(4 * READ_BYTES);
                std::mem::swap(&mut self.writing, &mut self.output);
                self.done = 0;
                self.gate = store.filter(|_| std::mem::take(is_dirty)).map(|store| store.flush());
            }
            if let Some((commit, store)) = self.gate.zip(store) {
                if store.wake_when(commit, cx.waker()) {
                    return Poll::Pending;
                } else if store.outcome(commit) != Some(true) {
                    return Poll::Ready(Err(io::Error::other("failed to write QoS 2 state to disk")));
                }
                self.gate = None;
            }
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.writing[self.done..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => {
                    self.done += count;
                    self.written += count as u64;
                    self.is_unflushed = true;
                }
            }
        }
        if self.is_unflushed {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.is_unflushed = false;
        }
        Poll::Ready(Ok(()))
    }
}
