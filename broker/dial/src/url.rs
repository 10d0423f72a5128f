//! Server URLs for `-L`, `--proxy` and bridges.
//!
//! The `http` crate parses the host and port. The credentials and path are split off verbatim: people write topics and
//! passwords without escaping them, and an RFC 3986 parser would treat a filter's `#` as a fragment.

use hyper::http::uri::Authority;
use primer_diagnostic::Hint;

/// The parts of a URL. Nothing is percent-decoded, so `%` and `:` in a password are literal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Url {
    /// Lowercase scheme.
    pub scheme: String,
    /// User name, if the URL includes credentials.
    pub username: Option<String>,
    /// Password, if the URL includes one.
    pub password: Option<String>,
    /// Host name or address, without brackets.
    pub host: String,
    /// Port, if specified.
    pub port: Option<u16>,
    /// Text after the first slash that follows the host. A topic may begin with another slash.
    pub path: Option<String>,
}

/// Error returned by [`parse`]. Messages never quote the URL, because it may contain a password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UrlError {
    /// The URL has no `://`.
    #[error("URL must start with a scheme, such as mqtt://")]
    MissingScheme,
    /// The host and port cannot be parsed.
    #[error("URL must contain a valid HOST, HOST:PORT or [IPV6]:PORT")]
    InvalidAuthority,
    /// The host is empty.
    #[error("URL must contain a host")]
    MissingHost,
    /// The port is not a number, or is out of range.
    #[error("port must be a number between 1 and 65535")]
    InvalidPort,
}

impl Hint for UrlError {
    fn hint(&self) -> Option<String> {
        None
    }
}

/// Parses a URL. IPv6 addresses must be enclosed in brackets.
///
/// # Errors
/// Returns an error that names the invalid part.
pub fn parse(text: &str) -> Result<Url, UrlError> {
    let Some((scheme, rest)) = text.split_once("://") else {
        return Err(UrlError::MissingScheme);
    };
    let (server, path) = match rest.split_once('/') {
        Some((server, path)) => (server, Some(path.to_owned())),
        None => (rest, None),
    };
    let (user, place) = match server.rsplit_once('@') {
        Some((user, place)) => (Some(user), place),
        None => (None, server),
    };
    let (username, password) = match user.map(|user| user.split_once(':').ok_or(user)) {
        Some(Ok((name, password))) => (Some(name.to_owned()), Some(password.to_owned())),
        Some(Err(name)) => (Some(name.to_owned()), None),
        None => (None, None),
    };
    let authority: Authority = place.parse().map_err(|_| UrlError::InvalidAuthority)?;
    let host = authority.host().trim_start_matches('[').trim_end_matches(']');
    if host.is_empty() {
        return Err(UrlError::MissingHost);
    }
    let port = authority.port_u16().filter(|port| *port > 0);
    let has_port = place != authority.host();
    if has_port && port.is_none() {
        return Err(UrlError::InvalidPort);
    }
    Ok(Url { scheme: scheme.to_ascii_lowercase(), username, password, host: host.to_owned(), port, path })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_split_into_components() {
        let url = parse("MQTT://me:p:w%40@broker:1884/a/b").expect("a URL");
        assert_eq!((&*url.scheme, &*url.host, url.port), ("mqtt", "broker", Some(1884)));
        assert_eq!((url.username.as_deref(), url.password.as_deref()), (Some("me"), Some("p:w%40")));
        assert_eq!(url.path.as_deref(), Some("a/b"));
        let url = parse("mqtts://me@[::1]/").expect("a URL");
        assert_eq!((&*url.host, url.port, url.path.as_deref()), ("::1", None, Some("")));
        assert_eq!((url.username.as_deref(), url.password), (Some("me"), None));
        assert_eq!(parse("mqtt://[fe80::1]:7/x").map(|url| url.port), Ok(Some(7)));
        assert_eq!(parse("mqtt://host").map(|url| url.path), Ok(None));
    }

    #[test]
    fn topic_and_password_are_kept_verbatim() {
        let url = parse("mqtt://me:12#?@broker/hall 2/../ä?/#").expect("a URL");
        assert_eq!((url.password.as_deref(), url.path.as_deref()), (Some("12#?"), Some("hall 2/../ä?/#")));
    }

    #[test]
    fn invalid_url_is_rejected_with_reason() {
        for (text, words) in [
            ("broker/a", "must start with a scheme"),
            ("mqtt:///a", "a valid HOST"),
            ("mqtt://:1/a", "must contain a host"),
            ("mqtt://h:0/a", "port must be a number"),
            ("mqtt://h:99999/a", "port must be a number"),
            ("mqtt://[::1/a", "[IPV6]"),
        ] {
            let why = parse(text).expect_err(text).to_string();
            assert!(why.contains(words), "{text}: {why}");
        }
    }
}
