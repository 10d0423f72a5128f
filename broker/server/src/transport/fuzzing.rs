//! Fuzz targets for the transport parsers. Each panics if its parser misbehaves. The fuzzers themselves are in
//! `tests/fuzz`.

use primer_dial::tls::X509V1Verifier;
use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::io::{AsyncRead, AsyncReadExt, join, sink};

use super::{ClientName, tls::fragments, websocket};
use crate::options::WebSocketOptions;

const UPGRADE: &[u8] = b"GET /mqtt HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n";

/// Treats the input as a WebSocket client's upgrade request.
pub fn websocket_handshake(data: &[u8]) {
    mqtt_bytes(data, 64);
}

/// Treats the input as a WebSocket client's frames. The decoded content must not depend on the read size.
pub fn websocket_frames(data: &[u8]) {
    let read =
        |read_bytes| mqtt_bytes(AsyncReadExt::chain(UPGRADE, data), read_bytes).expect("the upgrade request is valid");
    let whole = read(4096);
    assert!(whole.len() <= data.len());
    assert_eq!(whole, read(1));
}

/// Treats the input as a TLS client's first record.
pub fn client_hello(data: &[u8]) {
    assert!(matches!(fragments::requested_fragment_len(data), None | Some(512 | 1024 | 2048 | 4096)));
}

/// Treats the input as a client certificate, and also as its CA and that CA's revocation list.
pub fn certificate(data: &[u8]) {
    let der = CertificateDer::from(data.to_vec());
    let algorithms = primer_dial::tls::default_provider().signature_verification_algorithms;
    let verifier = X509V1Verifier { authorities: vec![der.clone()], revoked: vec![data.to_vec().into()], algorithms };
    let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(1_800_000_000));
    assert!(
        !matches!(verifier.verify(&der, now), Some(Ok(()))),
        "the same bytes cannot be both a CRL and a certificate"
    );
    if let Ok(name) = ClientName::of(data) {
        assert!(!name.subject.contains('\0'), "RFC 4514 requires U+0000 to be escaped");
    }
}

/// Returns the bytes a listener reads from a client until EOF or an error, or `None` if the handshake fails.
fn mqtt_bytes(client: impl AsyncRead + Unpin, read_bytes: usize) -> Option<Vec<u8>> {
    let options = WebSocketOptions { path: "/mqtt".to_owned(), origins: vec!["https://example.org".to_owned()] };
    let reading = async {
        let mut socket = websocket::accept(join(client, sink()), &options).await.ok()?;
        let mut all = Vec::new();
        let mut buffer = vec![0; read_bytes];
        while let Ok(len @ 1..) = socket.read(&mut buffer).await {
            all.extend(buffer.iter().take(len));
        }
        Some(all)
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    runtime.block_on(reading)
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;

    /// Runs a target on each file in its corpus, on every prefix of it, and on every single-bit flip.
    fn run(name: &str, target: fn(&[u8])) {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fuzz/corpus").join(name);
        for file in fs::read_dir(corpus).unwrap() {
            let mut bytes = fs::read(file.unwrap().path()).unwrap();
            target(&bytes);
            for at in 0..bytes.len() {
                target(&bytes[..at]);
                for bit in 0..8 {
                    bytes[at] ^= 1 << bit;
                    target(&bytes);
                    bytes[at] ^= 1 << bit;
                }
            }
        }
    }

    #[test]
    fn parsers_survive_corpus_mutations() {
        run("websocket_handshake", websocket_handshake);
        run("websocket_frames", websocket_frames);
        run("client_hello", client_hello);
        run("certificate", certificate);
    }
}
