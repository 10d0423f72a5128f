//! Fuzz targets for the parsers of the transports. Each panics if its parser is wrong. `tests/fuzz` has the programs.

use primer_dial::tls::Version1;
use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::io::{AsyncRead, AsyncReadExt, join, sink};

use super::{ClientName, tls::fragments, websocket};
use crate::options::WebSocketOptions;

const UPGRADE: &[u8] = b"GET /mqtt HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n";

/// Takes the bytes for the request of a WebSocket client.
pub fn websocket_handshake(data: &[u8]) {
    mqtt_bytes(data, 64);
}

/// Takes the bytes for the frames of a WebSocket client. Their content must not depend on the size of the reads.
pub fn websocket_frames(data: &[u8]) {
    let read = |read_bytes| mqtt_bytes(AsyncReadExt::chain(UPGRADE, data), read_bytes).expect("a valid request");
    let whole = read(4096);
    assert!(whole.len() <= data.len());
    assert_eq!(whole, read(1));
}

/// Takes the bytes for the first record of a TLS client.
pub fn client_hello(data: &[u8]) {
    assert!(matches!(fragments::asked_for(data), None | Some(512 | 1024 | 2048 | 4096)));
}

/// Takes the bytes for the certificate of a client, and for its authority and that one's revocation list.
pub fn certificate(data: &[u8]) {
    let der = CertificateDer::from(data.to_vec());
    let algorithms = primer_dial::tls::default_provider().signature_verification_algorithms;
    let verifier = Version1 { authorities: vec![der.clone()], revoked: vec![data.to_vec().into()], algorithms };
    let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(1_800_000_000));
    assert!(!matches!(verifier.verify(&der, now), Some(Ok(()))), "no revocation list is a certificate");
    if let Ok(name) = ClientName::of(data) {
        assert!(!name.subject.contains('\0'), "RFC 4514 escapes U+0000");
    }
}

/// Returns what a listener reads from a client until the end or a fault; `None` if the handshake fails.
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

    /// Runs a target on each file of its corpus, on each beginning of it, and on each change of one bit.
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
    fn no_neighbour_of_the_corpus_breaks_a_parser() {
        run("websocket_handshake", websocket_handshake);
        run("websocket_frames", websocket_frames);
        run("client_hello", client_hello);
        run("certificate", certificate);
    }
}
