//! How a node handles its publishers' records while the head is not accepting them, and afterwards.

use primer_core::commit::Refused;

use super::{
    encoded,
    limits::{BLOCKED_MS, CLOCK_SET_FROM_UNIX_MS},
    query::LogQuery,
    wire::{AppendRequest, Message as _},
};
use crate::{limits::CLOCKS_APART_MS, wall_clock::WallTime};

/// The circumstances of a request that the head did not accept.
#[derive(Debug, Clone, Copy)]
pub struct AppendFailure {
    /// True if the log was unknown at the time of the attempt.
    pub was_unknown: bool,
    /// True if the log exists now, or is about to be created.
    pub is_known: bool,
    /// True if the records may wait in the outbox.
    pub has_outbox: bool,
    /// True if the single copy in the outbox is not enough to acknowledge the publishers.
    pub needs_more_copies: bool,
}

/// What to do with a request that the head did not accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AppendFallback {
    /// Acknowledge the records. The log was deleted, so they are no longer needed.
    Discard,
    /// Reject the records.
    Refuse(Refused),
    /// Put the request in the outbox.
    Outbox,
}

impl AppendFailure {
    /// Decides what to do with the request.
    #[must_use]
    pub fn fallback(self) -> AppendFallback {
        if !self.has_outbox {
            return AppendFallback::Refuse(if self.was_unknown { Refused::NoSuchLog } else { Refused::LogBlocked });
        }
        if self.was_unknown && !self.is_known {
            return AppendFallback::Discard;
        }
        if self.needs_more_copies {
            return AppendFallback::Refuse(Refused::TooFewCopies);
        }
        AppendFallback::Outbox
    }
}

/// Returns the timestamp for records that go into an outbox, or `None` if they should be timestamped when they are
/// appended.
///
/// A time that the members have not agreed on could be in 1970, so it is only used if it is not earlier than this
/// node's last record. `last_unix_ms` is 0 if there is no such record.
#[must_use]
pub const fn outbox_time(time: WallTime, last_unix_ms: u64) -> Option<u64> {
    match time {
        WallTime::Agreed(unix_ms) => Some(unix_ms),
        WallTime::InDoubt(unix_ms) if last_unix_ms > 0 && unix_ms >= last_unix_ms => Some(unix_ms),
        WallTime::InDoubt(_) => None,
    }
}

/// Stamps a request's records with their publish time if an outage delayed the request on its way to the head.
///
/// By now the sender has put a timestamped copy in its outbox, but the head accepts whichever copy arrives first.
pub fn timestamp_if_delayed(query: &mut LogQuery, time: WallTime) {
    let (Some(request), Some(published_ms)) = (&mut query.append, query.published_unix_ms) else { return };
    if published_ms >= CLOCK_SET_FROM_UNIX_MS && time.has_passed(published_ms, BLOCKED_MS) {
        for submission in &mut request.records {
            submission.record = encoded::dated(&submission.record, published_ms);
        }
    }
}

/// Returns the wall-clock time for new records if the log's time, `log_unix_ms`, is far ahead of it.
///
/// A log's time never goes backwards, so it stalls after a clock has been ahead. Records then carry their own
/// timestamps.
pub(super) fn corrected_time(time: WallTime, log_unix_ms: u64) -> Option<u64> {
    let unix_ms = time.agreed()?;
    (CLOCK_SET_FROM_UNIX_MS..log_unix_ms.saturating_sub(CLOCKS_APART_MS)).contains(&unix_ms).then_some(unix_ms)
}

/// Returns how many requests at the front of an outbox can be merged into a single request of up to about `bytes_max`.
///
/// The records must either be numbered consecutively by one appender or be unnumbered, so that the head appends each
/// record only once.
pub fn mergeable_request_count<'r>(mut requests: impl Iterator<Item = &'r AppendRequest>, bytes_max: usize) -> usize {
    let Some(first) = requests.next() else { return 0 };
    let mut records = first.records.len() as u64;
    let mut bytes = first.encoded_len();
    let continues = |request: &&AppendRequest| {
        let next_number = if first.appender == 0 { 0 } else { first.number + records };
        records += request.records.len() as u64;
        bytes += request.encoded_len();
        request.appender == first.appender && request.number == next_number && bytes <= bytes_max
    };
    1 + requests.take_while(continues).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::wire::Submission;

    #[test]
    fn requests_merge_only_with_consecutive_numbers() {
        let request = |(appender, number)| AppendRequest {
            appender,
            number,
            records: vec![Submission::default(); 2],
            ..AppendRequest::default()
        };
        assert_eq!(mergeable_request_count([(1, 4), (1, 6), (1, 9)].map(request).iter(), usize::MAX), 2);
        assert_eq!(mergeable_request_count([(1, 4), (2, 6)].map(request).iter(), usize::MAX), 1);
        assert_eq!(
            mergeable_request_count([(0, 0); 3].map(request).iter(), usize::MAX),
            3,
            "unnumbered wills must be mergeable"
        );
        assert_eq!(
            mergeable_request_count([(0, 0); 3].map(request).iter(), 1),
            1,
            "a large request must be sent alone"
        );
    }
}
