//! One address of a remote: what kind of remote it is and how to connect to it.

use std::time::Duration;

use percent_encoding::percent_decode_str;
use primer_broker::cluster::is_host;
use primer_diagnostic::Diagnostic;
use primer_dial::{
    ClientTlsOptions, Server,
    url::{self, Url},
};

use crate::{
    cloud::CloudLimits,
    definition::{BridgeDefinition, BridgeDefinitionError, redacted_url, require, wrong},
};

/// Maximum length of a Kafka topic name.
pub(crate) const KAFKA_TOPIC_CHARS_MAX: usize = 249;

#[derive(Debug)]
pub(crate) struct RemoteEndpoint {
    /// The URL with secrets redacted.
    pub(crate) shown: String,
    pub(crate) server: Server,
    pub(crate) cloud: CloudLimits,
    pub(crate) remote: RemoteKind,
}

/// The kind of remote, with the URL parts specific to that kind.
#[derive(Debug)]
pub(crate) enum RemoteKind {
    Broker,
    Http {
        /// Path and query.
        target: String,
    },
    #[cfg_attr(not(feature = "postgres"), expect(dead_code, reason = "the address is validated in every build"))]
    Postgres(PostgresUrl),
    Kafka {
        /// Default topic for mappings without `to`.
        #[cfg_attr(not(feature = "kafka"), expect(dead_code, reason = "the address is validated in every build"))]
        topic: Option<String>,
    },
}

/// Parts of a PostgreSQL URL (libpq, "Connection URIs").
#[cfg_attr(not(feature = "postgres"), expect(dead_code, reason = "the address is validated in every build"))]
pub(crate) struct PostgresUrl {
    pub(crate) name: String,
    pub(crate) username: String,
    pub(crate) password: Option<String>,
    /// False if the bridge falls back to plaintext when the server does not support TLS.
    pub(crate) requires_tls: bool,
}

impl std::fmt::Debug for PostgresUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PostgresUrl").field("name", &self.name).finish_non_exhaustive()
    }
}

impl RemoteKind {
    /// Returns a human-readable name for this kind of remote.
    pub(crate) const fn kind(&self) -> &'static str {
        match self {
            Self::Broker => "a broker",
            Self::Http { .. } => "HTTP",
            Self::Postgres(_) => "PostgreSQL",
            Self::Kafka { .. } => "Kafka",
        }
    }
}

impl RemoteEndpoint {
    pub(crate) fn new(address: &str, definition: &BridgeDefinition) -> Result<Self, BridgeDefinitionError> {
        let shown = redacted_url(address);
        let mut server = Server {
            bind: definition.bind,
            proxy: definition.proxy.as_deref().map(proxy).transpose()?,
            tls: tls(definition)?,
            patience: Some((definition.ack_timeout.0 / 3).max(Duration::from_secs(2))),
            tcp_user_timeout: definition.tcp_user_timeout.map(|time| time.0),
            ..Server::default()
        };
        let remote = parse_remote_address(address, definition, &mut server);
        let remote = remote.map_err(|why| wrong("address", why.context(&shown)))?;
        let cloud =
            if matches!(remote, RemoteKind::Broker) { CloudLimits::of(server.host()) } else { CloudLimits::NONE };
        if cloud == CloudLimits::AWS && server.port() == 443 && !server.websocket {
            server.tls.alpn.get_or_insert_with(|| "x-amzn-mqtt-ca".to_owned());
        } else if cloud == CloudLimits::IOT_HUB {
            server.websocket_path.get_or_insert_with(|| "/$iothub/websocket".to_owned());
        }
        Ok(Self { shown, server, cloud, remote })
    }
}

/// Parses a URL into `server` and returns the kind of remote.
fn parse_remote_address(
    address: &str,
    definition: &BridgeDefinition,
    server: &mut Server,
) -> Result<RemoteKind, Diagnostic> {
    // A `?` in a password does not start a query. Splitting there would leak the password as a port in an error
    // message.
    let with_query =
        address.rsplit_once('?').filter(|(_, query)| address.starts_with("postgres") && !query.contains('@'));
    let (address, query) = with_query.unwrap_or((address, ""));
    let url = parse_url(address)?;
    let (is_tls, port) = match url.scheme.as_str() {
        "mqtt" | "tcp" => (false, 1883),
        "mqtts" | "ssl" => (true, 8883),
        "ws" | "http" => (false, 80),
        "wss" | "https" => (true, 443),
        "postgres" | "postgresql" if cfg!(feature = "postgres") => (true, 5432),
        "kafka" if cfg!(feature = "kafka") => (false, 9092),
        "kafkas" if cfg!(feature = "kafka") => (true, 9093),
        "postgres" | "postgresql" => return Err("this binary was built without the `postgres` feature".into()),
        "kafka" | "kafkas" => return Err("this binary was built without the `kafka` feature".into()),
        _ => return Err("scheme must be mqtt, mqtts, ws, wss, http, https, postgres, kafka or kafkas".into()),
    };
    if !url.host.contains(':') && !is_host(&url.host) {
        return Err("invalid hostname".into());
    }
    server.host = Some(url.host.clone());
    server.port = Some(url.port.unwrap_or(port));
    server.tls.is_off = !is_tls;
    if url.scheme.starts_with("postgres") {
        return database(&url, query, definition, &mut server.tls).map(RemoteKind::Postgres);
    }
    if url.username.is_some() {
        return Err(Diagnostic::new("URL must not contain credentials")
            .with_hint("set `username` and `password`, or pass `--remote-username` and `--remote-password`"));
    }
    if has_certificates(&server.tls) && !is_tls {
        return Err(Diagnostic::new("certificates are configured, but the URL scheme does not use TLS")
            .with_hint("use mqtts, wss, https or kafkas"));
    }
    if url.scheme.starts_with("kafka") {
        return kafka_topic(url.path).map(|topic| RemoteKind::Kafka { topic });
    }
    let path = url.path.map(|path| format!("/{path}"));
    if path.as_ref().is_some_and(|path| path.parse::<hyper::Uri>().is_err()) {
        return Err("URL path contains characters that must be percent-encoded".into());
    }
    if url.scheme.starts_with("http") {
        return Ok(RemoteKind::Http { target: path.unwrap_or_else(|| "/".to_owned()) });
    }
    server.websocket = url.scheme.starts_with("ws");
    server.websocket_path = path;
    Ok(RemoteKind::Broker)
}

const fn has_certificates(tls: &ClientTlsOptions) -> bool {
    tls.cafile.is_some() || tls.capath.is_some() || tls.cert.is_some()
}

pub(crate) const fn is_kafka_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-')
}

fn kafka_topic(path: Option<String>) -> Result<Option<String>, Diagnostic> {
    match path.filter(|topic| !topic.is_empty()) {
        Some(topic) if topic.len() > KAFKA_TOPIC_CHARS_MAX || !topic.chars().all(is_kafka_char) => {
            Err(format!("Kafka topic must be at most {KAFKA_TOPIC_CHARS_MAX} letters, digits, `-`, `_` or `.`").into())
        }
        topic => Ok(topic),
    }
}

/// Parses the credentials and database name, and applies `sslmode` as libpq does. One default is stricter: if trusted
/// CAs are configured, the server is fully verified.
fn database(
    url: &Url,
    query: &str,
    definition: &BridgeDefinition,
    tls: &mut ClientTlsOptions,
) -> Result<PostgresUrl, Diagnostic> {
    let has_authorities = definition.cafile.is_some() || definition.capath.is_some() || definition.tls_use_os_certs;
    let mut mode = if has_authorities { "verify-full" } else { "prefer" };
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        mode = pair.strip_prefix("sslmode=").ok_or_else(|| {
            Diagnostic::new("`sslmode` is the only supported URL parameter")
                .with_hint("configure certificates with `cafile`, `certfile` and `keyfile`")
        })?;
    }
    match mode {
        "disable" if has_certificates(tls) => {
            return Err("certificates are configured, but `sslmode` disables TLS".into());
        }
        "disable" => tls.is_off = true,
        "allow" | "prefer" | "require" if !has_authorities => tls.is_unverified = true,
        "allow" | "prefer" | "require" | "verify-ca" => tls.insecure = true,
        "verify-full" => {}
        _ => return Err("`sslmode` must be disable, prefer, require, verify-ca or verify-full".into()),
    }
    let decoded = |text: &String| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let username = definition.username.clone().or_else(|| url.username.as_ref().map(decoded));
    let username = username.ok_or_else(|| {
        Diagnostic::new("missing username").with_hint("use postgres://USER@HOST/DATABASE, or set `username`")
    })?;
    Ok(PostgresUrl {
        name: url.path.as_ref().filter(|name| !name.is_empty()).map_or_else(|| username.clone(), decoded),
        username,
        password: url.password.as_ref().map(decoded),
        requires_tls: !matches!(mode, "disable" | "allow" | "prefer"),
    })
}

/// Parses a URL. The error never includes a password.
fn parse_url(text: &str) -> Result<Url, Diagnostic> {
    url::parse(text).map_err(|why| match text.contains('@') {
        true => Diagnostic::new("invalid URL").with_hint("percent-encode any `/`, `?` or `@` in the password"),
        false => why.into(),
    })
}

fn proxy(text: &str) -> Result<Url, BridgeDefinitionError> {
    let url = parse_url(text).map_err(|why| wrong("proxy", why))?;
    require(matches!(&*url.scheme, "http" | "socks5" | "socks5h"), "proxy", "scheme must be http or socks5h")?;
    Ok(url)
}

fn tls(definition: &BridgeDefinition) -> Result<ClientTlsOptions, BridgeDefinitionError> {
    let version = match definition.tls_version.as_deref().map(|text| text.trim_start_matches("tlsv")) {
        None | Some("1.2") => None,
        Some("1.3") => Some(13),
        Some(_) => return Err(wrong("tls_version", "must be \"1.2\" or \"1.3\"")),
    };
    Ok(ClientTlsOptions {
        cafile: definition.cafile.clone(),
        capath: definition.capath.clone(),
        os_certs: definition.tls_use_os_certs || definition.cafile.is_none() && definition.capath.is_none(),
        cert: definition.certfile.clone(),
        key: definition.keyfile.clone(),
        insecure: definition.insecure,
        version,
        ciphers: definition.ciphers.clone(),
        alpn: definition.alpn.clone(),
        ..ClientTlsOptions::default()
    })
}
