//! Proxies: SOCKS5 (RFC 1928, 1929) and HTTP CONNECT (RFC 9110, 9.3.6), with or without a user name and password. The
//! proxy resolves the broker's name.

use std::io;

use base64::{Engine, prelude::BASE64_STANDARD};
use primer_diagnostic::Diagnostic;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::url::Url;

/// Maximum length of an HTTP proxy's response.
const HEAD_BYTES_MAX: usize = 16 << 10;

pub(super) fn port(url: &Url) -> u16 {
    url.port.unwrap_or(if url.scheme == "http" { 80 } else { 1080 })
}

/// Asks the proxy to connect to a host.
///
/// # Errors
/// Returns an error if the proxy refuses the connection, or speaks another protocol.
pub(super) async fn request(stream: &mut TcpStream, url: &Url, host: &str, port: u16) -> Result<(), Diagnostic> {
    if url.scheme == "http" {
        http(stream, url, &super::place(host, port)).await
    } else {
        socks(stream, url, host, port).await
    }
}

async fn http(stream: &mut TcpStream, url: &Url, place: &str) -> Result<(), Diagnostic> {
    let login = url.username.as_ref().map(|user| {
        let pair = format!("{user}:{}", url.password.as_deref().unwrap_or_default());
        format!("Proxy-Authorization: Basic {}\r\n", BASE64_STANDARD.encode(pair))
    });
    let request = format!("CONNECT {place} HTTP/1.1\r\nHost: {place}\r\n{}\r\n", login.unwrap_or_default());
    stream.write_all(request.as_bytes()).await.map_err(lost)?;
    // Read byte by byte, because anything after the headers comes from the broker.
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.extend(read::<1>(stream).await?);
        if head.len() > HEAD_BYTES_MAX || !head.iter().zip(b"HTTP/").all(|(got, wanted)| got == wanted) {
            return Err("invalid HTTP proxy response".into());
        }
    }
    let head = String::from_utf8_lossy(&head);
    match head.lines().next().and_then(|line| line.split_once(' ')).map_or("", |(_, status)| status) {
        status if status.starts_with('2') => Ok(()),
        status if status.starts_with("407") => Err(Diagnostic::new("proxy authentication required")
            .with_hint("put valid credentials in the proxy URL: http://USER:PASSWORD@HOST")),
        status => Err(format!("proxy returned HTTP {}", status.escape_debug()).into()),
    }
}

async fn socks(stream: &mut TcpStream, url: &Url, host: &str, port: u16) -> Result<(), Diagnostic> {
    let user = url.username.as_deref();
    let method = if user.is_some() { 2 } else { 0 };
    stream.write_all(&[5, 1, method]).await.map_err(lost)?;
    match read::<2>(stream).await? {
        [5, chosen] if chosen == method => {}
        [5, 0xFF] if user.is_some() => return Err("proxy does not support password authentication".into()),
        [5, 0xFF] => {
            let hint = "put credentials in the proxy URL: socks5h://USER:PASSWORD@HOST";
            return Err(Diagnostic::new("proxy authentication required").with_hint(hint));
        }
        _ => return Err("invalid SOCKS5 proxy response".into()),
    }
    if let Some(user) = user {
        let mut login = vec![1];
        push(&mut login, user, "proxy user name")?;
        push(&mut login, url.password.as_deref().unwrap_or_default(), "proxy password")?;
        stream.write_all(&login).await.map_err(lost)?;
        let [_, status] = read::<2>(stream).await?;
        if status != 0 {
            return Err("proxy rejected the user name or password".into());
        }
    }
    let mut connect = vec![5, 1, 0, 3];
    push(&mut connect, host, "host name")?;
    connect.extend_from_slice(&port.to_be_bytes());
    stream.write_all(&connect).await.map_err(lost)?;
    let [_, status, _, kind] = read::<4>(stream).await?;
    if status != 0 {
        return Err(refusal(status).into());
    }
    let len = match kind {
        1 => 4,
        3 => usize::from(read::<1>(stream).await?[0]),
        4 => 16,
        _ => return Err("invalid SOCKS5 proxy response".into()),
    };
    let mut bound = vec![0; len + 2];
    stream.read_exact(&mut bound).await.map_err(lost)?;
    Ok(())
}

/// Appends a length-prefixed string.
fn push(into: &mut Vec<u8>, text: &str, what: &str) -> Result<(), Diagnostic> {
    let len = u8::try_from(text.len()).map_err(|_| format!("{what} exceeds 255 bytes"))?;
    into.push(len);
    into.extend_from_slice(text.as_bytes());
    Ok(())
}

async fn read<const N: usize>(stream: &mut TcpStream) -> Result<[u8; N], Diagnostic> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).await.map_err(lost)?;
    Ok(bytes)
}

#[expect(clippy::needless_pass_by_value, reason = "map_err passes the error by value")]
fn lost(error: io::Error) -> Diagnostic {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => "proxy closed the connection".into(),
        _ => error.to_string().into(),
    }
}

const fn refusal(status: u8) -> &'static str {
    match status {
        2 => "connection not allowed by proxy rules",
        3 => "destination network unreachable",
        4 => "destination host unreachable",
        5 => "destination refused the connection",
        6 => "connection to the destination timed out",
        _ => "proxy could not connect to the destination",
    }
}
