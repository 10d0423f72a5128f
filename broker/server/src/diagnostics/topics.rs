//! The topics in use, each with its last message, whether a client, a rule, a bridge or a program has published it.
//! They are recorded only for some seconds after an operator's last request.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use primer::internal::frontend::{Clock, RetainedStore};
use primer_core::address::SYS;

use super::model::{LiveTopics, Passed, TopicRow, cut};
use crate::{
    limits::{SAMPLE_BYTES_MAX, SAMPLE_WINDOW_MS, WATCH_LEASE_MS},
    publication::Burst,
};

/// Maximum number of topics that are recorded, and of retained ones that a request looks at.
const TOPICS_MAX: usize = 5_000;

/// Topics of the last [`SAMPLE_WINDOW_MS`].
#[derive(Debug, Default)]
pub(crate) struct RecentTopics {
    since_ms: AtomicU64,
    until_ms: AtomicU64,
    by_name: Mutex<BTreeMap<String, Recent>>,
}

#[derive(Debug, Default)]
struct Recent {
    last: Passed,
    /// Number of messages in each recent second of the node's clock.
    counts: BTreeMap<u64, usize>,
}

impl RecentTopics {
    /// Records a burst, if somebody watches.
    #[inline]
    pub(crate) fn note(&self, now_ms: u64, burst: Burst<'_, '_>) {
        if now_ms < self.until_ms.load(Relaxed) {
            self.record(now_ms, burst);
        }
    }

    /// Forgets what is older than the window.
    pub(crate) fn forget_old(&self, now_ms: u64) {
        self.by_name.lock().retain(|_, recent| {
            recent.counts.retain(|second, _| now_ms < second * 1_000 + SAMPLE_WINDOW_MS);
            !recent.counts.is_empty()
        });
    }

    /// Begins or prolongs the recording. Returns the topics that contain `filter`, which is in lower case.
    pub(crate) fn list(&self, now_ms: u64, filter: &str) -> LiveTopics {
        if self.until_ms.swap(now_ms + WATCH_LEASE_MS, Relaxed) <= now_ms {
            self.since_ms.store(now_ms, Relaxed);
            self.by_name.lock().clear();
        }
        let recorded_ms = now_ms.saturating_sub(self.since_ms.load(Relaxed));
        self.forget_old(now_ms);
        // The present second has only begun.
        let window_ms = recorded_ms.clamp(1_000, SAMPLE_WINDOW_MS - 1_000 + now_ms % 1_000);
        let row = |Recent { last, counts }: &Recent| TopicRow {
            rate: counts.values().sum::<usize>() as f64 * 1_000.0 / window_ms as f64,
            last: Passed { age_ms: now_ms.saturating_sub(last.at_ms), ..last.clone() },
        };
        let all = self.by_name.lock();
        let topics = all.values().filter(|one| one.last.topic.to_lowercase().contains(filter)).map(row).collect();
        LiveTopics { topics, is_estimate: all.len() == TOPICS_MAX, ..LiveTopics::default() }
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
        recent.last = Passed {
            at_ms: now_ms,
            qos: last.qos as u8,
            retain: last.retain,
            ..passed(topic, last.publisher.map(|id| &**id), last.payload)
        };
    }
}

/// Returns the retained topics that contain `filter`, which is in lower case. Their rates are 0.
pub(crate) fn retained(store: &RetainedStore, clock: &Clock, filter: &str) -> LiveTopics {
    let mut all =
        std::iter::successors(store.first_from(""), |last| store.first_from(&format!("{}\0", last.message.topic())));
    let mut topics = Vec::new();
    for one in all.by_ref().take(TOPICS_MAX) {
        let topic = one.message.topic();
        if !topic.starts_with(SYS) && topic.to_lowercase().contains(filter) {
            let age_ms = clock.unix_ms().saturating_sub(u64::from(one.unix_s) * 1_000);
            let last = passed(cut(topic), one.publisher.as_deref(), one.message.payload());
            topics.push(TopicRow { rate: 0.0, last: Passed { age_ms, qos: one.qos, retain: true, ..last } });
        }
    }
    LiveTopics { topics, is_estimate: all.next().is_some(), ..LiveTopics::default() }
}

fn passed(topic: &str, publisher: Option<&str>, payload: &[u8]) -> Passed {
    Passed {
        client: cut(publisher.unwrap_or_default()).to_owned(),
        topic: topic.to_owned(),
        bytes: payload.len() as u64,
        text: Some(readable(payload, SAMPLE_BYTES_MAX)),
        ..Passed::default()
    }
}

/// Returns the beginning of a payload as text, with dots for control characters.
pub(crate) fn readable(payload: &[u8], bytes_max: usize) -> String {
    let head = String::from_utf8_lossy(payload.get(..bytes_max).unwrap_or(payload));
    head[..head.floor_char_boundary(bytes_max)]
        .replace(|letter: char| letter.is_control() && !letter.is_whitespace(), ".")
}
