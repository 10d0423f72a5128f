//! An HTTP/1.1 client over an open [`DialedStream`]. It does not follow redirects. Timeouts and retries are up to the
//! caller, which knows whether a request is safe to send twice.

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    Request, Response,
    body::Incoming,
    client::conn::http1::{self, SendRequest},
    header::{HeaderValue, USER_AGENT},
};
use hyper_util::rt::TokioIo;
use primer_diagnostic::{Context, Diagnostic};

use crate::DialedStream;

/// A connection to an HTTP server that handles one request at a time.
#[derive(Debug)]
pub struct HttpConnection(SendRequest<Full<Bytes>>);

impl HttpConnection {
    /// Spawns the task that drives the connection. The task exits when the connection closes.
    ///
    /// # Errors
    /// Returns a user-facing error if the handshake fails.
    pub async fn open(link: DialedStream) -> Result<Self, Diagnostic> {
        let (sender, driver) = http1::handshake(TokioIo::new(link)).await.context("HTTP handshake failed")?;
        tokio::spawn(driver);
        Ok(Self(sender))
    }

    /// Sends a request and returns the response as soon as its headers have arrived. Use [`read_body`] to read the
    /// rest.
    ///
    /// # Errors
    /// Returns a user-facing error if the request fails. The server may still have received it.
    pub async fn send(&mut self, mut request: Request<Bytes>) -> Result<Response<Incoming>, Diagnostic> {
        let agent = HeaderValue::from_static(concat!("primer/", env!("CARGO_PKG_VERSION")));
        request.headers_mut().entry(USER_AGENT).or_insert(agent);
        self.0.ready().await.context("HTTP request failed")?;
        self.0.send_request(request.map(Full::new)).await.context("HTTP request failed")
    }

    /// Returns true if the connection has closed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}

/// Reads a response body, after which the connection is ready for the next request.
///
/// # Errors
/// Fails if the body is truncated or exceeds `bytes_max` bytes.
pub async fn read_body(body: Incoming, bytes_max: usize) -> Result<Bytes, Diagnostic> {
    match Limited::new(body, bytes_max).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) => Err(format!("failed to read response body: {}", error.source().unwrap_or(&*error)).into()),
    }
}
