//! Rules that read from a log. On the log's head, the rule's consumer group fills the rule's own queue a few batches
//! ahead. While the log is unavailable, each replica continues with the provisional records in its own outbox.

use std::{convert::Infallible, sync::Arc, time::Duration};

use primer::{GroupOptions, Log, Message, Mode, Node, Order, Start, frontend::system::unix_ms_of, log::Record};
use tokio::time::{sleep, timeout};

/// Maximum number of records moved at a time.
const PREFETCH: u32 = 512;
/// How often a node checks whether it should feed the queue. Also the pause after a rejected push.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogSource {
    pub(crate) log: String,
    pub(crate) group: String,
    pub(crate) mode: Mode,
    pub(crate) from_now: bool,
}

impl LogSource {
    pub(crate) async fn run(&self, node: &Node, queue: &str) -> Infallible {
        if let Err(error) = node.log(&self.log) {
            let hint = format!("create the log with `primer log create {}`", self.log);
            tracing::warn!(log = self.log, %error, hint, "source log is unavailable; waiting for it");
        }
        loop {
            self.feed(node, queue).await;
            sleep(PAUSE).await;
        }
    }

    /// Returns the number of records that the rule is behind by, or 0 if the log is unavailable.
    pub(crate) fn backlog(&self, node: &Node) -> usize {
        let log = node.log_infos().into_iter().find(|log| log.name == self.log && log.is_current && !log.is_blocked);
        let group = log.and_then(|log| log.groups.into_iter().find(|group| group.name == self.group));
        // The lag is as of the last commit, so it may include records that are already in the rule's queue. Counting
        // them twice only delays a tick, whereas missing any would close a window without them.
        let lag = group.map_or(0, |group| group.lag);
        usize::try_from(lag).unwrap_or(usize::MAX)
    }

    async fn feed(&self, node: &Node, queue: &str) -> Option<()> {
        let log = node.log(&self.log).ok().filter(|log| self.is_feeder(log))?.provisional();
        let queue = node.find_queue(queue)?;
        let group = log.group(&self.group).options(GroupOptions { mode: self.mode, order: Order::Any });
        let mut consumer =
            group.from(if self.from_now { Start::Latest } else { Start::Earliest }).consume(PREFETCH).ok()?;
        while self.is_feeder(&log) {
            if queue.info().messages > 4 * PREFETCH as usize {
                sleep(Duration::from_millis(10)).await;
            } else if let Ok(batch) = timeout(PAUSE, consumer.next_batch(PREFETCH as usize)).await {
                batch.first()?;
                let messages: Vec<Message> = batch.iter().map(|delivery| message(delivery)).collect();
                let pushed = queue.push_all(&messages).await;
                let is_refused = pushed.iter().any(Result::is_err);
                for (delivery, pushed) in batch.into_iter().zip(pushed) {
                    // A full queue is not the record's fault, so it must not be dead-lettered. If the lease has
                    // expired, the record is redelivered.
                    let _ = if pushed.is_ok() { delivery.ack() } else { delivery.release() };
                }
                if is_refused {
                    sleep(PAUSE).await;
                }
            }
        }
        Some(())
    }

    /// Returns true if this node should feed the queue. While the log is available, only its head does, which keeps
    /// the records in order.
    fn is_feeder(&self, log: &Log) -> bool {
        log.is_head() || self.mode == Mode::AtLeastOnce && log.serves_provisional_records()
    }
}

/// Converts a record into a queue message, whose identifier encodes the record's offset and time.
fn message(record: &Record) -> Message {
    let origin = record.origin();
    let id = [record.offset, unix_ms_of(record.time)].map(u64::to_le_bytes).concat();
    let message = Message::new(record.payload()).topic(record.topic()).properties(record.message().properties());
    message
        .id(id)
        .delay(Duration::ZERO)
        .priority(primer_core::limits::PRIORITY_DEFAULT)
        .hops(origin.hops)
        .sent_by(origin.publisher.map(Arc::from), None)
}
