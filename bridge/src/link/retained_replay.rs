//! Tracks the retained messages sent in response to a SUBSCRIBE. MQTT does not mark their end, so it is inferred from a
//! period of silence. Performs no I/O.

use std::collections::BTreeSet;

use foldhash::HashSet;
use tokio::time::Instant;

use crate::limits::{REPLAY_SILENCE, REPLAY_TOPICS_MAX};

#[derive(Debug)]
pub(super) struct RetainedReplay {
    /// Filters whose retained messages are being replayed.
    pub(super) filters: BTreeSet<String>,
    /// Hashes of the local topics seen so far.
    pub(super) topics: HashSet<u64>,
    /// When the replay is expected to end, unless more topics arrive.
    pub(super) until: Instant,
    /// True if a PINGREQ was sent after `until`. Its response follows everything the remote has already sent.
    pub(super) is_closing: bool,
}

impl RetainedReplay {
    pub(super) fn new(now: Instant) -> Self {
        Self { filters: BTreeSet::new(), topics: HashSet::default(), until: now + REPLAY_SILENCE, is_closing: false }
    }

    /// Restarts the silence timer.
    pub(super) fn extend(&mut self, now: Instant) {
        self.until = now + REPLAY_SILENCE;
        self.is_closing = false;
    }

    /// Records the hash of a retained topic. Returns true if the message may be part of the replay rather than a new
    /// publish.
    pub(super) fn handle(&mut self, now: Instant, topic: u64) -> bool {
        let is_first = self.topics.len() < REPLAY_TOPICS_MAX && self.topics.insert(topic);
        if is_first {
            self.extend(now);
        }
        is_first
    }
}
