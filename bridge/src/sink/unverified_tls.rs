//! A stream to a PostgreSQL server whose certificate has not been verified.
//!
//! The server chooses the authentication method, and tokio-postgres complies, so an impostor could simply ask for the
//! password.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use primer_dial::DialedStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The AuthenticationCleartextPassword message (PostgreSQL manual, "Message Formats"). The client only responds to it
/// if it is the server's first message.
const ASKS_FOR_PASSWORD: [u8; 9] = [b'R', 0, 0, 0, 8, 0, 0, 0, 3];

const REFUSAL: &str = "refusing to send a cleartext password to an unverified database server (hint: enable \
                       scram-sha-256 on the server, or set `cafile` on the bridge)";

/// A stream that fails if the server asks for a cleartext password.
#[derive(Debug)]
pub(super) struct UnverifiedStream<S> {
    stream: S,
    first_bytes: Vec<u8>,
}

impl UnverifiedStream<DialedStream> {
    pub(super) fn wrap(stream: DialedStream) -> DialedStream {
        Box::new(Self { stream, first_bytes: Vec::new() })
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for UnverifiedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        let missing = ASKS_FOR_PASSWORD.len() - self.first_bytes.len();
        self.first_bytes.extend(buffer.filled().iter().skip(before).take(missing));
        if self.first_bytes == ASKS_FOR_PASSWORD {
            buffer.set_filled(before);
            return Poll::Ready(Err(io::Error::other(REFUSAL)));
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for UnverifiedStream<S> {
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
