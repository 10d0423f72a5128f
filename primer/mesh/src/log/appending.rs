//! Decisions of a node about the records of its publishers, while the head does not take them and afterwards.

use primer_core::commit::Refused;

use super::{
    encoded,
    limits::{BLOCKED_MS, CLOCK_SET_FROM_UNIX_MS},
    query::Query,
    wire::{Append, Message as _},
};
use crate::{limits::CLOCKS_APART_MS, wall_clock::WallTime};

/// Request that the head has not taken.
#[derive(Debug, Clone, Copy)]
pub struct Failure {
    /// True if the log was unknown at the attempt.
    pub was_unknown: bool,
    /// True if the log exists now, or is about to be created.
    pub is_known: bool,
    /// True if the records may wait in the outbox.
    pub has_outbox: bool,
    /// True if the publishers must not be acknowledged with the one copy in the outbox.
    pub needs_more_copies: bool,
}

/// Treatment of such a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fallback {
    /// Acknowledge the records. The log was deleted, and needs them no more.
    Discard,
    /// Refuse the records.
    Refuse(Refused),
    /// Put the request into the outbox.
    Outbox,
}

impl Failure {
    /// Returns the treatment of the request.
    #[must_use]
    pub fn fallback(self) -> Fallback {
        if !self.has_outbox {
            return Fallback::Refuse(if self.was_unknown { Refused::NoSuchLog } else { Refused::LogBlocked });
        }
        if self.was_unknown && !self.is_known {
            return Fallback::Discard;
        }
        if self.needs_more_copies {
            return Fallback::Refuse(Refused::TooFewCopies);
        }
        Fallback::Outbox
    }
}

/// Returns the time of day for the records that go to an outbox; `None` if they get the time of their append.
///
/// A time on which the members have not agreed may be that of 1970. It counts only if it is not before the last record
/// that the node has. `last_unix_ms` is 0 without such a record.
#[must_use]
pub const fn outbox_time(time: WallTime, last_unix_ms: u64) -> Option<u64> {
    match time {
        WallTime::Agreed(unix_ms) => Some(unix_ms),
        WallTime::InDoubt(unix_ms) if last_unix_ms > 0 && unix_ms >= last_unix_ms => Some(unix_ms),
        WallTime::InDoubt(_) => None,
    }
}

/// Gives the records of a request the time of their publish, if it has waited out an outage on its way to the head.
///
/// The sender has put a dated copy into its outbox by now, but the head takes the one that arrives first.
pub fn date_if_delayed(query: &mut Query, time: WallTime) {
    let (Some(request), Some(published_ms)) = (&mut query.append, query.published_unix_ms) else { return };
    if published_ms >= CLOCK_SET_FROM_UNIX_MS && time.has_passed(published_ms, BLOCKED_MS) {
        for one in &mut request.records {
            one.record = encoded::dated(&one.record, published_ms);
        }
    }
}

/// Returns the time of day for new records if the time of the log, `log_unix_ms`, is far ahead of it.
///
/// The time of a log never goes back, so it stands still after a clock was ahead. Records then carry their own time.
pub(super) fn corrected_time(time: WallTime, log_unix_ms: u64) -> Option<u64> {
    let unix_ms = time.agreed()?;
    (CLOCK_SET_FROM_UNIX_MS..log_unix_ms.saturating_sub(CLOCKS_APART_MS)).contains(&unix_ms).then_some(unix_ms)
}

/// Returns the number of requests at the front of an outbox that can go to the head as one, with about `bytes_max`.
///
/// Their records must have consecutive numbers of one appender, or no numbers, so that the head takes each record once.
pub fn joinable<'r>(mut requests: impl Iterator<Item = &'r Append>, bytes_max: usize) -> usize {
    let Some(first) = requests.next() else { return 0 };
    let mut records = first.records.len() as u64;
    let mut bytes = first.encoded_len();
    let continues = |request: &&Append| {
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
    fn requests_are_joined_only_while_their_numbers_go_on() {
        let request = |(appender, number)| Append {
            appender,
            number,
            records: vec![Submission::default(); 2],
            ..Append::default()
        };
        assert_eq!(joinable([(1, 4), (1, 6), (1, 9)].map(request).iter(), usize::MAX), 2);
        assert_eq!(joinable([(1, 4), (2, 6)].map(request).iter(), usize::MAX), 1);
        assert_eq!(joinable([(0, 0); 3].map(request).iter(), usize::MAX), 3, "wills have no numbers");
        assert_eq!(joinable([(0, 0); 3].map(request).iter(), 1), 1, "a large request goes alone");
    }
}
