//! Permits for CPU-intensive work. The next permit goes to the address that has had none for the longest time, and
//! there to the newest request.
//!
//! If there are more requests than can be served, and every client gives up after a while, first come, first served
//! would make all clients wait until just before they give up. With this order, most clients do not wait at all, and an
//! address with endless requests does not delay other addresses.

use std::{net::IpAddr, sync::Arc};

use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// A fixed number of permits.
#[derive(Debug)]
pub(crate) struct NewestFirst(Mutex<PermitState>);

#[derive(Debug)]
struct PermitState {
    free: usize,
    /// Waiting requests in order of arrival.
    waiting: Vec<(IpAddr, oneshot::Sender<Permit>)>,
    /// Time of the last permit of each address, as a count of all permits.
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
    fn next(&mut self) -> Option<oneshot::Sender<Permit>> {
        self.waiting.retain(|(_, one)| !one.is_closed()); // cancelled requests
        let last = |address: &IpAddr| self.served.get(address).copied().unwrap_or(0);
        // Of requests with the same age of the last permit, the newest is next.
        let next = self.waiting.iter().enumerate().rev().min_by_key(|(_, (address, _))| last(address));
        let (address, next) = self.waiting.remove(next?.0);
        self.note(address);
        Some(next)
    }
}

/// A permit, which is returned when dropped.
#[derive(Debug)]
pub(crate) struct Permit(Arc<NewestFirst>);

impl NewestFirst {
    pub(crate) fn new(permits: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(PermitState { free: permits, waiting: Vec::new(), served: HashMap::new(), count: 0 })))
    }

    /// Waits for a permit. The caller limits the time.
    pub(crate) async fn permit(self: &Arc<Self>, address: IpAddr) -> Permit {
        loop {
            let asked = {
                let mut state = self.0.lock();
                if state.free > 0 {
                    state.free -= 1;
                    state.note(address);
                    return Permit(Arc::clone(self));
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

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        let Some(next) = state.next() else {
            state.free += 1;
            return;
        };
        drop(state);
        // If the request is cancelled at this moment, the permit is dropped and returned.
        let _ = next.send(Self(Arc::clone(&self.0)));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn the_newest_has_the_next_and_who_gives_up_takes_none() {
        let permits = NewestFirst::new(1);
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
        assert!(timeout(Duration::from_millis(1), permits.permit(here)).await.is_err(), "all are taken");
        drop(first);
        for asker in askers {
            asker.await.unwrap();
        }
        assert_eq!(*order.lock(), [0, 3, 1], "the other address first, then the newest");
        let state = permits.0.lock();
        assert_eq!((state.free, state.waiting.len()), (1, 0));
    }
}
