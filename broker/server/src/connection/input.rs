//! Reads from a connection's stream, and decides which input should yield to other connections.

use std::{
    cell::Cell,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
};

use primer::frontend::memory::Charge;
use tokio::{
    io::{AsyncRead, ReadBuf},
    runtime::{Handle, RuntimeFlavor},
};

use crate::{
    limits::YIELD_BYTES_MAX,
    session::{disconnect_reason::ConnectionEnd, user_budget::TenantAccount},
};

/// The PUBLISH packet type, found in the high nibble of a packet's first byte.
const PUBLISH: u8 = 3;

/// Memory charges for input, against the node's and the tenant's budgets.
#[derive(Debug, Default)]
pub(super) struct InputCharges {
    pub(super) node: Charge,
    pub(super) tenant: TenantAccount,
    /// Length of the last large packet, until the store and the other nodes have accepted it.
    pub(super) unacknowledged: usize,
    /// Keeps the last large packet in the hub's `recent_packets` while it is in transit.
    pub(super) recent: Option<Arc<usize>>,
}

thread_local! {
    /// Number of connections whose input has woken them on this worker since it last ran a connection.
    static READABLE: Cell<u32> = const { Cell::new(0) };
}

/// Wakes a connection's task when input arrives, and counts it in [`READABLE`].
struct CountingWaker(Waker);

impl Wake for CountingWaker {
    fn wake(self: Arc<Self>) {
        READABLE.set(READABLE.get().saturating_add(1));
        self.0.wake_by_ref();
    }
}

/// Returns the waker that a connection's task must use for reading.
pub(super) fn read_waker(task: &Waker) -> Waker {
    match Handle::current().runtime_flavor() {
        // This runtime runs tasks in the order in which they were woken.
        RuntimeFlavor::CurrentThread => task.clone(),
        _ => Arc::new(CountingWaker(task.clone())).into(),
    }
}

/// Returns true if other connections became readable before the caller, and have not run yet. Tokio's workers run the
/// most recently woken task first (docs/design/broker.md#scheduling). Call this once, at the start of each turn.
pub(super) fn is_overtaking() -> bool {
    READABLE.take() > 1
}

/// Returns true for short input that starts with a publish, which must not overtake another client's SUBSCRIBE.
/// High-volume publishers are not delayed.
pub(super) fn should_yield_to_others(bytes: &[u8]) -> bool {
    bytes.len() <= YIELD_BYTES_MAX && bytes.first().is_some_and(|first| first >> 4 == PUBLISH)
}

/// Reads once. Both EOF and an error close the connection.
pub(super) fn poll_read<S: AsyncRead + Unpin>(
    stream: &mut S,
    waker: &Waker,
    buffer: &mut ReadBuf<'_>,
) -> Poll<Result<usize, ConnectionEnd>> {
    match Pin::new(stream).poll_read(&mut Context::from_waker(waker), buffer) {
        Poll::Pending => Poll::Pending,
        Poll::Ready(Ok(())) if buffer.filled().is_empty() => {
            Poll::Ready(Err(ConnectionEnd::lost("connection closed by client")))
        }
        Poll::Ready(Ok(())) => Poll::Ready(Ok(buffer.filled().len())),
        Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {
            waker.wake_by_ref();
            Poll::Pending
        }
        Poll::Ready(Err(error)) => Poll::Ready(Err(ConnectionEnd::lost(error.to_string()))),
    }
}
