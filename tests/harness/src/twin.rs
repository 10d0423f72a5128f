//! Adds a second node to every test broker when `PRIMER_TEST_TWIN` is set.
//!
//! A test's clients are then spread across the two nodes of one cluster, and each client ID sticks to its node. Tests
//! that only observe clients pass just as they do with a single broker.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{Mutex, MutexGuard, PoisonError},
};

use crate::port::free_port;

/// Second nodes, keyed by the first node's port.
static TWINS: Mutex<Option<HashMap<u16, Twin>>> = Mutex::new(None);

#[derive(Debug)]
struct Twin {
    port: u16,
    /// Client IDs, in order of first connection.
    clients: Vec<String>,
}

fn twins() -> MutexGuard<'static, Option<HashMap<u16, Twin>>> {
    TWINS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns true if brokers get a second node.
#[must_use]
pub fn has_twins() -> bool {
    std::env::var_os("PRIMER_TEST_TWIN").is_some()
}

/// Returns the arguments that join two nodes into a cluster.
pub(crate) fn arguments() -> [[String; 4]; 2] {
    let ports = [free_port(), free_port()];
    // The second node is not a seed, because it fails to start if the test has a data directory, which only one node
    // can lock.
    let join = format!("a secret for the tests@127.0.0.1:{}", ports[0]);
    ports.map(|port| ["--join".into(), join.clone(), "--cluster-bind".into(), format!("127.0.0.1:{port}")])
}

/// Records a broker's second node.
pub(crate) fn note(first: u16, second: u16) {
    twins().get_or_insert_default().insert(first, Twin { port: second, clients: Vec::new() });
}

/// Returns the node that a client should connect to. New clients alternate between the two.
pub(crate) fn node_for(addr: SocketAddr, id: &str) -> SocketAddr {
    let mut twins = twins();
    let Some(twin) = twins.as_mut().and_then(|twins| twins.get_mut(&addr.port())) else { return addr };
    let index = twin.clients.iter().position(|known| known == id && !id.is_empty()).unwrap_or_else(|| {
        twin.clients.push(id.to_owned());
        twin.clients.len() - 1
    });
    if index % 2 == 0 { addr } else { SocketAddr::new(addr.ip(), twin.port) }
}
