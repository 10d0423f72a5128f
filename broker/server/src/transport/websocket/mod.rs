//! MQTT over WebSocket [MQTT-6.0.0-1]: a byte stream in binary frames.
//!
//! Frames are decoded in place in the reader's own buffer, and MQTT bytes are passed on as they arrive. Frame and
//! message boundaries are irrelevant [MQTT-6.0.0-2], so nothing is reassembled, and a length declared by a client never
//! allocates memory. An idle connection has no buffer. Only two things are ever buffered: the remainder of one frame
//! that the socket did not accept, and one control frame behind it.

mod frames;
mod handshake;

use std::{
    io::{self, IoSlice},
    mem,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::frames::{CloseStatus, FrameDecoder, Opcode, head};
pub use self::handshake::{WebSocketError, accept};
use crate::limits::{WEBSOCKET_FRAME_BYTES_MAX, WEBSOCKET_IDLE_READS_MAX};

/// The server side of a WebSocket connection that has completed its handshake.
///
/// - Text frames and RFC 6455 violations close the connection. The client is sent a close frame (1003 or 1002). Reading
///   returns an error with the reason once, and then EOF.
/// - Pings are answered. If several arrive while nothing can be sent, only the last is answered. When the client sends
///   a close frame, it gets one back, and reading returns EOF.
/// - A write sends one binary frame of up to 65,535 bytes. If the socket accepts only part of it, the rest is buffered
///   and sent on the next write, read or flush. No further write is accepted until then.
/// - Shutting down sends a close frame (1000) and shuts down the underlying stream.
#[derive(Debug)]
pub struct WebSocket<S> {
    stream: S,
    decoder: FrameDecoder,
    /// The remainder of a partially written frame. The first `sent` bytes have been sent.
    unsent: Vec<u8>,
    sent: usize,
    /// A pong or close frame to send as soon as no other frame is in progress.
    answer: Vec<u8>,
    /// True once a close frame has been queued or sent. No other frame may follow.
    has_closed: bool,
    /// True once the client has closed or violated the protocol. Further bytes are ignored.
    has_ended: bool,
    /// The violation that ended the connection, until it has been reported to the reader.
    fault: Option<&'static str>,
    is_indirect: bool,
}

impl<S> WebSocket<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self {
            stream,
            decoder: FrameDecoder::default(),
            unsent: Vec::new(),
            sent: 0,
            answer: Vec::new(),
            has_closed: false,
            has_ended: false,
            fault: None,
            is_indirect: false,
        }
    }

    /// Returns true if the client may be acting for someone else, because it is a proxy or a browser that sent a web
    /// page's origin.
    pub const fn is_indirect(&self) -> bool {
        self.is_indirect
    }

    /// Returns the underlying stream.
    pub fn get_ref(&self) -> &S {
        &self.stream
    }

    fn close(&mut self, close: CloseStatus) {
        if !mem::replace(&mut self.has_closed, true) {
            self.answer = close.frame();
        }
    }

    /// Moves the MQTT bytes in the received frames to the start of `bytes`, and returns their length.
    fn take_in(&mut self, bytes: &mut [u8]) -> usize {
        let (kept, ping, end) = self.decoder.decode(bytes);
        if let Some(ping) = ping
            && !self.has_closed
        {
            self.answer = frames::control(Opcode::Pong, &ping);
        }
        if let Some(end) = end {
            self.has_ended = true;
            self.fault = end.fault;
            self.close(end.answer);
        }
        kept
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> WebSocket<S> {
    /// Sends all buffered bytes.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while let Some(rest) = self.unsent.get(self.sent..).filter(|rest| !rest.is_empty()) {
                match ready!(Pin::new(&mut self.stream).poll_write(cx, rest))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    n => self.sent += n,
                }
            }
            self.sent = 0;
            self.unsent = mem::take(&mut self.answer);
            if self.unsent.is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
    }

    /// Sends as many buffered frames as the stream accepts, without ever blocking the reader.
    fn try_send(&mut self, cx: &mut Context<'_>) {
        let has_some = !self.unsent.is_empty() || !self.answer.is_empty();
        if has_some && self.poll_send(cx).is_ready() {
            // Any error surfaces on the next write, and a pending flush is completed by the next flush.
            let _ = Pin::new(&mut self.stream).poll_flush(cx);
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for WebSocket<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if buffer.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        this.try_send(cx);
        for _ in 0..WEBSOCKET_IDLE_READS_MAX {
            if this.has_ended {
                let fault = this.fault.take();
                let result = fault.map_or(Ok(()), |why| Err(io::Error::new(io::ErrorKind::InvalidData, why)));
                return Poll::Ready(result);
            }
            let before = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
            let Some(bytes) = buffer.filled_mut().get_mut(before..).filter(|bytes| !bytes.is_empty()) else {
                return Poll::Ready(Ok(())); // closed without a close frame, as many clients do
            };
            let kept = this.take_in(bytes);
            buffer.set_filled(before + kept);
            this.try_send(cx);
            if kept > 0 {
                return Poll::Ready(Ok(()));
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for WebSocket<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_send(cx))?;
        if this.has_closed {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::BrokenPipe, "WebSocket is closed")));
        }
        let payload = bytes.get(..WEBSOCKET_FRAME_BYTES_MAX).unwrap_or(bytes);
        if payload.is_empty() {
            return Poll::Ready(Ok(0));
        }
        let head = head(Opcode::Binary, payload.len());
        let slices = [IoSlice::new(&head), IoSlice::new(payload)];
        let n = ready!(Pin::new(&mut this.stream).poll_write_vectored(cx, &slices))?;
        if n == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        // The frame has started, so these bytes must follow no matter what the caller does next.
        this.unsent.extend_from_slice(head.get(n..).unwrap_or_default());
        this.unsent.extend_from_slice(payload.get(n.saturating_sub(head.len())..).unwrap_or_default());
        Poll::Ready(Ok(payload.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_send(cx))?;
        Pin::new(&mut this.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.close(CloseStatus::NORMAL);
        ready!(this.poll_send(cx))?;
        Pin::new(&mut this.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
