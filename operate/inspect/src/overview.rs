//! One node's overview. Rates are derived from two scans of the sessions and queues, computed once for all viewers.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use primer::{
    Durability,
    frontend::{routing::SubscriberKey, storage::StoreStats, system::unix_ms_of},
    info::{GroupInfo, QueueInfo},
};
use primer_broker::{
    admin::view::{BrokerView, MessageCounts, SessionStatus, SessionTraffic, SessionView, WATCH_LEASE_MS},
    diagnostics::model::cut,
};
use primer_core::{
    address::{FilterAddress, FilterDialect},
    queue::name::DEFAULT_GROUP,
};
use tokio::{
    sync::Mutex,
    task::yield_now,
    time::{Instant, sleep},
};

use crate::{
    alarms, flows,
    limits::SCAN_SLICE,
    model::{ClientRow, ClientSort, NodeStats, Overview, OverviewSelection, QueueRow, StoreRow},
};

/// Minimum interval between scans.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// Maximum interval between scans.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Interval as a multiple of a scan's duration, so that scanning uses half a percent of a core.
const PAUSE_FACTOR: u32 = 200;

/// Number of messages at which a queue has a backlog rather than just a few long jobs.
const BACKLOG_MIN: usize = 10;

/// How long a worker may take to restart before its absence raises an alarm, in milliseconds.
const UNATTENDED_MS: u64 = 15_000;

/// Caches the latest scan while there are viewers.
#[derive(Debug, Default, Clone)]
pub(crate) struct OverviewCache(Arc<Mutex<Option<OverviewScan>>>);

#[derive(Debug, Default)]
struct OverviewScan {
    at_ms: u64,
    next_ms: u64,
    took: Duration,
    messages: MessageCounts,
    sessions: HashMap<SubscriberKey, SessionTraffic, foldhash::fast::RandomState>,
    /// Two earlier snapshots of the queues, older first.
    queues: [Arc<Baseline>; 2],
    store: Option<StoreStats>,
    overview: Arc<Overview>,
}

/// Interval between baselines. Measured over a single second, a slow queue's forecast would flap.
const BASELINE_MS: u64 = 10_000;

#[derive(Debug, Default)]
struct Baseline {
    at_ms: u64,
    queues: HashMap<Arc<str>, QueueInfo>,
}

impl OverviewCache {
    /// Returns the latest overview with all rows. The first viewer waits a second for the rates.
    pub(crate) async fn overview(&self, broker: &BrokerView) -> Arc<Overview> {
        let mut last = self.0.lock().await;
        let clock = broker.clock();
        broker.extend_sampling(clock.now_ms());
        // Keep the previous scan until the next one completes, because a viewer can disconnect at any time.
        let before = match &mut *last {
            Some(walk) if clock.now_ms() < walk.next_ms => return Arc::clone(&walk.overview),
            Some(walk) => &*walk,
            None => &{
                let first = OverviewScan::after(&OverviewScan::default(), broker).await;
                sleep(PAUSE_MIN).await;
                first
            },
        };
        let next = OverviewScan::after(before, broker).await;
        let walk = last.insert(next);
        let shared = Arc::clone(&self.0);
        let at_ms = walk.at_ms;
        let end = clock.instant(walk.next_ms + WATCH_LEASE_MS);
        primer::frontend::system::spawn(async move {
            tokio::time::sleep_until(end.into()).await;
            shared.lock().await.take_if(|walk| walk.at_ms == at_ms);
        });
        Arc::clone(&walk.overview)
    }
}

impl OverviewScan {
    async fn after(before: &Self, broker: &BrokerView) -> Self {
        let started = Instant::now();
        let at_ms = broker.clock().now_ms();
        let seconds = (at_ms - before.at_ms).max(1) as f64 / 1_000.0;
        let messages = broker.message_counts();
        let store = broker.node().backend().storage().map(|storage| storage.store().stats());
        let mut walk = Self { at_ms, messages, store, ..Self::default() };
        let in_rate = (messages.received - before.messages.received) as f64 / seconds;
        let out_rate = (messages.sent - before.messages.sent) as f64 / seconds;
        let store = walk.store.zip(before.store).map(|(now, before)| store_row(broker, &now, &before, seconds));
        let mut all = Overview {
            node: broker.node_name(),
            uptime_ms: at_ms,
            unix_ms: broker.clock().unix_ms(),
            in_rate,
            out_rate,
            store,
            dropped: messages.dropped,
            ..Overview::default()
        };
        let mut idle = Duration::ZERO;
        let mut consumers = ConsumersByQueue::new();
        for sessions in broker.sessions().chunks(SCAN_SLICE) {
            for session in sessions {
                let status = session.status(at_ms);
                let earlier = before.sessions.get(&session.key()).copied().unwrap_or_default();
                walk.sessions.insert(session.key(), status.traffic);
                // Another node's session is reported by that node.
                if status.is_served_here {
                    let row = client_row(session.client_id(), &status, at_ms, &earlier, seconds);
                    all.clients.push(ClientRow { node: all.node.clone(), ..row });
                }
                if status.connection.is_some() {
                    record_consumer(&mut consumers, session, status.has_unacknowledged);
                }
            }
            idle += timed_yield().await;
        }
        let [older, newer] = &before.queues;
        let mut now = Baseline { at_ms, ..Baseline::default() };
        for queues in broker.node().queues(None, usize::MAX).chunks(SCAN_SLICE) {
            for info in queues.iter().map(primer::Queue::info) {
                let known = [older, newer]
                    .into_iter()
                    .find_map(|baseline| Some((baseline.queues.get(&info.name)?, at_ms - baseline.at_ms)));
                let (then, ago_ms) = known.unwrap_or((&info, 1));
                let [clients, mut at_limit] =
                    consumers.remove(&*info.name).unwrap_or_default().map(|names| flows::joined(&names));
                if info.is_paused || info.groups.iter().all(|group| group.stats.ready() == 0) {
                    at_limit.clear();
                }
                let row = queue_row(broker, &info, then, ago_ms as f64 / 1_000.0);
                all.queues.push(QueueRow { clients, at_limit, ..row });
                now.queues.insert(Arc::clone(&info.name), info);
            }
            idle += timed_yield().await;
        }
        let is_due = at_ms >= newer.at_ms + BASELINE_MS || now.queues.len() != newer.queues.len();
        walk.queues = if is_due { [Arc::clone(newer), Arc::new(now)] } else { before.queues.clone() };
        all.connected = all.clients.iter().filter(|row| row.from.is_some()).count() as u64;
        all.away = all.clients.len() as u64 - all.connected;
        let at_leader: Vec<QueueRow> = all.queues.iter().filter(|row| row.is_from_leader).cloned().collect();
        all.waiting = all.clients.iter().map(|row| row.waiting).chain(at_leader.iter().map(|row| row.messages)).sum();
        all.nodes = vec![node_share(&all)];
        all.flows = flows::all(broker).await;
        all.alarms = alarms::all(broker, &at_leader).await;
        all.flow_count = all.flows.len() as u64;
        walk.took = started.elapsed().saturating_sub(idle);
        // A single scan can be slow because the thread was preempted.
        let pause = (walk.took.min(before.took) * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        Self { next_ms: at_ms + pause.as_millis() as u64, overview: Arc::new(all), ..walk }
    }
}

/// Consuming clients by queue: all of them, and those with outstanding acknowledgments.
type ConsumersByQueue = HashMap<String, [BTreeSet<String>; 2]>;

fn record_consumer(all: &mut ConsumersByQueue, session: &SessionView, has_unacknowledged: bool) {
    for full_filter in session.consumed_filters() {
        if let Some(FilterAddress::Queue { name, .. }) = FilterAddress::of(&full_filter, FilterDialect::Standard) {
            let [clients, busy] = all.entry(name.to_owned()).or_default();
            let id = cut(session.client_id());
            clients.insert(id.to_owned());
            busy.extend(has_unacknowledged.then(|| id.to_owned()));
        }
    }
}

async fn timed_yield() -> Duration {
    let started = Instant::now();
    yield_now().await;
    started.elapsed()
}

fn node_share(all: &Overview) -> NodeStats {
    let Overview { connected, in_rate, out_rate, .. } = *all;
    NodeStats { name: all.node.clone(), connected, in_rate, out_rate, store: all.store.clone() }
}

/// Returns a session's row without its node.
fn client_row(id: &str, status: &SessionStatus, now_ms: u64, before: &SessionTraffic, seconds: f64) -> ClientRow {
    let SessionStatus { connection, last_identity, traffic, backlog, .. } = status;
    ClientRow {
        node: String::new(),
        id: cut(id).to_owned(),
        user: last_identity.as_ref().and_then(|identity| Some(cut(identity.username.as_deref()?).to_owned())),
        from: connection.as_ref().map(|connection| connection.identity.peer),
        in_rate: (traffic.received - before.received) as f64 / seconds,
        out_rate: f64::from(traffic.sent.wrapping_sub(before.sent)) / seconds,
        byte_rate: (traffic.bytes - before.bytes) as f64 / seconds,
        drop_rate: f64::from(traffic.dropped.wrapping_sub(before.dropped)) / seconds,
        waiting: backlog.messages as u64,
        oldest_ms: backlog.oldest_ms,
        unacknowledged: backlog.in_flight as u64,
        heard_ms_ago: connection.as_ref().map(|connection| now_ms.saturating_sub(connection.heard_at_ms)),
    }
}

pub(crate) fn queue_row(broker: &BrokerView, now: &QueueInfo, before: &QueueInfo, seconds: f64) -> QueueRow {
    let message_usage = now.definition.messages_limit().map(|max| (now.messages as u64, before.messages as u64, max));
    let byte_usage = now.definition.bytes_limit().map(|max| (now.bytes, before.bytes, max));
    let limits: Vec<_> = message_usage.into_iter().chain(byte_usage).collect();
    let fills_disk =
        now.bytes > before.bytes && now.messages >= BACKLOG_MIN && now.definition.sync != Durability::Memory;
    let disk_left = broker.node().backend().storage().filter(|_| fills_disk).and_then(|storage| storage.full_in_ms());
    let time_left = |(now, before, max): (u64, u64, u64)| {
        (now > before || now >= max).then(|| {
            (max.saturating_sub(now) as f64 * 1_000.0 * seconds / now.saturating_sub(before).max(1) as f64) as u64
        })
    };
    let fill = limits.iter().map(|(now, _, max)| *now as f64 / *max as f64).fold(0.0, f64::max).min(1.0);
    // A trimming queue oscillates between its two watermarks, which should count as a single problem.
    let is_trimming = now.has_trimmed || now.counts.trimmed > 0 && fill > 0.85;
    let is_over = 2 * now.messages > before.messages && now.counts.refused > before.counts.refused;
    let oldest_ms = now.oldest.map(|at| broker.clock().unix_ms().saturating_sub(unix_ms_of(at)));
    // It isn't a consumer's fault if delayed messages, or those of an offline group, are old.
    let owes_most = |group: &GroupInfo| {
        group.stats.consumers > 0 && 2 * group.stats.pending.saturating_sub(group.stats.waiting) > now.messages
    };
    let is_sustained = now.messages >= before.messages.max(BACKLOG_MIN) && oldest_ms >= Some(alarms::STALLED_MS);
    // A message with an unknown timestamp has waited long enough to be evicted from memory.
    let has_waited = now.messages > 0 && oldest_ms.is_none_or(|ms| ms >= UNATTENDED_MS);
    QueueRow {
        is_trimming,
        last_trim: now.last_trim.clone().filter(|_| is_trimming),
        blocked_key: now.blocked_key.clone(),
        unattended: unattended_group(now).filter(|_| has_waited).map(str::to_owned),
        is_behind: is_sustained && !now.is_paused && now.groups.iter().any(owes_most),
        is_from_leader: now
            .leader
            .zip(broker.node().cluster())
            .is_none_or(|(leader, cluster)| leader == cluster.node()),
        name: now.name.to_string(),
        messages: now.messages as u64,
        oldest_ms,
        consumers: now.groups.iter().map(|group| group.stats.consumers as u64).sum(),
        leased: now.groups.iter().map(|group| group.stats.leased as u64).sum(),
        in_rate: now.counts.pushed.saturating_sub(before.counts.pushed) as f64 / seconds,
        out_rate: now.counts.acked.saturating_sub(before.counts.acked) as f64 / seconds,
        full_in_ms: limits.into_iter().filter_map(time_left).chain(disk_left).chain(is_over.then_some(0)).min(),
        is_paused: now.is_paused,
        clients: Vec::new(),
        at_limit: Vec::new(),
        fill,
        empty_in_ms: (1..before.messages)
            .contains(&now.messages)
            .then(|| (now.messages as f64 * 1_000.0 * seconds / (before.messages - now.messages) as f64) as u64),
    }
}

/// Returns a group that has messages ready but no consumer.
fn unattended_group(queue: &QueueInfo) -> Option<&str> {
    if queue.groups.is_empty() {
        return Some(DEFAULT_GROUP);
    }
    queue.groups.iter().find(|group| group.stats.consumers == 0 && group.stats.ready() > 0).map(|group| &*group.name)
}

fn store_row(broker: &BrokerView, now: &StoreStats, before: &StoreStats, seconds: f64) -> StoreRow {
    let rate = |of: fn(&StoreStats) -> u64| (of(now) - of(before)) as f64 / seconds;
    StoreRow {
        written_today_bytes: now.written_today_bytes,
        daily_budget_bytes: broker.daily_write_budget_bytes(),
        write_rate: rate(|stats| stats.written_bytes),
        payload_rate: rate(|stats| stats.payload_bytes),
        commit_rate: rate(|stats| stats.commits),
        live_bytes: now.live_bytes,
        file_bytes: now.file_bytes,
        limit_bytes: now.budget_bytes,
        full_in_ms: broker.node().backend().storage().and_then(|storage| storage.full_in_ms()),
    }
}

impl Overview {
    /// Returns the overview limited to the top rows that match the selection.
    pub(crate) fn page(&self, selection: &OverviewSelection) -> Self {
        let OverviewSelection { sort, limit, .. } = *selection;
        let sort_key = |row: &ClientRow| match sort {
            ClientSort::In => row.in_rate,
            ClientSort::Out => row.out_rate,
            ClientSort::Bytes => row.byte_rate,
            ClientSort::Wait => row.waiting as f64,
            ClientSort::Drops => row.drop_rate,
            ClientSort::Name => 0.0,
        };
        let filter = selection.filter.to_lowercase();
        let is_wanted = |name: &String| filter.is_empty() || name.to_lowercase().contains(&filter);
        let clients = self.clients.iter().filter(|row| is_wanted(&row.id));
        let flows = self.flows.iter().filter(|flow| flow.publishers.iter().chain([&flow.topic]).any(is_wanted));
        let queues = self.queues.iter().filter(|row| is_wanted(&row.name));
        Self {
            clients: first(clients, limit, |a, b| sort_key(b).total_cmp(&sort_key(a)).then_with(|| a.id.cmp(&b.id))),
            flows: flows.take(limit).cloned().collect(),
            queues: first(queues, limit, |a, b| (b.messages, &a.name).cmp(&(a.messages, &b.name))),
            node: self.node.clone(),
            nodes: self.nodes.clone(),
            missing: self.missing.clone(),
            alarms: self.alarms.clone(),
            store: self.store.clone(),
            ..*self
        }
    }
}

fn first<'r, T: Clone + 'r>(
    rows: impl Iterator<Item = &'r T>,
    limit: usize,
    order: impl Fn(&&T, &&T) -> std::cmp::Ordering,
) -> Vec<T> {
    let mut rows: Vec<&T> = rows.collect();
    if rows.len() > limit {
        rows.select_nth_unstable_by(limit, &order);
        rows.truncate(limit);
    }
    rows.sort_by(order);
    rows.into_iter().cloned().collect()
}
