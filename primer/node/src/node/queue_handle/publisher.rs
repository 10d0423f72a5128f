//! Publisher: pushes numbered messages in order without waiting for each one.

use std::{collections::VecDeque, sync::Arc};

use super::Queue;
use crate::{
    message::Message,
    queue::{PushError, Receipt, push::PendingPush},
};

/// Pushes messages in order without waiting for each to be confirmed, keeping up to `window` of them in flight.
///
/// Messages without an ID are assigned `NAME:NUMBER`. After a restart, the publisher can resend everything after the
/// last confirmed number, and a queue with a deduplication window discards the duplicates.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// let mut publisher = node.queue("readings")?.publisher("meter-7", 1, 100);
/// for reading in 0..1000 {
///     publisher.send(format!("{reading} W")).await?;
/// }
/// publisher.flush().await?;
/// assert_eq!(publisher.confirmed(), 1000);
/// # node.shutdown(std::time::Duration::from_secs(1)).await; Ok(()) }
/// ```
#[derive(Debug)]
pub struct Publisher {
    pub(crate) queue: Queue,
    pub(crate) name: Arc<str>,
    pub(crate) next: u64,
    pub(crate) window: usize,
    pub(crate) pending: VecDeque<PendingPush>,
    pub(crate) confirmed: u64,
    /// Set once a message is rejected. Later messages don't count as confirmed.
    pub(crate) has_gap: bool,
}

impl std::fmt::Debug for PendingPush {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PendingPush")
    }
}

impl Publisher {
    /// Sends a message, waiting only if the window is full.
    ///
    /// # Errors
    /// Returns an error if this message or an earlier one was not accepted. [`confirmed`](Self::confirmed) then returns
    /// the last sequence number before the gap.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, this message has not been sent, and earlier messages
    /// remain in flight.
    pub async fn send(&mut self, message: impl Into<Message>) -> Result<(), PushError> {
        while self.pending.len() >= self.window {
            self.confirm_first().await?;
        }
        let message = message.into().identified(&self.name, self.next);
        let pending = self.queue.pusher().begin_push(&message)?;
        self.next += 1;
        self.pending.push_back(pending);
        Ok(())
    }

    /// Waits until all sent messages have been accepted.
    ///
    /// # Errors
    /// Returns an error if a message was not accepted. Later messages were still sent and may be in the queue.
    ///
    /// # Cancel safety
    /// This method is cancel safe. Dropping the future only stops waiting.
    pub async fn flush(&mut self) -> Result<(), PushError> {
        while !self.pending.is_empty() {
            self.confirm_first().await?;
        }
        Ok(())
    }

    /// Returns the highest sequence number up to which all messages have been accepted.
    #[must_use]
    pub const fn confirmed(&self) -> u64 {
        self.confirmed
    }

    async fn confirm_first(&mut self) -> Result<Option<Receipt>, PushError> {
        // Keep the message in the window while waiting, so that cancellation doesn't confirm it.
        if let Some(first) = self.pending.front() {
            self.queue.pusher().await_push(first).await;
        }
        let Some(first) = self.pending.pop_front() else { return Ok(None) };
        let receipt = self.queue.pusher().finish_push(first).await;
        self.has_gap |= receipt.is_err();
        self.confirmed += u64::from(!self.has_gap);
        receipt.map(Some)
    }
}
