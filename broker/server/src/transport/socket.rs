//! A client's TCP socket, with a way to acknowledge received bytes immediately.
//!
//! Most client libraries leave Nagle's algorithm on (RFC 896), so a small packet waits until TCP acknowledges the
//! previous one. Linux delays that acknowledgement by 40 ms unless the broker has something to send. A subscriber's
//! second PUBACK would then arrive too late to avoid writing the message to disk.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// A TCP stream that sends a TCP ACK when it is flushed after a read, with no write in between. A flush is the only
/// signal that passes through the TLS and WebSocket layers.
#[derive(Debug)]
pub(crate) struct Socket {
    stream: TcpStream,
    /// True between a read and the next write.
    owes_ack: bool,
}

impl Socket {
    pub(crate) const fn new(stream: TcpStream) -> Self {
        Self { stream, owes_ack: false }
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        self.owes_ack |= polled.is_ready();
        polled
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.owes_ack = false;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.owes_ack = false;
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.owes_ack) {
            #[cfg(target_os = "linux")]
            // If this fails, TCP just acknowledges a little later.
            let _ = self.stream.set_quickack(true);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::Socket;
    use crate::connection::task::ConnectionTask;

    /// Tokio adds 96 bytes to a future. One more word would cost each connection 128 bytes.
    #[test]
    fn connection_task_fits_in_256_bytes() {
        let bytes = size_of::<ConnectionTask<Socket>>();
        assert!(bytes <= 256 - 96, "{bytes} bytes");
    }
}
