//! One read from the stream of a connection, and the rule for input that lets other connections go first.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use primer::internal::frontend::Charge;
use tokio::io::{AsyncRead, ReadBuf};

use crate::{
    limits::YIELD_BYTES_MAX,
    session::{disconnect_reason::Ending, user_budget::TenantAccount},
};

/// Packet type of PUBLISH, in the upper half of a packet's first byte.
const PUBLISH: u8 = 3;

/// Charges for input, on the budgets of the node and of the client's tenant.
#[derive(Debug, Default)]
pub(super) struct InputCharges {
    pub(super) node: Charge,
    pub(super) tenant: TenantAccount,
    /// Length of the last large packet, until the store and the other nodes have accepted it.
    pub(super) unacknowledged: usize,
    /// Keeps the last large packet in the hub's `recent_packets` while it is in transit.
    pub(super) recent: Option<Arc<usize>>,
}

/// Returns true for short input that starts with a publish. If several connections become readable together, the
/// runtime polls the last one first. Without this check, a publish could overtake a SUBSCRIBE that another client had
/// sent earlier (docs/design/broker.md#scheduling). Clients that publish a lot are not delayed.
pub(super) fn lets_others_first(bytes: &[u8]) -> bool {
    bytes.len() <= YIELD_BYTES_MAX && bytes.first().is_some_and(|first| first >> 4 == PUBLISH)
}

/// Reads once. The end of the stream and an error both end the connection.
pub(super) fn poll_read<S: AsyncRead + Unpin>(
    stream: &mut S,
    cx: &mut Context<'_>,
    buffer: &mut ReadBuf<'_>,
) -> Poll<Result<usize, Ending>> {
    match Pin::new(stream).poll_read(cx, buffer) {
        Poll::Pending => Poll::Pending,
        Poll::Ready(Ok(())) if buffer.filled().is_empty() => {
            Poll::Ready(Err(Ending::lost("connection closed by client")))
        }
        Poll::Ready(Ok(())) => Poll::Ready(Ok(buffer.filled().len())),
        Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {
            cx.waker().wake_by_ref();
            Poll::Pending
        }
        Poll::Ready(Err(error)) => Poll::Ready(Err(Ending::lost(error.to_string()))),
    }
}
