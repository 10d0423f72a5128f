//! Reads from a connection's stream, and decides which input should yield to other connections.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use primer::frontend::memory::Charge;
use tokio::io::{AsyncRead, ReadBuf};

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

/// Returns true for short input that starts with a publish. When several connections become readable together, the
/// runtime polls the last one first, so without this check a publish could overtake another client's earlier SUBSCRIBE
/// (docs/design/broker.md#scheduling). High-volume publishers are not delayed.
pub(super) fn should_yield_to_others(bytes: &[u8]) -> bool {
    bytes.len() <= YIELD_BYTES_MAX && bytes.first().is_some_and(|first| first >> 4 == PUBLISH)
}

/// Reads once. Both EOF and an error close the connection.
pub(super) fn poll_read<S: AsyncRead + Unpin>(
    stream: &mut S,
    cx: &mut Context<'_>,
    buffer: &mut ReadBuf<'_>,
) -> Poll<Result<usize, ConnectionEnd>> {
    match Pin::new(stream).poll_read(cx, buffer) {
        Poll::Pending => Poll::Pending,
        Poll::Ready(Ok(())) if buffer.filled().is_empty() => {
            Poll::Ready(Err(ConnectionEnd::lost("connection closed by client")))
        }
        Poll::Ready(Ok(())) => Poll::Ready(Ok(buffer.filled().len())),
        Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {
            cx.waker().wake_by_ref();
            Poll::Pending
        }
        Poll::Ready(Err(error)) => Poll::Ready(Err(ConnectionEnd::lost(error.to_string()))),
    }
}
