//! Outcome of an operation that the leader of a queue carries out for other nodes.

/// Result of a query to the leader.
#[derive(Debug)]
pub(crate) enum AtLeader<T> {
    Answered(T),
    /// The local node has to do the work: it is the leader, or it has all messages and the leader is silent.
    Here,
    /// The leader has not answered, and may have done a part of the work.
    Unanswered,
}

impl<T> AtLeader<T> {
    pub(super) fn map<U>(self, convert: impl FnOnce(T) -> U) -> AtLeader<U> {
        match self {
            Self::Answered(answer) => AtLeader::Answered(convert(answer)),
            Self::Here => AtLeader::Here,
            Self::Unanswered => AtLeader::Unanswered,
        }
    }
}
