//! Support for Maximum Fragment Length (RFC 6066, 4), an extension that memory-constrained devices use to limit the
//! record size.
//!
//! rustls neither reads nor acknowledges the extension. Such devices (for example BearSSL in Tasmota) don't need the
//! acknowledgement, but close the connection at the first oversized record. This module therefore inspects the
//! ClientHello and limits that client's records to the requested size.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum number of ClientHello bytes to inspect. Small devices send a few hundred.
const INSPECTED_BYTES_MAX: usize = 2048;
const MAX_FRAGMENT_LENGTH: [u8; 2] = [0, 1];

/// A stream that keeps a copy of its first bytes.
#[derive(Debug)]
pub(super) struct RecordingStream<S> {
    pub(super) stream: S,
    seen: Vec<u8>,
}

impl<S> RecordingStream<S> {
    pub(super) const fn new(stream: S) -> Self {
        Self { stream, seen: Vec::new() }
    }

    /// Returns the maximum record content size in bytes, if the client requested one.
    pub(super) fn fragment_bytes_max(&self) -> Option<usize> {
        requested_fragment_len(&self.seen)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RecordingStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        let bytes_left = INSPECTED_BYTES_MAX.saturating_sub(self.seen.len());
        self.seen.extend(buffer.filled().iter().skip(before).take(bytes_left));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RecordingStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Returns the extension's value from a connection's first record, which is a ClientHello (RFC 5246, 7.4.1.2).
pub(crate) fn requested_fragment_len(record: &[u8]) -> Option<usize> {
    let mut rest = record;
    // Skip the record header (5), message type and length (4), version (2) and random (32).
    take(&mut rest, 5 + 4 + 2 + 32)?;
    for length_bytes in [1, 2, 1] {
        take_with_length(&mut rest, length_bytes)?; // session, cipher suites, compression
    }
    take(&mut rest, 2)?;
    loop {
        let kind = take(&mut rest, 2)?;
        let content = take_with_length(&mut rest, 2)?;
        if kind == MAX_FRAGMENT_LENGTH {
            return match content {
                [code @ 1..=4] => Some(256 << code),
                _ => None,
            };
        }
    }
}

fn take<'a>(rest: &mut &'a [u8], len: usize) -> Option<&'a [u8]> {
    let (taken, after) = rest.split_at_checked(len)?;
    *rest = after;
    Some(taken)
}

fn take_with_length<'a>(rest: &mut &'a [u8], length_bytes: usize) -> Option<&'a [u8]> {
    let len = take(rest, length_bytes)?.iter().fold(0, |len, byte| len << 8 | usize::from(*byte));
    take(rest, len)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(extensions: &[u8]) -> Vec<u8> {
        let head = [&[0x16, 3, 1, 0, 0, 1, 0, 0, 0, 3, 3][..], &[7; 32], &[2, 9, 9], &[0, 4, 1, 2, 3, 4], &[1, 0]];
        [&head.concat()[..], &(extensions.len() as u16).to_be_bytes(), extensions].concat()
    }

    #[test]
    fn extension_is_found_at_any_position() {
        for (code, bytes) in [(1, Some(512)), (2, Some(1024)), (3, Some(2048)), (4, Some(4096)), (0, None), (5, None)] {
            assert_eq!(requested_fragment_len(&hello(&[0, 1, 0, 1, code])), bytes);
            let whole = hello(&[0, 10, 0, 2, 0, 1, 0, 1, 0, 1, code, 0, 23, 0, 0]);
            assert_eq!(requested_fragment_len(&whole), bytes);
            (0..whole.len() - 4).for_each(|len| assert_eq!(requested_fragment_len(&whole[..len]), None, "{len}"));
        }
        assert_eq!(requested_fragment_len(&hello(&[0, 10, 0, 2, 0, 1])), None);
        assert_eq!(requested_fragment_len(b"\x10\x0c\0\x04MQTT\x04\x02\0\x3c\0\0"), None);
    }
}
