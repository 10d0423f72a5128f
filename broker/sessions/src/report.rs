//! Reports exchanged between a session's replicas.

use primer_mesh::message_id::MessageIdSet;

/// A replica's state, as reported to another replica. Late and duplicate reports are harmless.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaReport {
    /// Why the report was sent.
    pub purpose: ReportPurpose,
    /// Messages that are done.
    pub done: MessageIdSet,
    /// Messages that the sender holds or, for [`ReportPurpose::Fetch`] and [`ReportPurpose::Withdraw`], the messages
    /// concerned.
    pub held: MessageIdSet,
    /// Messages that the sender is missing but knows to exist.
    pub missing: MessageIdSet,
}

impl ReplicaReport {
    /// Creates a report that lists no messages.
    #[must_use]
    pub fn empty(purpose: ReportPurpose) -> Self {
        Self { purpose, done: MessageIdSet::default(), held: MessageIdSet::default(), missing: MessageIdSet::default() }
    }
}

/// Why a [`ReplicaReport`] is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReportPurpose {
    /// More messages are done. No reply is needed.
    Progress,
    /// The receiver should hold all of the sender's messages.
    Offer,
    /// The reply to an offer. Sent again once the missing messages have been fetched.
    Receipt,
    /// The sender is catching up. The number identifies the attempt.
    Ask(u64),
    /// The reply to the query with the given number.
    Answer(u64),
    /// A request for messages.
    Fetch,
    /// The reply to a request for messages, sent after the first few of them.
    Fetched,
    /// The publisher was told that these messages were rejected. Those that the receiver does not hold are marked as
    /// done.
    Withdraw,
    /// The sender has lost messages that a receipt may have confirmed. The receiver should offer them again.
    Lost,
}
