//! TCP socket of a client, with a way to acknowledge received bytes at once.
//!
//! Most client libraries leave Nagle's algorithm on (RFC 896): a small packet waits until the previous packet is
//! acknowledged by TCP. Linux delays such an acknowledgement by 40 ms unless the broker has something to send. So the
//! second PUBACK of a subscriber would come too late to replace the write of the message.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// TCP stream. A flush after a read, without a write in between, sends TCP's acknowledgement. A flush is the only
/// signal that passes through the layers of TLS and WebSocket.
#[derive(Debug)]
pub(crate) struct Socket {
    stream: TcpStream,
    /// True from a read to the next write.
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
            // Without this option, TCP acknowledges a little later.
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

    /// Tokio adds 96 bytes to a future. One word more would cost each connection 128 bytes.
    #[test]
    fn the_task_of_a_connection_fits_into_256_bytes() {
        let bytes = size_of::<ConnectionTask<Socket>>();
        assert!(bytes <= 256 - 96, "{bytes} bytes");
    }
}
