//! Tracks the order in which bytes arrive at the broker, regardless of when each connection's task runs.
//!
//! Connections that become readable together are polled in any order, on several threads. The event loop calls their
//! wakers in arrival order, though, so the wakers assign the sequence numbers, starting when a connection is accepted.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

/// The last sequence number assigned.
#[derive(Debug, Default)]
pub(crate) struct ArrivalCounter(AtomicU64);

impl ArrivalCounter {
    /// Returns the sequence number for an event happening now.
    pub(crate) fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// A connection's arrival sequence numbers. Later events have higher numbers.
#[derive(Debug)]
pub(crate) struct ConnectionArrival {
    order: Arc<ArrivalCounter>,
    /// The sequence number assigned when the connection was accepted.
    pub(crate) accepted: u64,
    last: AtomicU64,
}

/// A waker that records when it is called.
struct RecordingWaker {
    arrival: Arc<ConnectionArrival>,
    task: Waker,
}

impl Wake for RecordingWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.arrival.note();
        self.task.wake_by_ref();
    }
}

impl ConnectionArrival {
    /// Assigns a sequence number to a newly accepted connection.
    pub(crate) fn new(order: &Arc<ArrivalCounter>) -> Arc<Self> {
        let accepted = order.next();
        Arc::new(Self { order: Arc::clone(order), accepted, last: AtomicU64::new(accepted) })
    }

    /// Returns the sequence number for a CONNECT response being sent now.
    pub(crate) fn answered(&self) -> u64 {
        self.order.next()
    }

    fn note(&self) {
        self.last.store(self.order.next(), Ordering::Relaxed);
    }

    /// Returns the sequence number of the last bytes that a read waited for.
    pub(crate) fn last(&self) -> u64 {
        self.last.load(Ordering::Relaxed)
    }

    /// Records when a stream becomes readable before its task runs.
    pub(crate) fn record_when_readable<T>(self: &Arc<Self>, is_readable: impl FnOnce(&mut Context<'_>) -> Poll<T>) {
        let waker = Waker::from(Arc::new(RecordingWaker { arrival: Arc::clone(self), task: Waker::noop().clone() }));
        // The poll registers the waker; its result does not matter.
        let _ = is_readable(&mut Context::from_waker(&waker));
    }

    /// Runs a read future, and records when the bytes it is waiting for arrive.
    pub(crate) async fn record_arrivals_during<F: Future>(self: &Arc<Self>, reads: F) -> F::Output {
        let mut reads = pin!(reads);
        let mut recorder: Option<Arc<RecordingWaker>> = None;
        poll_fn(|cx| {
            let known = recorder.take().filter(|recorder| recorder.task.will_wake(cx.waker()));
            let new_waker = || Arc::new(RecordingWaker { arrival: Arc::clone(self), task: cx.waker().clone() });
            let waker = Waker::from(Arc::clone(recorder.insert(known.unwrap_or_else(new_waker))));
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

    /// Tasks may not run in the order they were woken, but their sequence numbers follow the order of the bytes.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn sequence_numbers_follow_byte_arrival_order() {
        let order = Arc::new(ArrivalCounter::default());
        let mut writers = Vec::new();
        let mut readers = Vec::new();
        for _ in 0..5 {
            let (near, mut far) = duplex(16);
            let arrival = ConnectionArrival::new(&order);
            writers.push(near);
            readers.push(tokio::spawn(async move {
                arrival.record_arrivals_during(far.read_u8()).await.unwrap();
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
