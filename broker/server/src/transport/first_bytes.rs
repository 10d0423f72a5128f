//! Detects other protocols from their first bytes, so errors can suggest a fix.

use primer_diagnostic::Diagnostic;

/// The signature of a version 2 PROXY header.
pub(super) const PROXY_V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

pub(super) const PROXY_HINT: &str = "add the proxy's address to this listener's `proxies` setting";

const HTTP_METHODS: [&[u8]; 8] =
    [b"GET ", b"POST ", b"PUT ", b"HEAD ", b"PATCH ", b"DELETE ", b"OPTIONS ", b"CONNECT "];

/// Returns an error with a suggested fix if a connection's first bytes are TLS, HTTP or a PROXY header.
#[must_use]
pub fn detect_other_protocol(bytes: &[u8]) -> Option<Diagnostic> {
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
        let message = detect_other_protocol(bytes).unwrap().message;
        assert!(message.contains(word), "{bytes:?}: {message}");
    }

    #[test]
    fn tls_http_and_proxy_are_detected() {
        says(&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3], "TLS");
        says(b"GET /mqtt HTTP/1.1\r\n", "HTTP");
        says(b"OPTIONS * HTTP/1.1\r\n", "HTTP");
        says(b"PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n", "PROXY");
        says(b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c", "PROXY");
    }

    #[test]
    fn mqtt_and_garbage_are_not_misdetected() {
        for bytes in [&b"\x10\x0c\0\x04MQTT\x04\x02\0\x3c\0\0"[..], b"", b"\x16", b"GETTING", b"PROXYING", b"\xff\xff"]
        {
            assert_eq!(detect_other_protocol(bytes), None, "{bytes:?}");
        }
    }
}
