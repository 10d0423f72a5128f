//! Permits for CPU-intensive work. The next permit goes to the address that has gone longest without one, and within
//! that address, to the newest request.
//!
//! When there are more requests than can be served and every client eventually times out, FIFO order would make every
//! client wait until just before it gives up. With this order, most clients don't wait at all, and an address that
//! floods requests does not delay other addresses.

use std::{net::IpAddr, sync::Arc};

use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// A fixed number of permits.
#[derive(Debug)]
pub(crate) struct CpuPermits(Mutex<PermitState>);

#[derive(Debug)]
struct PermitState {
    free: usize,
    /// Waiting requests in order of arrival.
    waiting: Vec<(IpAddr, oneshot::Sender<CpuPermit>)>,
    /// When each address last received a permit, measured in permits issued.
    served: HashMap<IpAddr, u64>,
    count: u64,
}

/// Maximum number of addresses in `served`. The map is cleared when it is full.
const SERVED_MAX: usize = 4_096;

impl PermitState {
    fn note(&mut self, address: IpAddr) {
        if self.served.len() >= SERVED_MAX {
            self.served.clear();
        }
        self.count += 1;
        self.served.insert(address, self.count);
    }

    /// Removes the next request from the queue.
    fn next(&mut self) -> Option<oneshot::Sender<CpuPermit>> {
        self.waiting.retain(|(_, sender)| !sender.is_closed()); // cancelled requests
        let last = |address: &IpAddr| self.served.get(address).copied().unwrap_or(0);
        // If several requests tie on the age of their address's last permit, the newest goes first.
        let next = self.waiting.iter().enumerate().rev().min_by_key(|(_, (address, _))| last(address));
        let (address, next) = self.waiting.remove(next?.0);
        self.note(address);
        Some(next)
    }
}

/// A permit, released when dropped.
#[derive(Debug)]
pub(crate) struct CpuPermit(Arc<CpuPermits>);

impl CpuPermits {
    pub(crate) fn new(permits: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(PermitState { free: permits, waiting: Vec::new(), served: HashMap::new(), count: 0 })))
    }

    /// Waits for a permit. The caller must apply a timeout.
    pub(crate) async fn permit(self: &Arc<Self>, address: IpAddr) -> CpuPermit {
        loop {
            let asked = {
                let mut state = self.0.lock();
                if state.free > 0 {
                    state.free -= 1;
                    state.note(address);
                    return CpuPermit(Arc::clone(self));
                }
                let (asker, asked) = oneshot::channel();
                state.waiting.push((address, asker));
                asked
            };
            if let Ok(permit) = asked.await {
                return permit;
            }
        }
    }
}

impl Drop for CpuPermit {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        let Some(next) = state.next() else {
            state.free += 1;
            return;
        };
        drop(state);
        // If the request was just canceled, the permit is dropped and thereby released.
        let _ = next.send(Self(Arc::clone(&self.0)));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn permits_go_to_starved_address_then_newest_live_request() {
        let permits = CpuPermits::new(1);
        let [here, there] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        let first = permits.permit(here).await;
        let order = Arc::new(Mutex::new(Vec::new()));
        let mut askers = Vec::new();
        for number in 0..4 {
            let permits = Arc::clone(&permits);
            let order = Arc::clone(&order);
            askers.push(tokio::spawn(async move {
                let permit = permits.permit(if number == 0 { there } else { here }).await;
                order.lock().push(number);
                drop(permit);
            }));
            tokio::task::yield_now().await;
        }
        askers.remove(2).abort();
        tokio::task::yield_now().await;
        assert!(timeout(Duration::from_millis(1), permits.permit(here)).await.is_err(), "all permits must be in use");
        drop(first);
        for asker in askers {
            asker.await.unwrap();
        }
        assert_eq!(*order.lock(), [0, 3, 1], "the other address must go first, then the newest request");
        let state = permits.0.lock();
        assert_eq!((state.free, state.waiting.len()), (1, 0));
    }
}
