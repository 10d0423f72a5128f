//! Retained messages that arrive because of a SUBSCRIBE. MQTT does not mark their end, so a silence has to. Pure.

use std::collections::BTreeSet;

use foldhash::HashSet;
use tokio::time::Instant;

use crate::limits::{REPLAY_SILENCE, REPLAY_TOPICS_MAX};

#[derive(Debug)]
pub(super) struct Replay {
    /// Filters whose retained messages are coming.
    pub(super) filters: BTreeSet<String>,
    /// Hashes of the local topics so far.
    pub(super) topics: HashSet<u64>,
    /// Expected end, unless more topics arrive.
    pub(super) until: Instant,
    /// True if a PINGREQ has been sent after `until`. Its answer comes behind all that the remote has sent.
    pub(super) is_closing: bool,
}

impl Replay {
    pub(super) fn new(now: Instant) -> Self {
        Self { filters: BTreeSet::new(), topics: HashSet::default(), until: now + REPLAY_SILENCE, is_closing: false }
    }

    /// Starts the silence anew.
    pub(super) fn extend(&mut self, now: Instant) {
        self.until = now + REPLAY_SILENCE;
        self.is_closing = false;
    }

    /// Notes the hash of a retained topic. Returns true if the message may belong to the replay, and be no new publish.
    pub(super) fn handle(&mut self, now: Instant, topic: u64) -> bool {
        let is_first = self.topics.len() < REPLAY_TOPICS_MAX && self.topics.insert(topic);
        if is_first {
            self.extend(now);
        }
        is_first
    }
}
