//! Versions 1 and 2 of HAProxy's PROXY protocol, a header that a proxy uses to report the client's address. It precedes
//! all other bytes, including TLS, and is read exactly to its end.

use std::{
    fmt::Display,
    io,
    net::{IpAddr, SocketAddr},
};

use ppp::{v1, v2};
use primer_diagnostic::Hint;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Maximum length of a version 1 header, including the line terminator.
const LINE_BYTES_MAX: usize = 107;

/// Maximum length of the rest of a version 2 header: addresses and additional fields.
const REST_BYTES_MAX: u16 = 4096;

/// A parsed PROXY header.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ProxyHeader {
    /// The client's address. `None` if the connection is the proxy's own, or the proxy doesn't know the address.
    pub(crate) source: Option<SocketAddr>,
    /// Common name of a client certificate that the proxy has verified.
    pub(super) common_name: Option<String>,
}

/// An error reading the PROXY header.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProxyError {
    #[error("failed to read PROXY protocol header: {0}")]
    Lost(io::Error),
    #[error("missing PROXY protocol header")]
    Missing,
    #[error("invalid PROXY protocol header: {0}")]
    Damaged(String),
}

impl From<io::Error> for ProxyError {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

impl Hint for ProxyError {
    fn hint(&self) -> Option<String> {
        let hint = "enable the PROXY protocol on the proxy (`send-proxy-v2` in HAProxy)";
        matches!(self, Self::Missing).then(|| hint.to_owned())
    }
}

/// Reads the header. The caller applies the timeout.
pub(crate) async fn read<S: AsyncRead + Unpin>(stream: &mut S) -> Result<ProxyHeader, ProxyError> {
    // Every header is at least as long as the signature.
    let mut header = vec![0; v2::PROTOCOL_PREFIX.len()];
    stream.read_exact(&mut header).await?;
    if header == v2::PROTOCOL_PREFIX {
        header.extend(stream.read_u16().await?.to_be_bytes());
        let len = stream.read_u16().await?;
        if len > REST_BYTES_MAX {
            return Err(damaged("length exceeds 4096 bytes"));
        }
        header.extend(len.to_be_bytes());
        let rest_at = header.len();
        header.resize(rest_at + usize::from(len), 0);
        stream.read_exact(&mut header[rest_at..]).await?;
        return version_2(&header);
    }
    if !header.starts_with(b"PROXY ") {
        return Err(ProxyError::Missing);
    }
    while !header.ends_with(b"\r\n") {
        if header.len() == LINE_BYTES_MAX {
            return Err(damaged("missing line terminator"));
        }
        header.push(stream.read_u8().await?);
    }
    let source = match v1::Header::try_from(&header[..]).map_err(damaged)?.addresses {
        v1::Addresses::Tcp4(both) => Some(canonical(both.source_address, both.source_port)),
        v1::Addresses::Tcp6(both) => Some(canonical(both.source_address, both.source_port)),
        v1::Addresses::Unknown => None,
    };
    Ok(ProxyHeader { source, common_name: None })
}

fn version_2(bytes: &[u8]) -> Result<ProxyHeader, ProxyError> {
    let header = v2::Header::try_from(bytes).map_err(damaged)?;
    let source = match (header.command, header.addresses) {
        // A health check by the proxy itself.
        (v2::Command::Local, _) | (_, v2::Addresses::Unspecified) => return Ok(ProxyHeader::default()),
        _ if header.protocol != v2::Protocol::Stream => return Err(damaged("transport protocol must be STREAM")),
        (_, v2::Addresses::IPv4(both)) => Some(canonical(both.source_address, both.source_port)),
        (_, v2::Addresses::IPv6(both)) => Some(canonical(both.source_address, both.source_port)),
        (_, v2::Addresses::Unix(_)) => None,
    };
    let fields = header.tlvs().collect::<Result<Vec<_>, _>>().map_err(damaged)?;
    let ssl = fields.iter().find(|field| field.kind == v2::Type::SSL as u8);
    Ok(ProxyHeader { source, common_name: ssl.and_then(|ssl| common_name(&ssl.value)) })
}

fn damaged(why: impl Display) -> ProxyError {
    ProxyError::Damaged(why.to_string())
}

/// Returns a client's address, with IPv4-mapped addresses converted to IPv4.
fn canonical(address: impl Into<IpAddr>, port: u16) -> SocketAddr {
    SocketAddr::new(address.into().to_canonical(), port)
}

/// Returns the common name from the TLS field, if the client has a certificate that the proxy has verified.
fn common_name(ssl: &[u8]) -> Option<String> {
    /// Flags indicating that the client presented a certificate, on this connection or in this session.
    const GIVEN: u8 = 0x02 | 0x04;
    let (given, rest) = ssl.split_first()?;
    let (unverified, parts) = rest.split_first_chunk::<4>()?;
    if given & GIVEN == 0 || *unverified != [0; 4] {
        return None;
    }
    let mut parts = v2::TypeLengthValues::from(parts).map_while(Result::ok);
    let name = parts.find(|part| part.kind == v2::Type::SSLCommonName as u8)?.value;
    // Names with control characters are ignored, as in certificates that the broker itself verifies.
    String::from_utf8(name.into_owned()).ok().filter(|name| !name.is_empty() && !name.chars().any(char::is_control))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read_all(bytes: &[u8]) -> (Result<ProxyHeader, String>, Vec<u8>) {
        let mut stream = bytes;
        let header = read(&mut stream).await.map_err(|error| primer_diagnostic::with_inline_hint(&error.into()));
        (header, stream.to_vec())
    }

    fn from(address: &str) -> ProxyHeader {
        ProxyHeader { source: Some(address.parse().unwrap()), common_name: None }
    }

    fn version2(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let mut bytes = v2::PROTOCOL_PREFIX.to_vec();
        bytes.extend([command, family]);
        bytes.extend(u16::try_from(rest.len()).unwrap().to_be_bytes());
        bytes.extend(rest);
        bytes
    }

    #[tokio::test]
    async fn v1_header_is_parsed_without_overreading() {
        for (line, header) in [
            ("PROXY TCP4 192.0.2.7 192.0.2.1 4711 1883\r\n", from("192.0.2.7:4711")),
            ("PROXY TCP6 2001:db8::7 2001:db8::1 4711 1883\r\n", from("[2001:db8::7]:4711")),
            ("PROXY TCP6 ::ffff:192.0.2.7 ::1 4711 1883\r\n", from("192.0.2.7:4711")),
            ("PROXY UNKNOWN\r\n", ProxyHeader::default()),
            ("PROXY UNKNOWN ffff::1 ffff::2 1 2\r\n", ProxyHeader::default()),
        ] {
            let bytes = [line.as_bytes(), b"\x10rest"].concat();
            assert_eq!(read_all(&bytes).await, (Ok(header), b"\x10rest".to_vec()), "{line}");
        }
    }

    #[tokio::test]
    async fn missing_invalid_and_truncated_headers_have_distinct_errors() {
        let (header, _) = read_all(b"\x10\x10\0\x04MQTT\x04\x02\0\x3c\0\x04test").await;
        assert!(header.unwrap_err().contains("send-proxy-v2"));
        let endless = [b"PROXY TCP4 ".as_slice(), &[b'1'; 200]].concat();
        for bytes in [
            b"PROXY TCP4 192.0.2.7 192.0.2.1 4711\r\n".as_slice(),
            b"PROXY TCP4 192.0.2.7 192.0.2.1 4711 1883 7\r\n",
            b"PROXY TCP4 2001:db8::7 192.0.2.1 4711 1883\r\n",
            b"PROXY TCP4 192.0.2.7 192.0.2.1 4711 65536\r\n",
            b"PROXY TCP4 192.0.2.7  192.0.2.1 4711 1883\r\n",
            b"PROXY UDP4 192.0.2.7 192.0.2.1 4711 1883\r\n",
            b"PROXY TCP4 \xff\xfe 192.0.2.1 4711 1883\r\n",
            &endless,
            &version2(0x31, 0x11, &[0; 12]),
            &version2(0x22, 0x11, &[0; 12]),
            &version2(0x21, 0x11, &[0; 11]),
            &version2(0x21, 0x21, &[0; 35]),
            &version2(0x21, 0x31, &[0; 215]),
            &version2(0x21, 0x12, &[0; 12]),
            &version2(0x21, 0x11, &[&[0; 12][..], &[4, 0xff, 0xff]].concat()),
            &version2(0x21, 0x11, &[0; 5000]),
        ] {
            let (header, _) = read_all(bytes).await;
            assert!(
                header.as_ref().is_err_and(|error| error.contains("invalid PROXY protocol header")),
                "{bytes:?}: {header:?}"
            );
        }
        for len in 0..28 {
            let whole = version2(0x21, 0x11, &[0; 12]);
            let (header, _) = read_all(whole.get(..len).unwrap()).await;
            assert!(header.unwrap_err().contains("failed to read"), "{len} bytes");
        }
    }

    #[tokio::test]
    async fn v2_header_yields_source_and_common_name() {
        let v4 = [192, 0, 2, 7, 192, 0, 2, 1, 0x12, 0x67, 0x07, 0x5b];
        let mut v6 = [0_u8; 36];
        v6[..16].copy_from_slice(&"2001:db8::7".parse::<std::net::Ipv6Addr>().unwrap().octets());
        v6[32..].copy_from_slice(&[0x12, 0x67, 0x07, 0x5b]);
        for (bytes, header) in [
            (version2(0x21, 0x11, &v4), from("192.0.2.7:4711")),
            (version2(0x21, 0x21, &v6), from("[2001:db8::7]:4711")),
            (version2(0x20, 0x00, &[]), ProxyHeader::default()),
            (version2(0x20, 0x11, &v4), ProxyHeader::default()),
            (version2(0x21, 0x00, &[1, 2, 3]), ProxyHeader::default()),
            (version2(0x21, 0x31, &[0; 216]), ProxyHeader::default()),
        ] {
            let bytes = [bytes.as_slice(), b"\x10rest"].concat();
            assert_eq!(read_all(&bytes).await, (Ok(header), b"\x10rest".to_vec()));
        }
        let named = |given: u8, unverified: u8| {
            let name = [&[0x22, 0, 4][..], b"van7"].concat();
            let ssl = [&[given, 0, 0, 0, unverified][..], &[0x21, 0, 3], b"1.3", &name].concat();
            let len = u16::try_from(ssl.len()).unwrap().to_be_bytes();
            version2(0x21, 0x11, &[&v4[..], &[0x04, 0, 1, 9, 0x20], &len, &ssl].concat())
        };
        for (given, unverified, name) in
            [(0x07, 0, Some("van7")), (0x05, 0, Some("van7")), (0x01, 0, None), (7, 1, None)]
        {
            let header = read_all(&named(given, unverified)).await.0.unwrap();
            assert_eq!(header.common_name.as_deref(), name, "{given} {unverified}");
        }
    }
}
