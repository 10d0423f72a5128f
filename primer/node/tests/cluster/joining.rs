//! Programs that join a cluster by its line, over TCP.

use std::{
    net::{SocketAddr, TcpListener},
    time::Duration,
};

use primer::{Node, error::StartError};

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
async fn a_start_fails_only_if_the_secret_is_refused_and_nobody_accepts_it() {
    // Each of the two is alone: nobody listens at its seed.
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
