//! The outcome of an operation that a queue's leader runs on behalf of other nodes.

/// Result of a query to the leader.
#[derive(Debug)]
pub(crate) enum LeaderOutcome<T> {
    Answered(T),
    /// The local node must do the work, either because it is the leader or because it has all messages and the leader
    /// is unresponsive.
    Here,
    /// The leader did not respond, and may have done part of the work.
    Unanswered,
}

impl<T> LeaderOutcome<T> {
    pub(super) fn map<U>(self, convert: impl FnOnce(T) -> U) -> LeaderOutcome<U> {
        match self {
            Self::Answered(answer) => LeaderOutcome::Answered(convert(answer)),
            Self::Here => LeaderOutcome::Here,
            Self::Unanswered => LeaderOutcome::Unanswered,
        }
    }
}
