//! Reports that the replicas of one session exchange.

use super::message_ids::MessageIdSet;

/// State of a replica, as told to another replica. Late and repeated reports do no harm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// Reason of the report.
    pub purpose: Purpose,
    /// Done messages.
    pub done: MessageIdSet,
    /// Messages that the sender holds; for [`Purpose::Fetch`] and [`Purpose::Withdraw`], the messages in question.
    pub held: MessageIdSet,
    /// Messages that the sender lacks, and knows to exist.
    pub missing: MessageIdSet,
}

impl Report {
    /// Creates a report that names no messages.
    #[must_use]
    pub fn empty(purpose: Purpose) -> Self {
        Self { purpose, done: MessageIdSet::default(), held: MessageIdSet::default(), missing: MessageIdSet::default() }
    }
}

/// Reason of a [`Report`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// More messages are done. Needs no reply.
    Progress,
    /// The receiver should hold all messages of the sender.
    Offer,
    /// Reply to an offer, sent again after the missing messages were fetched.
    Receipt,
    /// The sender is catching up. The number identifies the attempt.
    Ask(u64),
    /// Reply to the question with the given number.
    Answer(u64),
    /// Request for messages.
    Fetch,
    /// Reply to a request for messages, sent after the first few of the messages.
    Fetched,
    /// The publisher was told that the messages are refused. Those that the receiver does not hold are done.
    Withdraw,
    /// The sender has lost messages that a receipt may have confirmed. The receiver offers again.
    Lost,
}
