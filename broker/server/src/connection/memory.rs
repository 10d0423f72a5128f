//! Limits the memory used by input, by leaving data in the socket until there is space for it.
//!
//! A packet that doesn't fit into the worker's read buffer is charged in full before its body is read. If buffers grew
//! with the received bytes instead, concurrent senders could fill the memory with packets that none of them can finish.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use primer::frontend::memory::Budget;
use primer_mqtt::{
    ReasonCode,
    codec::{self, Decoded},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

use super::{
    Connection,
    input::{poll_read, read_waker},
};
use crate::{
    limits::{BACKED_UP_READ_BYTES, MEMORY_RETRY, MEMORY_WAIT, READ_BUFFER_BYTES},
    session::disconnect_reason::ConnectionEnd,
};

/// State for a connection whose next packet is waiting for memory.
#[derive(Debug)]
pub(super) struct MemoryWait {
    deadline: Instant,
    retry: Pin<Box<Sleep>>,
}

/// Returns the memory that is set aside for one copy of a packet. The cap lets a packet pass even if the memory limit
/// is too low for its size.
fn copy_bytes(budget: &Budget, packet_bytes: usize) -> usize {
    if packet_bytes > READ_BUFFER_BYTES { packet_bytes.min(budget.limit() / 8) } else { 0 }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Reads more of the packet in `pending`, and handles the packet once it is complete.
    pub(super) fn read_large(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, ConnectionEnd>> {
        let carried = self.activity.pending.len();
        let packet_bytes = match codec::decode(&self.activity.pending, &self.rules) {
            Ok(Decoded::Incomplete { need: Some(need) }) => need,
            _ => carried + 1, // complete packets that were deferred come first
        };
        let capacity = packet_bytes.max(READ_BUFFER_BYTES);
        if self.activity.pending.capacity() < capacity {
            if capacity > READ_BUFFER_BYTES {
                ready!(self.poll_memory(cx, capacity))?;
            }
            self.activity.pending.reserve_exact(capacity - carried);
            self.charge_pending();
        }
        // Only the part for this read is zeroed, so that the rest does not become resident yet.
        self.activity.pending.resize(capacity.min(carried + READ_BUFFER_BYTES), 0);
        let activity = &mut *self.activity;
        let waker = activity.read_waker.get_or_insert_with(|| read_waker(cx.waker()));
        let read = poll_read(&mut self.stream, waker, &mut ReadBuf::new(&mut activity.pending[carried..]));
        let Poll::Ready(Ok(n)) = read else {
            self.activity.pending.truncate(carried);
            return read;
        };
        self.activity.pending.truncate(carried + n);
        self.hub.stats.counters.totals.received_bytes.add(n as u64);
        Poll::Ready(self.process_pending_input().map(|()| n))
    }

    /// Updates the charge for input. A large packet counts twice, and until it is acknowledged, because neither its
    /// record for the store nor its frames for other nodes are charged anywhere else.
    pub(super) fn charge_pending(&mut self) {
        let budget = &self.hub.plane.budget;
        let pending = self.activity.pending.capacity();
        let charges = self.activity.charges.get_or_insert_default();
        let bytes = pending + copy_bytes(budget, pending) + 2 * copy_bytes(budget, charges.unacknowledged);
        charges.node.set(budget, bytes);
        charges.tenant.set(bytes);
    }

    /// Removes the charge for a large packet once nothing waits for the store or for other nodes.
    pub(super) fn release_acknowledged(&mut self) {
        let activity = &mut *self.activity;
        if let Some(charges) = &mut activity.charges
            && charges.unacknowledged > 0
            && activity.awaiting.is_empty()
            && activity.unconfirmed.is_none()
        {
            charges.unacknowledged = 0;
            charges.recent.take_if(|_| activity.pending.capacity() <= READ_BUFFER_BYTES);
            self.charge_pending();
        }
    }

    /// Waits until the user's share of the memory can hold a packet of `bytes`, and the copies that routing it creates.
    /// After [`MEMORY_WAIT`], space for the packet alone is enough.
    fn poll_memory(&mut self, cx: &mut Context<'_>, bytes: usize) -> Poll<Result<(), ConnectionEnd>> {
        let budget = &self.hub.plane.budget;
        let charges = self.activity.charges.get_or_insert_default();
        if !charges.tenant.has_tenant() {
            charges.tenant.join(&self.hub.tenants, &self.identity, std::iter::empty());
        }
        let free = charges.tenant.remaining_bytes(budget);
        let (now_ms, copy) = (self.hub.plane.clock.now_ms(), copy_bytes(budget, bytes));
        // A burst can take about a third of the free memory. If it could take all of it, other publishes would be
        // rejected, and backlogs trimmed.
        let recent = self.hub.recent_packets.bytes(now_ms);
        let margin = if recent > 0 { copy + 2 * recent } else { 0 };
        if free <= bytes + copy + margin && bytes < budget.limit() {
            ready!(self.poll_wait(cx));
        }
        if free > bytes {
            self.activity.charges.get_or_insert_default().recent =
                Some(self.hub.recent_packets.add(now_ms, bytes + copy));
            return Poll::Ready(Ok(()));
        }
        let why = "not enough memory to receive packet".to_owned();
        Poll::Ready(Err(ConnectionEnd::by_broker(ReasonCode::QUOTA_EXCEEDED, Some(why))))
    }

    /// Returns false if the disk hangs, because waiting for it would stall clients that can do without it.
    pub(super) fn is_store_backed_up(&self) -> bool {
        self.hub.plane.storage().is_some_and(|storage| storage.store().is_backed_up() && !storage.is_hung())
    }

    /// Returns true if the next read must wait because the store is backed up. That applies to the body of a long
    /// packet, and to a publisher that no commit would slow down.
    pub(super) fn waits_for_store(&mut self, cx: &mut Context<'_>) -> bool {
        let carried = self.activity.pending.len();
        let is_costly = self.activity.is_unthrottled || (BACKED_UP_READ_BYTES..=READ_BUFFER_BYTES).contains(&carried);
        if is_costly && self.is_store_backed_up() {
            return self.poll_wait(cx).is_pending();
        }
        if carried == 0 {
            self.end_wait();
        }
        false
    }

    /// Schedules another check, because released memory wakes no one. Returns `Ready` once the current packet has
    /// waited for [`MEMORY_WAIT`].
    fn poll_wait(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let now = Instant::now();
        let begin = || MemoryWait { deadline: now + MEMORY_WAIT, retry: Box::pin(sleep(MEMORY_RETRY)) };
        let wait = self.activity.memory_wait.get_or_insert_with(|| Box::new(begin()));
        if now >= wait.deadline {
            return Poll::Ready(());
        }
        wait.retry.as_mut().reset(now + MEMORY_RETRY);
        if wait.retry.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        // The keep-alive must not expire while reading is paused.
        self.session.set_last_heard(self.hub.plane.clock.now_ms());
        Poll::Pending
    }

    pub(super) fn end_wait(&mut self) {
        self.activity.memory_wait = None;
    }
}
