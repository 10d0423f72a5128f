//! Second node for every broker of a test, with the variable `PRIMER_TEST_TWIN`.
//!
//! The clients of a test are then dealt over two nodes of one cluster. Each client identifier stays with its node. A
//! test that looks at clients alone passes as with one broker.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{Mutex, MutexGuard, PoisonError},
};

use crate::port::free_port;

/// Second nodes, by the port of the first.
static TWINS: Mutex<Option<HashMap<u16, Twin>>> = Mutex::new(None);

#[derive(Debug)]
struct Twin {
    port: u16,
    /// Clients in the order of their first connections.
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
    // The second node is no seed: it does not start if the test has a data directory, which only one node can lock.
    let join = format!("a secret for the tests@127.0.0.1:{}", ports[0]);
    ports.map(|port| ["--join".into(), join.clone(), "--cluster-bind".into(), format!("127.0.0.1:{port}")])
}

/// Records the second node of a broker.
pub(crate) fn note(first: u16, second: u16) {
    twins().get_or_insert_default().insert(first, Twin { port: second, clients: Vec::new() });
}

/// Returns the node for a client: the first one for every other client.
pub(crate) fn node_for(addr: SocketAddr, id: &str) -> SocketAddr {
    let mut twins = twins();
    let Some(twin) = twins.as_mut().and_then(|twins| twins.get_mut(&addr.port())) else { return addr };
    let place = twin.clients.iter().position(|known| known == id && !id.is_empty()).unwrap_or_else(|| {
        twin.clients.push(id.to_owned());
        twin.clients.len() - 1
    });
    if place % 2 == 0 { addr } else { SocketAddr::new(addr.ip(), twin.port) }
}
