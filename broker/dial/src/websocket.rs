//! MQTT over WebSocket: binary messages carry the byte stream, split at arbitrary points (MQTT 5.0, 6).

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::{Sink, Stream as _};
use primer_diagnostic::Diagnostic;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_tungstenite::{
    WebSocketStream, client_async,
    tungstenite::{
        Bytes, Error, Message,
        client::IntoClientRequest,
        http::{HeaderValue, StatusCode},
    },
};

use super::{DialedStream, LinkError, Server};

/// Maximum size of a message in bytes.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;

/// The usual WebSocket path for MQTT on brokers.
const PATH_DEFAULT: &str = "/mqtt";

/// Upgrades the connection to WebSocket with the MQTT subprotocol.
pub(super) async fn wrap(server: &Server, link: DialedStream) -> Result<DialedStream, LinkError> {
    const CHECK_PORT: &str = "check that the broker accepts WebSocket connections on this port";
    let failed = |why: Diagnostic| LinkError::WebSocket { place: server.place(), why };
    // TLS runs beneath WebSocket, so the scheme is always ws.
    let host = if server.unix.is_some() { "localhost".to_owned() } else { server.place() };
    let path = server.websocket_path.as_deref().unwrap_or(PATH_DEFAULT);
    let mut request =
        format!("ws://{host}{path}").into_client_request().map_err(|error| failed(error.to_string().into()))?;
    request.headers_mut().insert("Sec-WebSocket-Protocol", HeaderValue::from_static("mqtt"));
    match client_async(request, link).await {
        Ok((socket, _)) => Ok(Box::new(WebSocketByteStream { socket, rest: Bytes::new() })),
        Err(Error::Http(response)) => {
            let status = response.status();
            let why = if status == StatusCode::NOT_FOUND {
                Diagnostic::new(format!("server returned HTTP {status} for {path}"))
                    .with_hint(format!("{CHECK_PORT} and path (`--ws-path`)"))
            } else {
                Diagnostic::new(format!("server returned HTTP {status}")).with_hint(CHECK_PORT)
            };
            Err(failed(why))
        }
        Err(Error::Io(error)) => Err(failed(super::reason(&error))),
        Err(error) => Err(failed(Diagnostic::new(error.to_string()).with_hint(CHECK_PORT))),
    }
}

/// Adapts WebSocket messages to a byte stream.
struct WebSocketByteStream {
    socket: WebSocketStream<DialedStream>,
    /// Unread bytes from the last message.
    rest: Bytes,
}

impl AsyncRead for WebSocketByteStream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            if !self.rest.is_empty() {
                let len = self.rest.len().min(buf.remaining());
                buf.put_slice(&self.rest.split_to(len));
                return Poll::Ready(Ok(()));
            }
            match ready!(Pin::new(&mut self.socket).poll_next(context)) {
                Some(Ok(Message::Binary(bytes))) => self.rest = bytes,
                Some(Ok(Message::Text(_))) => {
                    let why = "received a WebSocket text frame, but MQTT requires binary frames";
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, why)));
                }
                Some(Ok(Message::Close(_))) | None => return Poll::Ready(Ok(())),
                Some(Ok(_)) => {}
                Some(Err(error)) => return end(error),
            }
        }
    }
}

/// Treats a closed connection as the end of the stream.
fn end(error: Error) -> Poll<io::Result<()>> {
    match error {
        Error::ConnectionClosed | Error::AlreadyClosed => Poll::Ready(Ok(())),
        error => Poll::Ready(Err(fault(error))),
    }
}

impl AsyncWrite for WebSocketByteStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(Pin::new(&mut self.socket).poll_ready(context)).map_err(fault)?;
        let piece = bytes.get(..MESSAGE_BYTES_MAX).unwrap_or(bytes);
        let message = Message::Binary(Bytes::copy_from_slice(piece));
        Pin::new(&mut self.socket).start_send(message).map_err(fault)?;
        Poll::Ready(Ok(piece.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context).map_err(fault)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match ready!(Pin::new(&mut self.socket).poll_close(context)) {
            Ok(()) => Poll::Ready(Ok(())),
            Err(error) => end(error),
        }
    }
}

fn fault(error: Error) -> io::Error {
    match error {
        Error::Io(error) => error,
        error => io::Error::other(error),
    }
}
