//! Order in which bytes arrive at the broker, regardless of when the tasks of their connections run.
//!
//! Connections that become readable together are polled in any order and by several threads. The event loop calls their
//! wakers in the order of the bytes, so the wakers take the numbers, from the moment when a connection is accepted.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

/// Last number in the order of arrival.
#[derive(Debug, Default)]
pub(crate) struct Order(AtomicU64);

impl Order {
    /// Returns the number of an event that happens now.
    pub(crate) fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// Numbers of a connection in the order of arrival. Later events have higher numbers.
#[derive(Debug)]
pub(crate) struct Arrival {
    order: Arc<Order>,
    /// Number of the connection itself.
    pub(crate) accepted: u64,
    last: AtomicU64,
}

/// Waker that records when it is called.
struct Noting {
    arrival: Arc<Arrival>,
    task: Waker,
}

impl Wake for Noting {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.arrival.note();
        self.task.wake_by_ref();
    }
}

impl Arrival {
    /// Numbers a connection that was just accepted.
    pub(crate) fn new(order: &Arc<Order>) -> Arc<Self> {
        let accepted = order.next();
        Arc::new(Self { order: Arc::clone(order), accepted, last: AtomicU64::new(accepted) })
    }

    /// Returns the number of the response to CONNECT, which is sent now.
    pub(crate) fn answered(&self) -> u64 {
        self.order.next()
    }

    fn note(&self) {
        self.last.store(self.order.next(), Ordering::Relaxed);
    }

    /// Returns the number of the last bytes for which a read has waited.
    pub(crate) fn last(&self) -> u64 {
        self.last.load(Ordering::Relaxed)
    }

    /// Records when a stream becomes readable before its task runs.
    pub(crate) fn note_when<T>(self: &Arc<Self>, is_readable: impl FnOnce(&mut Context<'_>) -> Poll<T>) {
        let waker = Waker::from(Arc::new(Noting { arrival: Arc::clone(self), task: Waker::noop().clone() }));
        // The poll registers the waker; its result does not matter.
        let _ = is_readable(&mut Context::from_waker(&waker));
    }

    /// Runs a future that reads, and records when the awaited bytes arrive.
    pub(crate) async fn note_in<F: Future>(self: &Arc<Self>, reads: F) -> F::Output {
        let mut reads = pin!(reads);
        let mut noting: Option<Arc<Noting>> = None;
        poll_fn(|cx| {
            let known = noting.take().filter(|noting| noting.task.will_wake(cx.waker()));
            let anew = || Arc::new(Noting { arrival: Arc::clone(self), task: cx.waker().clone() });
            let waker = Waker::from(Arc::clone(noting.insert(known.unwrap_or_else(anew))));
            reads.as_mut().poll(&mut Context::from_waker(&waker))
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, duplex},
        task::yield_now,
    };

    use super::*;

    /// Tasks may run in another order than they were woken. Their numbers follow the order of the bytes.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn places_go_by_the_order_of_the_bytes() {
        let order = Arc::new(Order::default());
        let mut writers = Vec::new();
        let mut readers = Vec::new();
        for _ in 0..5 {
            let (near, mut far) = duplex(16);
            let arrival = Arrival::new(&order);
            writers.push(near);
            readers.push(tokio::spawn(async move {
                arrival.note_in(far.read_u8()).await.unwrap();
                arrival.last()
            }));
        }
        let writing = tokio::spawn(async move {
            for _ in 0..100 {
                yield_now().await; // the readers begin to wait
            }
            for writer in &mut writers {
                writer.write_all(b"x").await.unwrap();
            }
            writers
        });
        let _open = writing.await.unwrap();
        let mut places = Vec::new();
        for reader in readers {
            places.push(reader.await.unwrap());
        }
        assert!(places.is_sorted() && places.first() > Some(&5), "{places:?}");
    }
}
