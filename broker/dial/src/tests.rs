//! Connection tests against small in-process servers.

use primer_scratch::ScratchDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, UnixListener},
};
use tokio_tungstenite::{
    accept_hdr_async,
    tungstenite::handshake::server::{ErrorResponse, Request, Response},
};

use super::*;

fn server_at(port: u16) -> Server {
    Server { host: Some("127.0.0.1".to_owned()), port: Some(port), ..Server::default() }
}

async fn listener() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

/// Echoes a stream until it ends.
async fn echo(stream: impl AsyncRead + AsyncWrite) {
    let (mut read, mut write) = tokio::io::split(stream);
    let _ = tokio::io::copy(&mut read, &mut write).await;
}

async fn say(link: &mut DialedStream, text: &[u8]) -> Vec<u8> {
    link.write_all(text).await.unwrap();
    link.flush().await.unwrap();
    let mut back = vec![0; text.len()];
    link.read_exact(&mut back).await.unwrap();
    back
}

/// Renders an error together with its hint.
pub(crate) fn with_hint(error: impl Into<Diagnostic>) -> String {
    primer_diagnostic::with_inline_hint(&error.into())
}

async fn refused(server: &Server) -> String {
    match open(server, None).await {
        Ok(_) => panic!("connected"),
        Err(error) => with_hint(error),
    }
}

#[tokio::test]
async fn tcp_and_unix_sockets_carry_bytes() {
    let (listener, port) = listener().await;
    tokio::spawn(async move { echo(listener.accept().await.unwrap().0).await });
    let mut server = server_at(port);
    server.bind = Some("127.0.0.1".parse().unwrap());
    let mut link = open(&server, None).await.unwrap();
    assert_eq!(say(&mut link, b"hello").await, b"hello");

    let folder = ScratchDir::new("dial");
    let path = folder.file("primer.sock");
    let listener = UnixListener::bind(&path).unwrap();
    tokio::spawn(async move { echo(listener.accept().await.unwrap().0).await });
    let server = Server { unix: Some(path.clone()), ..Server::default() };
    let mut link = open(&server, None).await.unwrap();
    assert_eq!(say(&mut link, b"hello").await, b"hello");
    std::fs::remove_file(&path).unwrap();
    let why = refused(&server).await;
    assert!(why.contains("failed to connect to socket") && why.contains(".sock"), "{why}");
}

#[tokio::test]
async fn connect_errors_name_failing_address() {
    let (listener, port) = listener().await;
    drop(listener);
    let why = refused(&server_at(port)).await;
    let expected = format!("failed to connect to 127.0.0.1:{port}: connection refused (hint: check that the broker");
    assert!(why.contains(&expected), "{why}");
    let server = Server { host: Some("no such host".to_owned()), ..Server::default() };
    let why = refused(&server).await;
    assert!(why.contains("failed to resolve host \"no such host\""), "{why}");
    let server = Server { bind: Some("192.0.2.1".parse().unwrap()), ..server_at(port) };
    let why = refused(&server).await;
    assert!(why.starts_with("failed to bind to local address 192.0.2.1: "), "{why}");
    let server = Server { bind: Some("::1".parse().unwrap()), ..server_at(port) };
    let why = refused(&server).await;
    assert!(why.contains("is unreachable from local address ::1"), "{why}");
}

#[tokio::test]
async fn websocket_reassembles_bytes_across_frames() {
    let (listener, port) = listener().await;
    let (sender, receiver) = tokio::sync::oneshot::channel();
    tokio::spawn(async move {
        use futures_util::{SinkExt, StreamExt};
        let (stream, _) = listener.accept().await.unwrap();
        let mut asked = None;
        let check = |request: &Request, mut response: Response| -> Result<Response, ErrorResponse> {
            let protocol = request.headers().get("Sec-WebSocket-Protocol").cloned();
            asked = Some((request.uri().to_string(), protocol.clone()));
            if let Some(protocol) = protocol {
                response.headers_mut().insert("Sec-WebSocket-Protocol", protocol);
            }
            Ok(response)
        };
        let mut socket = accept_hdr_async(stream, check).await.unwrap();
        let _ = sender.send(asked);
        while let Some(Ok(message)) = socket.next().await {
            if message.is_binary() {
                for byte in message.into_data() {
                    socket.send(vec![byte].into()).await.unwrap();
                }
            }
        }
    });
    let websocket_path = Some("/a/b?c=d".to_owned());
    let server = Server { websocket: true, websocket_path, ..server_at(port) };
    let mut link = open(&server, None).await.unwrap();
    let (path, protocol) = receiver.await.unwrap().expect("a request");
    assert_eq!((&*path, protocol.unwrap().to_str().unwrap()), ("/a/b?c=d", "mqtt"));
    assert_eq!(say(&mut link, b"hello").await, b"hello");
    link.shutdown().await.unwrap();
    assert_eq!(link.read(&mut [0; 8]).await.unwrap(), 0);
}

#[tokio::test]
async fn non_websocket_server_reports_http_status() {
    let (listener, port) = listener().await;
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let _ = stream.read(&mut [0; 1024]).await;
        let _ = stream.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n").await;
    });
    let why = refused(&Server { websocket: true, ..server_at(port) }).await;
    assert!(why.contains("server returned HTTP 404 Not Found for /mqtt"), "{why}");
    assert!(why.contains("accepts WebSocket connections on this port and path (`--ws-path`)"), "{why}");
}

/// Starts a proxy that, for each pair in the script, expects the first element and replies with the second.
async fn proxy(script: Vec<(&'static [u8], &'static [u8])>) -> Server {
    let (listener, port) = listener().await;
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        for (wanted, answer) in script {
            let mut came = vec![0; wanted.len()];
            stream.read_exact(&mut came).await.unwrap();
            assert_eq!(came, wanted);
            stream.write_all(answer).await.unwrap();
        }
        echo(stream).await;
    });
    let url = url::parse(&format!("socks5h://me:pw@127.0.0.1:{port}")).unwrap();
    Server { host: Some("broker".to_owned()), port: Some(1883), proxy: Some(url), ..Server::default() }
}

const CONNECT: &[u8] = b"\x05\x01\x00\x03\x06broker\x07\x5b";

#[tokio::test]
async fn socks5_proxy_connects_with_and_without_credentials() {
    let login = (&b"\x01\x02me\x02pw"[..], &b"\x01\x00"[..]);
    let bound = b"\x05\x00\x00\x03\x04host\x00\x01";
    let server = proxy(vec![(b"\x05\x01\x02", b"\x05\x02"), login, (CONNECT, bound)]).await;
    let mut link = open(&server, None).await.unwrap();
    assert_eq!(say(&mut link, b"hello").await, b"hello");
    let mut server =
        proxy(vec![(b"\x05\x01\x00", b"\x05\x00"), (CONNECT, b"\x05\x00\x00\x01\x7f\x00\x00\x01\x00\x01")]).await;
    server.proxy.as_mut().unwrap().username = None;
    server.proxy.as_mut().unwrap().password = None;
    let mut link = open(&server, None).await.unwrap();
    assert_eq!(say(&mut link, b"hello").await, b"hello");
}

#[tokio::test]
async fn socks5_failures_report_reason() {
    let login = (&b"\x05\x01\x02"[..], &b"\x05\x02"[..]);
    for (script, expected) in [
        (vec![(&b"\x05\x01\x02"[..], &b"\x05\xff"[..])], "does not support password authentication"),
        (vec![(&b"\x05\x01\x02"[..], &b"HT"[..])], "invalid SOCKS5 proxy response"),
        (vec![login, (b"\x01\x02me\x02pw", b"\x01\x01")], "rejected the user name or password"),
        (vec![login, (b"\x01\x02me\x02pw", b"\x01\x00"), (CONNECT, b"\x05\x05\x00\x01")], "destination refused"),
    ] {
        let why = refused(&proxy(script).await).await;
        assert!(why.starts_with("failed to connect through proxy 127.0.0.1:") && why.contains(expected), "{why}");
    }
}
