//! DNS lookups for connections between nodes.
//!
//! A lookup blocks a thread and cannot be canceled, and a lost node is dialed every second. Without a limit of one
//! lookup per name, an unresponsive DNS server would use up the threads that also verify passwords.

use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc};

use tokio::{net::lookup_host, sync::Mutex};

/// Holds a lock for each name that is being looked up.
#[derive(Debug, Default)]
pub(super) struct Resolver(parking_lot::Mutex<BTreeMap<String, Arc<Mutex<()>>>>);

impl Resolver {
    /// Resolves `HOST:PORT`, after any earlier lookup of it has finished. Nothing is cached.
    pub(super) async fn resolve(&self, address: String) -> io::Result<Vec<SocketAddr>> {
        if let Ok(socket) = address.parse() {
            return Ok(vec![socket]);
        }
        let guard = self.lock_for(&address).lock_owned().await;
        // The task keeps the lock even if the caller times out.
        let lookup = crate::system::spawn(async move {
            let sockets = lookup_host(address).await.map(Vec::from_iter);
            drop(guard);
            sockets
        });
        lookup.await.map_err(io::Error::other)?
    }

    fn lock_for(&self, address: &str) -> Arc<Mutex<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(address.to_owned()).or_default())
    }
}
