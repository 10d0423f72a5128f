//! Applications that join a cluster over TCP using a join string.

use std::{
    net::{SocketAddr, TcpListener},
    time::Duration,
};

use primer::{Node, error::StartError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const SECRET: &str = "the secret of the cluster";
const WRONG_SECRET: &str = "a secret with a mistake";

fn free_address() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap()
}

async fn join(own: SocketAddr, secret: &str, seeds: &[SocketAddr]) -> Result<Node, StartError> {
    let seeds: Vec<String> = seeds.iter().map(ToString::to_string).collect();
    Node::builder().cluster_bind(own).join(&format!("{secret}@{}", seeds.join(","))).start().await
}

#[tokio::test]
async fn start_fails_only_if_no_responding_seed_accepts_secret() {
    // Both nodes stay alone, because nothing is listening at their seed.
    let [member_at, stranger_at] = [free_address(), free_address()];
    let nobody = ["127.0.0.1:1".parse().unwrap()];
    let (member, stranger) = tokio::join!(join(member_at, SECRET, &nobody), join(stranger_at, WRONG_SECRET, &nobody));
    let [member, stranger] = [member.unwrap(), stranger.unwrap()];

    let both = [stranger_at, member_at];
    let (refused, accepted) =
        tokio::join!(join(free_address(), WRONG_SECRET, &both[1..]), join(free_address(), SECRET, &both));
    let error = refused.unwrap_err();
    assert!(matches!(&error, StartError::SecretRefused { address } if *address == member_at.to_string()), "{error}");

    for node in [accepted.unwrap(), member, stranger] {
        node.shutdown(Duration::ZERO).await;
    }
}

/// Proxies one connection to `node` until the dialer has finished its side of the TLS handshake, then drops it.
async fn proxy_until_tls_done(listener: tokio::net::TcpListener, node: SocketAddr) {
    let (mut dialler, _) = listener.accept().await.unwrap();
    drop(listener);
    let mut onward = tokio::net::TcpStream::connect(node).await.unwrap();
    let mut bytes = [0; 16_384];
    let hello_len = dialler.read(&mut bytes).await.unwrap();
    onward.write_all(&bytes[..hello_len]).await.unwrap();
    let (mut from_dialler, mut to_dialler) = dialler.split();
    tokio::select! {
        _ = tokio::io::copy(&mut onward, &mut to_dialler) => {}
        _ = from_dialler.read(&mut bytes) => {}
    }
}

/// A node that dies during the handshake closes the connection, just like one that rejects the secret.
#[tokio::test]
async fn seed_dying_during_handshake_does_not_fail_start() {
    let member_at = free_address();
    let member = join(member_at, SECRET, &["127.0.0.1:1".parse().unwrap()]).await.unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let seeds = [listener.local_addr().unwrap()];
    let (started, ()) = tokio::join!(join(free_address(), SECRET, &seeds), proxy_until_tls_done(listener, member_at));
    for node in [started.unwrap(), member] {
        node.shutdown(Duration::ZERO).await;
    }
}
