//! Recognition of other protocols by their first bytes, for error messages with a suggested fix.

use primer_diagnostic::Diagnostic;

/// First bytes of a PROXY header, version 2.
pub(super) const PROXY_V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

pub(super) const PROXY_HINT: &str = "add the proxy's address to this listener's `proxies` setting";

const HTTP_METHODS: [&[u8]; 8] =
    [b"GET ", b"POST ", b"PUT ", b"HEAD ", b"PATCH ", b"DELETE ", b"OPTIONS ", b"CONNECT "];

/// Returns an error message with a suggested fix if the first bytes of a connection are TLS, HTTP or a PROXY header.
#[must_use]
pub fn looks_like(bytes: &[u8]) -> Option<Diagnostic> {
    let (protocol, hint) = if bytes.starts_with(&[0x16, 3]) {
        // A TLS handshake record. As MQTT, this would be a CONNECT with invalid flags.
        ("a TLS handshake", "connect without TLS, or configure a certificate for this listener")
    } else if HTTP_METHODS.iter().any(|method| bytes.starts_with(method)) {
        ("an HTTP request", "connect to a WebSocket listener")
    } else if bytes.starts_with(b"PROXY ") || bytes.starts_with(PROXY_V2) {
        ("a PROXY protocol header", PROXY_HINT)
    } else {
        return None;
    };
    Some(Diagnostic::new(format!("expected MQTT, but received {protocol}")).with_hint(hint))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn says(bytes: &[u8], word: &str) {
        let said = looks_like(bytes).unwrap().message;
        assert!(said.contains(word), "{bytes:?}: {said}");
    }

    #[test]
    fn other_protocols_are_recognised() {
        says(&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3], "TLS");
        says(b"GET /mqtt HTTP/1.1\r\n", "HTTP");
        says(b"OPTIONS * HTTP/1.1\r\n", "HTTP");
        says(b"PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n", "PROXY");
        says(b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c", "PROXY");
    }

    #[test]
    fn mqtt_and_noise_are_not() {
        for bytes in [&b"\x10\x0c\0\x04MQTT\x04\x02\0\x3c\0\0"[..], b"", b"\x16", b"GETTING", b"PROXYING", b"\xff\xff"]
        {
            assert_eq!(looks_like(bytes), None, "{bytes:?}");
        }
    }
}
