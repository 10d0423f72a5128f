//! Tests the responses to various raw requests.

use tokio::io::duplex;

use super::*;

const GOOD: &str = "GET /mqtt HTTP/1.1\r\nHost: broker\r\nUpgrade: websocket\r\nConnection: keep-alive, Upgrade\r\n\
                    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
                    Sec-WebSocket-Protocol: mqtt\r\n\r\n";

/// Sends the request in chunks of the given length. Returns the response and the server's result.
async fn send_request_in_chunks(
    request: &[u8],
    piece: usize,
    options: &WebSocketOptions,
) -> (String, Result<(), WebSocketError>) {
    let (client, server) = duplex(1024);
    let (mut read, mut write) = tokio::io::split(client);
    let asking = async {
        for piece in request.chunks(piece) {
            if write.write_all(piece).await.is_err() {
                break;
            }
        }
        let mut answer = Vec::new();
        read.read_to_end(&mut answer).await.unwrap();
        write.shutdown().await.unwrap();
        String::from_utf8(answer).unwrap()
    };
    let serving = async { accept(server, options).await.map(drop) };
    tokio::join!(asking, serving)
}

async fn send_request(request: &str) -> (String, Result<(), WebSocketError>) {
    send_request_in_chunks(request.as_bytes(), request.len(), &WebSocketOptions::default()).await
}

/// Sends a request that should be rejected. Returns the response and the error.
async fn refused(request: &str) -> (String, WebSocketError) {
    let (answer, served) = send_request(request).await;
    assert!(answer.contains("Connection: close\r\n"), "{answer}");
    let length: usize = answer.split("Content-Length: ").nth(1).unwrap().split("\r\n").next().unwrap().parse().unwrap();
    let body = answer.split_once("\r\n\r\n").unwrap().1;
    assert_eq!(body.len(), length);
    (answer, served.unwrap_err())
}

#[tokio::test]
async fn valid_request_gets_accept_key_and_subprotocol() {
    let (answer, served) = send_request(GOOD).await;
    served.unwrap();
    assert!(answer.starts_with("HTTP/1.1 101 Switching Protocols\r\n"), "{answer}");
    let answer = answer.to_ascii_lowercase();
    assert!(answer.contains("sec-websocket-accept: s3pplmbitxaq9kygzzhzrbk+xoo="), "{answer}");
    assert!(answer.contains("sec-websocket-protocol: mqtt\r\n"), "{answer}");
}

#[tokio::test]
async fn request_in_small_chunks_is_accepted() {
    for piece in [1, 2, 3, 7] {
        let (answer, served) = send_request_in_chunks(GOOD.as_bytes(), piece, &WebSocketOptions::default()).await;
        served.unwrap();
        assert!(answer.starts_with("HTTP/1.1 101 "), "{answer}");
    }
}

#[tokio::test]
async fn query_string_is_ignored_in_path() {
    let (answer, _) = send_request(&GOOD.replace("/mqtt HTTP", "/mqtt?token=1 HTTP")).await;
    assert!(answer.starts_with("HTTP/1.1 101 "), "{answer}");
}

#[tokio::test]
async fn compression_is_not_negotiated() {
    let offer = "Sec-WebSocket-Extensions: permessage-deflate; client_max_window_bits\r\n\r\n";
    let (answer, _) = send_request(&GOOD.replace("mqtt\r\n\r\n", &format!("mqtt\r\n{offer}"))).await;
    assert!(answer.starts_with("HTTP/1.1 101 ") && !answer.to_ascii_lowercase().contains("extensions"), "{answer}");
}

#[tokio::test]
async fn preferred_subprotocol_is_selected() {
    let lines = "mqttv3.1, other\r\nsec-websocket-protocol: mqtt\r\n\r\n";
    let cases = [("other, mqttv3.1\r\n\r\n", "mqttv3.1"), ("mqttv3.1 , mqtt\r\n\r\n", "mqtt"), (lines, "mqtt")];
    for (offered, chosen) in cases {
        let (answer, served) = send_request(&GOOD.replace("mqtt\r\n\r\n", offered)).await;
        served.unwrap();
        let wanted = format!("sec-websocket-protocol: {chosen}\r\n");
        assert!(answer.to_ascii_lowercase().contains(&wanted), "{offered}: {answer}");
    }
}

#[tokio::test]
async fn missing_mqtt_subprotocol_is_rejected() {
    for request in [GOOD.replace("Sec-WebSocket-Protocol: mqtt\r\n", ""), GOOD.replace("l: mqtt", "l: chat, MQTTX")] {
        let (answer, error) = refused(&request).await;
        assert!(answer.starts_with("HTTP/1.1 400 ") && answer.contains("Sec-WebSocket-Protocol: mqtt"), "{answer}");
        assert!(matches!(error, WebSocketError::NoSubprotocol(_)), "{error}");
    }
}

#[tokio::test]
async fn unknown_path_returns_404() {
    for path in ["/", "/mqtt/", "/MQTT", "/other"] {
        let (answer, error) = refused(&GOOD.replace("/mqtt HTTP", &format!("{path} HTTP"))).await;
        assert!(answer.starts_with("HTTP/1.1 404 ") && answer.contains("available at /mqtt"), "{answer}");
        assert!(matches!(error, WebSocketError::WrongPath(asked) if asked == path));
    }
}

#[tokio::test]
async fn origin_allowlist_is_enforced() {
    let options = WebSocketOptions { origins: vec!["https://good.example".to_owned()], ..WebSocketOptions::default() };
    let from = |origin: &str| GOOD.replace("Host:", &format!("Origin: {origin}\r\nHost:"));
    for origin in ["https://good.example", "HTTPS://Good.Example"] {
        let (answer, _) = send_request_in_chunks(from(origin).as_bytes(), 4096, &options).await;
        assert!(answer.starts_with("HTTP/1.1 101 "), "{origin}: {answer}");
    }
    for origin in ["http://good.example", "https://good.example.evil.example", "null", ""] {
        let (answer, served) = send_request_in_chunks(from(origin).as_bytes(), 4096, &options).await;
        assert!(answer.starts_with("HTTP/1.1 403 "), "{origin}: {answer}");
        assert!(matches!(served, Err(WebSocketError::WrongOrigin(_))), "{origin}");
    }
    let (answer, _) = send_request_in_chunks(GOOD.as_bytes(), 4096, &options).await;
    assert!(answer.starts_with("HTTP/1.1 101 "), "non-browser client: {answer}");
}

#[tokio::test]
async fn plain_http_request_gets_explanation() {
    let (answer, error) = refused("GET /mqtt HTTP/1.1\r\nHost: broker\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.1 426 ") && answer.contains("Upgrade: websocket\r\n"), "{answer}");
    assert!(answer.contains("This is the Primer MQTT broker."), "{answer}");
    assert!(error.to_string().contains("missing Upgrade header"), "{error}");
}

#[tokio::test]
async fn invalid_requests_get_specific_errors() {
    let cases = [
        (GOOD.replace("GET ", "POST "), "405 ", "GET"),
        (GOOD.replace("HTTP/1.1", "HTTP/1.0"), "400 ", "HTTP version"),
        (GOOD.replace("HTTP/1.1", "HTTQ/9"), "400 ", ""),
        (GOOD.replace("keep-alive, Upgrade", "keep-alive"), "400 ", "Connection"),
        (GOOD.replace("Upgrade: websocket", "Upgrade: h2c"), "400 ", "Upgrade"),
        (GOOD.replace("Version: 13", "Version: 8"), "426 ", "13"),
        (GOOD.replace("dGhlIHNhbXBsZSBub25jZQ==", "short"), "400 ", "Key"),
        (GOOD.replace("Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n", ""), "400 ", "Key"),
        (format!("{GOOD}\u{1}"), "400 ", "unexpected data after the request headers"),
        (format!("GET /mqtt HTTP/1.1\r\n{}\r\n", "A: b\r\n".repeat(200)), "400 ", "headers"),
    ];
    for (request, status, expected) in cases {
        let (answer, error) = refused(&request).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{answer}");
        assert!(answer.contains(expected), "{answer}");
        assert!(matches!(error, WebSocketError::NotWebSocket(_)), "{error}");
    }
}

#[tokio::test]
async fn oversized_headers_return_431() {
    for line in ["A: ", ""] {
        let request = format!("GET /mqtt HTTP/1.1\r\n{line}{}", "x".repeat(WEBSOCKET_HEAD_BYTES_MAX));
        let (answer, error) = refused(&request).await;
        assert!(answer.starts_with("HTTP/1.1 431 "), "{answer}");
        assert!(matches!(error, WebSocketError::TooLarge));
    }
}

#[tokio::test]
async fn non_http_input_is_identified_without_response() {
    let cases: [(&[u8], &str); 4] = [
        (b"\x10\x0c\0\x04MQTT\x04\x02\0\x3c\0\0", "plain MQTT"),
        (&[0x16, 3, 1, 2, 0, 1, 0], "TLS handshake"),
        (b"\r\n\r\n\0\r\nQUIT\n\x21\x11", "PROXY"),
        (&[0xff; 600], "non-HTTP data"),
    ];
    for (bytes, expected) in cases {
        let (answer, served) = send_request_in_chunks(bytes, bytes.len(), &WebSocketOptions::default()).await;
        assert_eq!(answer, "");
        let error = served.unwrap_err();
        assert!(matches!(error, WebSocketError::NotHttp { received, .. } if received.contains(expected)), "{error}");
    }
}

#[tokio::test]
async fn disconnect_during_request_returns_closed() {
    let (mut client, server) = duplex(1024);
    client.write_all(&GOOD.as_bytes()[..50]).await.unwrap();
    drop(client);
    assert!(matches!(accept(server, &WebSocketOptions::default()).await, Err(WebSocketError::Closed)));
}
