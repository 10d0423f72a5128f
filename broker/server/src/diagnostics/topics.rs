//! Tracks active topics and their latest messages, whether published by a client, rule, bridge or application.
//! Recording only runs for a few seconds after an operator's last request.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use primer::frontend::{routing::RetainedStore, system::Clock};
use primer_core::address::SYS;

use super::model::{SampledMessage, TopicRow, cut};
use crate::{
    limits::{SAMPLE_BYTES_MAX, SAMPLE_WINDOW_MS, WATCH_LEASE_MS},
    publication::Burst,
};

/// Maximum number of topics to record, and of retained topics that one request examines.
const TOPICS_MAX: usize = 5_000;

/// Topics with their latest messages.
#[derive(Debug)]
pub struct TopicList {
    /// The topics, sorted by name.
    pub topics: Vec<TopicRow>,
    /// True if there may be more topics than the broker examined.
    pub is_truncated: bool,
}

/// Topics used within the last [`SAMPLE_WINDOW_MS`].
#[derive(Debug, Default)]
pub(crate) struct RecentTopics {
    since_ms: AtomicU64,
    until_ms: AtomicU64,
    by_name: Mutex<BTreeMap<String, RecentTopic>>,
}

#[derive(Debug, Default)]
struct RecentTopic {
    last: SampledMessage,
    /// Number of messages in each recent second of the node's clock.
    counts: BTreeMap<u64, usize>,
}

impl RecentTopics {
    /// Records a burst if anyone is watching.
    #[inline]
    pub(crate) fn note(&self, now_ms: u64, burst: Burst<'_, '_>) {
        if now_ms < self.until_ms.load(Relaxed) {
            self.record(now_ms, burst);
        }
    }

    /// Discards entries older than the window.
    pub(crate) fn discard_expired(&self, now_ms: u64) {
        self.by_name.lock().retain(|_, recent| {
            recent.counts.retain(|second, _| now_ms < second * 1_000 + SAMPLE_WINDOW_MS);
            !recent.counts.is_empty()
        });
    }

    /// Starts or extends recording. Returns the topics that contain `filter`, which must be lowercase.
    pub(crate) fn list(&self, now_ms: u64, filter: &str) -> TopicList {
        if self.until_ms.swap(now_ms + WATCH_LEASE_MS, Relaxed) <= now_ms {
            self.since_ms.store(now_ms, Relaxed);
            self.by_name.lock().clear();
        }
        let recorded_ms = now_ms.saturating_sub(self.since_ms.load(Relaxed));
        self.discard_expired(now_ms);
        // The current second is not over yet.
        let window_ms = recorded_ms.clamp(1_000, SAMPLE_WINDOW_MS - 1_000 + now_ms % 1_000);
        let row = |RecentTopic { last, counts }: &RecentTopic| TopicRow {
            rate: counts.values().sum::<usize>() as f64 * 1_000.0 / window_ms as f64,
            last: SampledMessage { age_ms: now_ms.saturating_sub(last.at_ms), ..last.clone() },
        };
        let all = self.by_name.lock();
        let topics = all.values().filter(|recent| recent.last.topic.to_lowercase().contains(filter)).map(row).collect();
        TopicList { topics, is_truncated: all.len() == TOPICS_MAX }
    }

    #[cold]
    fn record(&self, now_ms: u64, burst: Burst<'_, '_>) {
        let last = burst.get(burst.len() - 1);
        let topic = cut(last.topic);
        let mut all = self.by_name.lock();
        if topic.starts_with(SYS) || all.len() == TOPICS_MAX && !all.contains_key(topic) {
            return;
        }
        let recent = all.entry(topic.to_owned()).or_default();
        *recent.counts.entry(now_ms / 1_000).or_default() += burst.len();
        recent.last = SampledMessage {
            at_ms: now_ms,
            qos: last.qos as u8,
            retain: last.retain,
            ..passed(topic, last.publisher.map(|id| &**id), last.payload)
        };
    }
}

/// Returns the retained topics that contain `filter`, which must be lowercase. Their rates are 0.
pub(crate) fn retained(store: &RetainedStore, clock: &Clock, filter: &str) -> TopicList {
    let mut all =
        std::iter::successors(store.first_from(""), |last| store.first_from(&format!("{}\0", last.message.topic())));
    let mut topics = Vec::new();
    for entry in all.by_ref().take(TOPICS_MAX) {
        let topic = entry.message.topic();
        if !topic.starts_with(SYS) && topic.to_lowercase().contains(filter) {
            let age_ms = clock.unix_ms().saturating_sub(u64::from(entry.unix_s) * 1_000);
            let last = passed(cut(topic), entry.publisher.as_deref(), entry.message.payload());
            topics.push(TopicRow { rate: 0.0, last: SampledMessage { age_ms, qos: entry.qos, retain: true, ..last } });
        }
    }
    TopicList { topics, is_truncated: all.next().is_some() }
}

fn passed(topic: &str, publisher: Option<&str>, payload: &[u8]) -> SampledMessage {
    SampledMessage {
        client: cut(publisher.unwrap_or_default()).to_owned(),
        topic: topic.to_owned(),
        bytes: payload.len() as u64,
        text: Some(readable(payload, SAMPLE_BYTES_MAX)),
        ..SampledMessage::default()
    }
}

/// Returns the start of a payload as text, with control characters replaced by dots.
pub(crate) fn readable(payload: &[u8], bytes_max: usize) -> String {
    let head = String::from_utf8_lossy(payload.get(..bytes_max).unwrap_or(payload));
    head[..head.floor_char_boundary(bytes_max)]
        .replace(|letter: char| letter.is_control() && !letter.is_whitespace(), ".")
}
