//! The WebSocket handshake: the client's HTTP request and the response to it.
//!
//! The request is read into a bounded buffer, in chunks of any size. `tungstenite` parses the headers and computes the
//! response key. Extensions such as compression are never negotiated. `X-Forwarded-For` is ignored because any client
//! can send it; proxies use the PROXY header instead.

use std::io;

use primer_diagnostic::Hint;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::timeout,
};
use tungstenite::{
    Error,
    error::ProtocolError,
    handshake::{
        machine::TryParse,
        server::{Request, create_response, write_response},
    },
    http::header::{HeaderValue, ORIGIN, SEC_WEBSOCKET_PROTOCOL, UPGRADE},
};

use super::WebSocket;
use crate::{
    limits::{LINGER, WEBSOCKET_HEAD_BYTES_MAX},
    options::{ANY_PATH, WebSocketOptions},
    transport::{
        first_bytes::{PROXY_HINT, PROXY_V2},
        linger::drain,
    },
};

/// Headers that proxies add.
const PROXY_HEADERS: [&str; 5] = ["forwarded", "x-forwarded-for", "x-forwarded-host", "x-real-ip", "via"];

/// MQTT subprotocols in order of preference: `mqtt` [MQTT-6.0.0-4], then the one that MQTT 3.1 clients request.
const SUBPROTOCOLS: [&str; 2] = ["mqtt", "mqttv3.1"];

/// Maximum number of client-supplied characters in an error message.
const SHOWN_CHARS_MAX: usize = 100;

/// An error in the WebSocket handshake. If the client spoke HTTP, it has been sent a response.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WebSocketError {
    /// The connection was lost.
    #[error("connection lost during WebSocket handshake: {0}")]
    Lost(io::Error),
    /// The client closed the connection before its request was complete.
    #[error("connection closed by client during WebSocket handshake")]
    Closed,
    /// The client is not speaking HTTP.
    #[error("expected a WebSocket upgrade request, but received {received}")]
    NotHttp {
        /// What the first bytes look like.
        received: &'static str,
        /// Suggested fix.
        hint: &'static str,
    },
    /// The HTTP request is invalid, or is not a WebSocket upgrade.
    #[error("invalid WebSocket upgrade request: {0}")]
    NotWebSocket(String),
    /// The request is too large.
    #[error("WebSocket upgrade request exceeds {WEBSOCKET_HEAD_BYTES_MAX} bytes")]
    TooLarge,
    /// The requested path doesn't match the listener's.
    #[error("unknown WebSocket path {0:?}")]
    WrongPath(String),
    /// The client did not offer an MQTT subprotocol.
    #[error("client did not offer an MQTT WebSocket subprotocol (got {0:?})")]
    NoSubprotocol(String),
    /// The web page's origin is not allowed.
    #[error("WebSocket origin {0:?} is not allowed")]
    WrongOrigin(String),
}

impl From<io::Error> for WebSocketError {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

impl Hint for WebSocketError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::NotHttp { hint, .. } => Some((*hint).to_owned()),
            Self::WrongOrigin(_) => Some("to allow it, add it to the listener's `origins` setting".to_owned()),
            _ => None,
        }
    }
}

/// An HTTP response that rejects the upgrade.
struct HttpRejection {
    status: &'static str,
    /// Additional header lines, each including its line terminator.
    lines: &'static str,
    body: String,
    error: WebSocketError,
}

impl HttpRejection {
    fn new(status: &'static str, body: impl Into<String>, error: WebSocketError) -> Self {
        Self { status, lines: "", body: body.into(), error }
    }

    fn bytes(&self) -> Vec<u8> {
        let Self { status, lines, body, .. } = self;
        let length = body.len() + 1;
        format!(
            "HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: {length}\r\n\
             Connection: close\r\n{lines}\r\n{body}\n"
        )
        .into_bytes()
    }
}

/// Reads a client's upgrade request and responds. The caller applies the timeout.
///
/// # Errors
/// Returns the reason the handshake failed. An HTTP client is sent a status code and a one-line suggested fix: 400, 403
/// (origin), 404 (path), 405 (not GET), 426 (no WebSocket requested) or 431 (too large).
pub async fn accept<S>(mut stream: S, options: &WebSocketOptions) -> Result<WebSocket<S>, WebSocketError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let answer = match read_request(&mut stream).await? {
        Ok(request) => answer(&request, options).map(|bytes| (bytes, is_indirect(&request))),
        Err(refusal) => Err(refusal),
    };
    match answer {
        Ok((bytes, is_indirect)) => {
            stream.write_all(&bytes).await?;
            stream.flush().await?;
            Ok(WebSocket { is_indirect, ..WebSocket::new(stream) })
        }
        Err(refusal) => {
            stream.write_all(&refusal.bytes()).await?;
            stream.shutdown().await?;
            // Unread bytes would cause a TCP reset, which could discard the response.
            let _ = timeout(LINGER, drain(&mut stream)).await;
            Err(refusal.error)
        }
    }
}

/// Returns true if the request comes from a web page or through a proxy. Browsers send the page's origin, and proxies
/// add headers. Programs that connect directly do neither.
fn is_indirect(request: &Request) -> bool {
    let headers = request.headers();
    headers.contains_key(ORIGIN) || PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
}

/// Reads up to the blank line that ends the request headers. The outer error is not reported to the client.
async fn read_request<S: AsyncRead + Unpin>(stream: &mut S) -> Result<Result<Request, HttpRejection>, WebSocketError> {
    let mut head = Vec::with_capacity(1024);
    loop {
        let before = head.len();
        if stream.read_buf(&mut head).await? == 0 {
            return Err(WebSocketError::Closed);
        }
        if before == 0 && !head.first().is_some_and(u8::is_ascii_uppercase) {
            let (received, hint) = match head.first() {
                Some(0x10) => ("plain MQTT", "connect over WebSocket, or use a TCP listener"),
                Some(0x16) => ("a TLS handshake", "use ws://, or configure a certificate for this listener"),
                _ if head.starts_with(PROXY_V2) => ("a PROXY protocol header", PROXY_HINT),
                _ => ("non-HTTP data", "connect over WebSocket"),
            };
            return Err(WebSocketError::NotHttp { received, hint });
        }
        if let Some(end) = find_header_end(&head, before) {
            let rest = head.split_off(end);
            return Ok(parse(&head, &rest));
        }
        if head.len() > WEBSOCKET_HEAD_BYTES_MAX {
            return Ok(Err(too_large()));
        }
    }
}

/// Returns the length of the request headers if they are complete. The first `known` bytes have already been searched.
fn find_header_end(head: &[u8], known: usize) -> Option<usize> {
    let from = known.saturating_sub(3);
    let fresh = head.get(from..)?;
    fresh.windows(4).position(|window| window == b"\r\n\r\n").map(|at| from + at + 4)
}

fn parse(head: &[u8], rest: &[u8]) -> Result<Request, HttpRejection> {
    if !rest.is_empty() {
        let why = "unexpected data after the request headers";
        return Err(HttpRejection::new("400 Bad Request", why, WebSocketError::NotWebSocket(why.to_owned())));
    }
    match Request::try_parse(head) {
        Ok(Some((_, request))) => Ok(request),
        Ok(None) => Err(malformed("incomplete request")),
        Err(Error::Protocol(ProtocolError::WrongHttpMethod)) => {
            let why = "request method must be GET";
            let error = WebSocketError::NotWebSocket(why.to_owned());
            Err(HttpRejection { lines: "Allow: GET\r\n", ..HttpRejection::new("405 Method Not Allowed", why, error) })
        }
        Err(error) => Err(malformed(&error.to_string())),
    }
}

fn malformed(why: &str) -> HttpRejection {
    HttpRejection::new("400 Bad Request", why, WebSocketError::NotWebSocket(why.to_owned()))
}

fn too_large() -> HttpRejection {
    let body = format!("request must not exceed {WEBSOCKET_HEAD_BYTES_MAX} bytes");
    HttpRejection::new("431 Request Header Fields Too Large", body, WebSocketError::TooLarge)
}

/// Returns the response to a valid HTTP request, or the rejection.
fn answer(request: &Request, options: &WebSocketOptions) -> Result<Vec<u8>, HttpRejection> {
    let path = request.uri().path();
    if options.path != ANY_PATH && path != options.path {
        let body = format!("Not found. MQTT over WebSocket is available at {}", options.path);
        return Err(HttpRejection::new("404 Not Found", body, WebSocketError::WrongPath(shown(path))));
    }
    if !request.headers().contains_key(UPGRADE) {
        return Err(browser_response(options));
    }
    check_origin(request, options)?;
    let mut response = create_response(request).map_err(|error| match error {
        Error::Protocol(ProtocolError::MissingSecWebSocketVersionHeader) => {
            let why = "WebSocket version must be 13";
            let error = WebSocketError::NotWebSocket(why.to_owned());
            HttpRejection {
                lines: "Sec-WebSocket-Version: 13\r\n",
                ..HttpRejection::new("426 Upgrade Required", why, error)
            }
        }
        other => malformed(&other.to_string()),
    })?;
    let subprotocol = choose_subprotocol(request)?;
    response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(subprotocol));
    let mut bytes = Vec::new();
    write_response(&mut bytes, &response).map_err(|error| malformed(&error.to_string()))?;
    Ok(bytes)
}

/// Returns the response shown to someone who opens the address in a browser.
fn browser_response(options: &WebSocketOptions) -> HttpRejection {
    let path = if options.path == ANY_PATH { "any path" } else { &format!("path {}", options.path) };
    let body = format!(
        "This is the Primer MQTT broker. This port accepts MQTT over WebSocket ({path}, subprotocol mqtt) and does \
         not serve web pages."
    );
    let error = WebSocketError::NotWebSocket("missing Upgrade header".to_owned());
    HttpRejection { lines: "Upgrade: websocket\r\n", ..HttpRejection::new("426 Upgrade Required", body, error) }
}

fn check_origin(request: &Request, options: &WebSocketOptions) -> Result<(), HttpRejection> {
    if options.origins.is_empty() {
        return Ok(());
    }
    for origin in request.headers().get_all(ORIGIN) {
        let origin = String::from_utf8_lossy(origin.as_bytes());
        if !options.origins.iter().any(|allowed| allowed.trim_end_matches('/').eq_ignore_ascii_case(&origin)) {
            let body = "origin not allowed";
            return Err(HttpRejection::new("403 Forbidden", body, WebSocketError::WrongOrigin(shown(&origin))));
        }
    }
    Ok(())
}

/// Returns the preferred subprotocol among those the client offers, on one or several lines [MQTT-6.0.0-3].
fn choose_subprotocol(request: &Request) -> Result<&'static str, HttpRejection> {
    let lines = request.headers().get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|line| line.to_str().ok());
    let offered: Vec<&str> = lines.flat_map(|line| line.split(',')).map(str::trim).collect();
    SUBPROTOCOLS.into_iter().find(|name| offered.contains(name)).ok_or_else(|| {
        let body = "client must offer the mqtt subprotocol (Sec-WebSocket-Protocol: mqtt)";
        HttpRejection::new("400 Bad Request", body, WebSocketError::NoSubprotocol(shown(&offered.join(", "))))
    })
}

fn shown(text: &str) -> String {
    text.chars().take(SHOWN_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests;
