//! An HTTP/1.1 client for a single URL, with connection reuse. It does not follow redirects.

use std::{
    fmt,
    net::IpAddr,
    path::Path,
    pin::pin,
    str::FromStr,
    time::{Duration, Instant},
};

use bytes::Bytes;
use hyper::{
    Method, Request, StatusCode, Uri,
    header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue},
};
use parking_lot::Mutex;
use primer_diagnostic::{Context, Diagnostic};
use primer_dial::{
    ClientTlsOptions, LinkError, Server,
    http::{HttpConnection, read_body},
    tls,
};
use tokio::time::timeout;

use crate::{
    limits::{DOCUMENT_BYTES_MAX, IDLE_MAX, IDLE_TIMEOUT_PART},
    options::OptionError,
};

const JSON: &str = "application/json";

/// A valid `http` or `https` URL. `Display` and `Debug` omit the path and query, which may contain a key.
#[derive(Clone, PartialEq, Eq)]
pub struct ServiceUrl(Uri);

impl ServiceUrl {
    /// Returns true if requests leave the machine without TLS.
    #[must_use]
    pub fn is_exposed(&self) -> bool {
        let is_local = self.host() == "localhost" || self.host().parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        !self.is_tls() && !is_local
    }

    /// Returns the full URL, which must not be logged.
    pub(crate) fn whole(&self) -> String {
        self.0.to_string()
    }

    fn is_tls(&self) -> bool {
        self.0.scheme_str() == Some("https")
    }

    fn host(&self) -> &str {
        self.0.host().unwrap_or_default().trim_matches(['[', ']'])
    }

    fn authority(&self) -> &str {
        self.0.authority().map_or("", |authority| authority.as_str())
    }
}

impl FromStr for ServiceUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let url = Self(text.parse().map_err(|_| "must be a valid URL without placeholders")?);
        let has_port = url.authority().len() > url.0.host().unwrap_or_default().len();
        if !matches!(url.0.scheme_str(), Some("http" | "https")) || url.host().is_empty() {
            Err("URL must start with http:// or https:// and contain a host")
        } else if url.authority().contains('@') {
            Err("URL must not contain a user name or password")
        } else if text.contains("${") {
            Err("URL must not contain placeholders")
        } else if has_port && url.0.port_u16().is_none_or(|port| port == 0) {
            Err("port must be a number between 1 and 65535")
        } else {
            Ok(url)
        }
    }
}

impl fmt::Display for ServiceUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.authority())
    }
}

impl fmt::Debug for ServiceUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Client for a service. The caller limits the number of concurrent requests, and therefore of connections.
#[derive(Debug)]
pub(crate) struct ServiceClient {
    pub(crate) url: ServiceUrl,
    /// Configuration key of the CA file, for error messages.
    cafile_key: &'static str,
    server: Server,
    tls: Option<tls::ClientTlsConfig>,
    /// Idle connections, each with the time of its last response.
    idle: Mutex<Vec<(HttpConnection, Instant)>>,
}

impl ServiceClient {
    /// Loads the CA certificates. Does not open a connection.
    pub(crate) fn new(url: &ServiceUrl, cafile: Option<&Path>, cafile_key: &'static str) -> Result<Self, OptionError> {
        let tls = ClientTlsOptions {
            cafile: cafile.map(Path::to_owned),
            os_certs: cafile.is_none(),
            is_off: !url.is_tls(),
            ..ClientTlsOptions::default()
        };
        let port = url.0.port_u16().unwrap_or(if url.is_tls() { 443 } else { 80 });
        let server = Server { host: Some(url.host().to_owned()), port: Some(port), tls, ..Server::default() };
        let tls = tls::config(&server)
            .map_err(|error| OptionError { key: cafile_key, why: rename_cafile(error.into(), cafile_key) })?;
        Ok(Self { url: url.clone(), cafile_key, server, tls, idle: Mutex::default() })
    }

    /// Sends a POST with a JSON body, or a GET if there is no body. Returns the response status and body.
    pub(crate) async fn call(
        &self,
        body: Option<Bytes>,
        authorization: Option<&HeaderValue>,
        time_limit: Duration,
    ) -> Result<(StatusCode, Bytes), Diagnostic> {
        let request = || self.request(body.clone(), authorization);
        let answer = async {
            let reconnected = async { self.exchange(self.connect().await?, request()?).await };
            let Some(known) = self.take_idle() else { return reconnected.await };
            // A server can close an idle connection at any time, and a router may have silently dropped it.
            let mut first = pin!(self.exchange(known, request()?));
            match timeout(time_limit / IDLE_TIMEOUT_PART, &mut first).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(_)) => return reconnected.await,
                Err(_) => self.idle.lock().clear(), // the others are at least as old
            }
            // The service may just be slow, so keep the first request open.
            tokio::select! {
                biased;
                Ok(answer) = first => Ok(answer),
                Ok(answer) = reconnected => Ok(answer),
                else => Err("no response, even after reconnecting".into()),
            }
        };
        let late = |_| format!("request timed out after {}ms", time_limit.as_millis());
        timeout(time_limit, answer).await.map_err(late)?
    }

    fn take_idle(&self) -> Option<HttpConnection> {
        let mut idle = self.idle.lock();
        idle.retain(|(connection, since)| !connection.is_closed() && since.elapsed() < IDLE_MAX);
        idle.pop().map(|(connection, _)| connection)
    }

    async fn connect(&self) -> Result<HttpConnection, Diagnostic> {
        let link = primer_dial::open(&self.server, self.tls.as_ref()).await.map_err(|error| match error {
            // The full messages talk about brokers and `primer pub` options, so keep only the reason.
            LinkError::Refused { why, .. } | LinkError::Name { why, .. } => why.into(),
            LinkError::Tls { why, .. } => rename_cafile(why, self.cafile_key),
            other => other.into(),
        })?;
        HttpConnection::open(link).await
    }

    async fn exchange(
        &self,
        mut connection: HttpConnection,
        request: Request<Bytes>,
    ) -> Result<(StatusCode, Bytes), Diagnostic> {
        let (head, body) = connection.send(request).await?.into_parts();
        let body = read_body(body, DOCUMENT_BYTES_MAX).await?;
        self.idle.lock().push((connection, Instant::now()));
        Ok((head.status, body))
    }

    fn request(&self, body: Option<Bytes>, authorization: Option<&HeaderValue>) -> Result<Request<Bytes>, Diagnostic> {
        let query = self.url.0.query().map_or_else(String::new, |query| format!("?{query}"));
        let mut request = Request::builder()
            .uri(format!("{}{query}", self.url.0.path()))
            .header(HOST, self.url.authority())
            .header(ACCEPT, JSON);
        if body.is_some() {
            request = request.method(Method::POST).header(CONTENT_TYPE, JSON);
        }
        if let Some(value) = authorization {
            request = request.header(AUTHORIZATION, value);
        }
        request.body(body.unwrap_or_default()).context("failed to build HTTP request")
    }
}

/// Replaces the `--cafile` flag, which `primer_dial` mentions in its errors, with the setting `key`.
fn rename_cafile(error: Diagnostic, key: &str) -> Diagnostic {
    let Diagnostic { message, hint } = error;
    let hint = hint.map(|hint| hint.replace("--cafile", key));
    Diagnostic { message: message.replace("`--cafile`", "CA file"), hint }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_validated_and_displayed_without_query() {
        let url = |text: &str| text.parse::<ServiceUrl>();
        assert_eq!(format!("{:?}", url("https://id.example:8443/a?key=k").unwrap()), "id.example:8443");
        let exposed =
            ["http://[::1]:80/", "http://localhost", "https://a.example", "http://a.example", "http://10.0.0.1"];
        assert_eq!(exposed.map(|text| url(text).unwrap().is_exposed()), [false, false, false, true, true]);
        for text in
            ["a.example/x", "ftp://a/", "http://u:p@a/", "http://a:0/", "http://a:99999/", "http://a/${username}"]
        {
            assert!(url(text).is_err(), "{text}");
        }
    }
}
