//! Records every published, delivered and acknowledged message, and checks the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::{GROUPS, PUBLISHERS};

/// How long until an acknowledgment is durable: 50 ms in the broker, plus delivery delay on a busy machine.
const DURABLE_AFTER: Duration = Duration::from_millis(600);

/// Maximum number of faults reported per kind.
const REPORTED_MAX: usize = 5;

/// A message's publisher and number.
type Key = (String, u64);

#[derive(Debug, Default)]
struct GroupLedger {
    /// Delivered messages, in arrival order.
    delivered: Vec<Key>,
    /// When each message was last acknowledged, and by which consumer.
    acked: BTreeMap<Key, (Instant, &'static str)>,
    dead: BTreeSet<Key>,
    twice: u64,
    faults: Vec<String>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Published messages that the broker acknowledged, and when.
    acknowledged: BTreeMap<Key, Instant>,
    sent: u64,
    /// When the broker was killed (`None`) or a consumer left with unread packets. Acknowledgments sent just before may
    /// be lost.
    interruptions: Vec<(Instant, Option<&'static str>)>,
    groups: BTreeMap<String, GroupLedger>,
    plain: BTreeSet<Key>,
}

/// The record of a run, shared by its threads.
#[derive(Debug, Default)]
pub(super) struct Ledger(Mutex<Inner>);

fn key(text: &str) -> Key {
    let mut words = text.split(' ');
    let publisher = words.next().expect("a publisher").to_owned();
    (publisher, words.next().and_then(|number| number.parse().ok()).expect("a number"))
}

impl Ledger {
    fn with<R>(&self, act: impl FnOnce(&mut Inner) -> R) -> R {
        act(&mut self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner))
    }

    pub(super) fn record_interruption(&self, consumer: Option<&'static str>) {
        self.with(|inner| inner.interruptions.push((Instant::now(), consumer)));
    }

    pub(super) fn record_publish_attempt(&self) {
        self.with(|inner| inner.sent += 1);
    }

    pub(super) fn acknowledged(&self, publisher: &str, number: u64) {
        self.with(|inner| inner.acknowledged.insert((publisher.to_owned(), number), Instant::now()));
    }

    /// Records that a consumer has received a message.
    pub(super) fn record_delivery(&self, group: &str, text: &str) {
        let key = key(text);
        self.with(|inner| {
            let of = inner.groups.entry(group.to_owned()).or_default();
            if let Some((acked, consumer)) = of.acked.get(&key) {
                // An acknowledgment is guaranteed only if no interruption followed shortly after it.
                let may_be_lost = inner.interruptions.iter().any(|(at, of)| {
                    of.is_none_or(|of| of == *consumer) && *at >= *acked && at.duration_since(*acked) < DURABLE_AFTER
                });
                if !may_be_lost {
                    of.faults.push(format!("{group}: {key:?} again, {:?} after its acknowledgement", acked.elapsed()));
                }
                of.twice += 1;
            }
            of.delivered.push(key);
        });
    }

    /// Records that a consumer has acknowledged a message, on a connection that it opened at `connected_at`.
    pub(super) fn acked(&self, group: &str, consumer: &'static str, connected_at: Instant, text: &str) {
        let key = key(text);
        self.with(|inner| {
            // A slow consumer keeps acknowledging the messages in its socket after the kill, but those acknowledgments
            // never arrive.
            if inner.interruptions.iter().any(|(at, of)| of.is_none() && *at >= connected_at) {
                return;
            }
            inner.groups.entry(group.to_owned()).or_default().acked.insert(key, (Instant::now(), consumer));
        });
    }

    pub(super) fn add_dead(&self, group: &str, text: &str) {
        self.with(|inner| inner.groups.entry(group.to_owned()).or_default().dead.insert(key(text)));
    }

    pub(super) fn add_plain(&self, text: &str) {
        self.with(|inner| inner.plain.insert(key(text)));
    }

    pub(super) fn judge(&self, rounds: u64, took: Duration) {
        self.with(|inner| {
            let mut faults = Vec::new();
            let mut stats = Vec::new();
            for group in GROUPS {
                let of = inner.groups.entry(group.to_owned()).or_default();
                faults.extend(of.faults.iter().take(REPORTED_MAX).cloned());
                let distinct: BTreeSet<&Key> = of.delivered.iter().collect();
                stats.push(format!(
                    "{group}: {} deliveries of {}, {} after an acknowledgement, {} dead",
                    of.delivered.len(),
                    distinct.len(),
                    of.twice,
                    of.dead.len()
                ));
                let lost: Vec<&Key> = inner.acknowledged.keys().filter(|key| !distinct.contains(key)).collect();
                let lost: Vec<&Key> = lost.into_iter().filter(|key| !of.dead.contains(*key)).collect();
                if group == "once" {
                    // Messages delivered to a connection that died are lost, and so are messages not yet written at a
                    // kill.
                    stats.push(format!("once: {} given to nobody", lost.len()));
                    let twice = of.delivered.len() - distinct.len();
                    if twice > 0 {
                        faults.push(format!("once: {twice} came twice"));
                    }
                } else if !lost.is_empty() {
                    faults.push(format!(
                        "{group}: {} lost: {}",
                        lost.len(),
                        describe_losses(&lost, &inner.acknowledged, &inner.interruptions)
                    ));
                }
            }
            // In a cluster, an unacknowledged publish can arrive late, from its copy on the other node.
            let mut delivered = inner.groups["keys"].delivered.clone();
            delivered.retain(|key| !primer_harness::has_twins() || inner.acknowledged.contains_key(key));
            faults.extend(order(&delivered));
            let plain: Vec<&Key> = inner
                .acknowledged
                .keys()
                .filter(|(publisher, _)| {
                    PUBLISHERS.iter().any(|(id, _, _, topic)| id == publisher && *topic == "shared/x")
                })
                .filter(|key| !inner.plain.contains(*key))
                .collect();
            if !plain.is_empty() {
                faults.push(format!(
                    "plain: {} lost: {}",
                    plain.len(),
                    describe_losses(&plain, &inner.acknowledged, &inner.interruptions)
                ));
            }
            println!(
                "{rounds} kills, {} published, {} of them acknowledged\n{}\n{} faults, {:.1} s",
                inner.sent,
                inner.acknowledged.len(),
                stats.join("\n"),
                faults.len(),
                took.as_secs_f64()
            );
            assert!(faults.is_empty(), "{} faults:\n{}", faults.len(), faults.join("\n"));
            assert!(inner.acknowledged.len() as u64 > rounds * 30, "too few messages for a meaningful test");
        });
    }
}

/// Describes some of the lost messages, and how long before a kill each was acknowledged.
fn describe_losses(
    lost: &[&Key],
    acknowledged: &BTreeMap<Key, Instant>,
    interruptions: &[(Instant, Option<&'static str>)],
) -> String {
    let kills: Vec<Instant> = interruptions.iter().filter(|(_, of)| of.is_none()).map(|(at, _)| *at).collect();
    let describe = |key: &&Key| {
        let at = acknowledged[*key];
        let next = kills.iter().position(|kill| *kill > at);
        let before = next.map(|kill| kills[kill].duration_since(at));
        format!("{key:?} ({before:?} before kill {next:?})")
    };
    lost.iter().take(4 * REPORTED_MAX).map(describe).collect::<Vec<_>>().join(", ")
}

/// Checks that no message overtakes an earlier one of the same key on its first delivery. Returns the faults.
fn order(delivered: &[Key]) -> Vec<String> {
    let mut faults = Vec::new();
    let mut last: BTreeMap<&str, u64> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for key in delivered.iter().filter(|key| seen.insert(*key)) {
        if let Some(before) = last.insert(&key.0, key.1).filter(|before| *before > key.1) {
            faults.push(format!("keys: {key:?} after {before}"));
        }
    }
    faults.truncate(REPORTED_MAX);
    faults
}
