//! Logging for dead letters. The first one is logged immediately with its reason. Any others within a minute are
//! aggregated, so that a handler that fails a million times doesn't fill the disk.

use std::collections::{BTreeMap, btree_map::Entry};

use parking_lot::Mutex;

use crate::message::item::DeadLetter;

/// Minimum interval between log lines, in milliseconds.
const QUIET_MS: u64 = 60_000;

/// Maximum number of separate totals by queue and reason. Any further dead letters are counted as "others".
const LINES_MAX: usize = 10;

/// Rate-limited log of dead letters.
#[derive(Debug, Default)]
pub(crate) struct DeadLetterLog(Mutex<SuppressedDeadLetters>);

#[derive(Debug, Default)]
struct SuppressedDeadLetters {
    quiet_until_ms: u64,
    /// Totals by queue and reason.
    sums: BTreeMap<(Box<str>, &'static str), DeadLetterTotal>,
    others: u64,
}

#[derive(Debug, PartialEq, Eq)]
struct DeadLetterTotal {
    messages: u64,
    /// The first message's free-form reason.
    why: Box<str>,
}

impl DeadLetterLog {
    /// Logs a dead-lettered message, or adds it to the totals during the quiet period.
    pub(crate) fn note(&self, now_ms: u64, letter: &DeadLetter, why: Option<&str>) {
        let DeadLetter { queue, group, reason, deliveries, .. } = letter;
        let why = why.unwrap_or_default();
        let mut suppressed = self.0.lock();
        if now_ms < suppressed.quiet_until_ms {
            suppressed.add(queue, reason, why);
            return;
        }
        suppressed.quiet_until_ms = now_ms.saturating_add(QUIET_MS);
        drop(suppressed);
        tracing::warn!(?queue, ?group, reason, detail = why, deliveries, "moved message to dead-letter queue");
    }

    /// Logs the totals once the quiet period is over.
    pub(crate) fn sum_up(&self, now_ms: u64) {
        let mut suppressed = self.0.lock();
        if now_ms < suppressed.quiet_until_ms || suppressed.sums.is_empty() {
            return;
        }
        suppressed.quiet_until_ms = now_ms.saturating_add(QUIET_MS);
        let sums = std::mem::take(&mut suppressed.sums);
        let others = std::mem::take(&mut suppressed.others);
        drop(suppressed);
        for ((queue, reason), DeadLetterTotal { messages, why }) in sums {
            tracing::warn!(?queue, reason, detail = &*why, count = messages, "moved messages to dead-letter queue");
        }
        if others > 0 {
            tracing::warn!(count = others, "moved messages from other queues to their dead-letter queues");
        }
    }
}

impl SuppressedDeadLetters {
    fn add(&mut self, queue: &str, reason: &'static str, why: &str) {
        let is_full = self.sums.len() >= LINES_MAX;
        match self.sums.entry((queue.into(), reason)) {
            Entry::Occupied(mut known) => known.get_mut().messages += 1,
            Entry::Vacant(_) if is_full => self.others += 1,
            Entry::Vacant(place) => {
                place.insert(DeadLetterTotal { messages: 1, why: why.into() });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn letter(queue: &str) -> DeadLetter {
        let queue: Arc<str> = queue.into();
        let group: Arc<str> = "default".into();
        DeadLetter { queue, group, reason: "rejected", deliveries: 1, died_unix_ms: 0 }
    }

    #[test]
    fn dead_letter_flood_is_summarized_once_per_minute() {
        let log = DeadLetterLog::default();
        for number in 0..100_000 {
            log.note(number / 10_000, &letter("jobs"), Some("broken"));
        }
        for queue in 0..100 {
            log.note(11, &letter(&format!("q{queue}")), None);
        }
        {
            let suppressed = log.0.lock();
            assert_eq!(
                suppressed.sums[&("jobs".into(), "rejected")],
                DeadLetterTotal { messages: 99_999, why: "broken".into() }
            );
            assert_eq!((suppressed.sums.len(), suppressed.others), (LINES_MAX, 91));
        }
        log.sum_up(QUIET_MS - 1);
        assert_eq!(log.0.lock().others, 91, "the minute has not elapsed yet");
        log.sum_up(QUIET_MS);
        assert!(log.0.lock().sums.is_empty());
        log.note(QUIET_MS + 1, &letter("jobs"), None);
        assert_eq!(log.0.lock().sums.len(), 1, "the summary also counts as a log line");
    }
}
