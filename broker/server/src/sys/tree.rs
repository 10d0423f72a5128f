//! The `$SYS` tree, using mosquitto's names and a few of EMQX's (`$SYS/brokers/...`).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use primer::frontend::cluster::Cluster;
use tokio::time::Instant;

use super::{queues, snapshot::SysSnapshot, store};
use crate::{
    diagnostics::Diagnostics,
    publish::{batch::PublishBatch, pipeline},
    session::hub::{Hub, Plane},
    settings::BrokerSettings,
};

/// Minimum interval over a WAN for the statistics that are sent to all nodes, in milliseconds. The uptime changes every
/// time.
const WAN_INTERVAL_MS: u64 = 60_000;

/// Events per minute, averaged over 1, 5 and 15 minutes.
#[derive(Debug, Clone, Copy, Default)]
struct LoadAverage {
    last: u64,
    averages: [f64; 3],
}

/// Publishes the `$SYS` tree.
#[derive(Debug)]
pub(crate) struct SysPublisher {
    /// Time of the last turn, and the interval that was in effect then; `None` before the first turn.
    last: Option<(Instant, Duration)>,
    started: Instant,
    loads: BTreeMap<&'static str, LoadAverage>,
    loaded_at_ms: u64,
    /// Earliest time to next publish the statistics that are sent to all nodes.
    share_at_ms: u64,
    /// The last published values. Unchanged values are not republished.
    published: BTreeMap<String, String>,
}

impl SysPublisher {
    pub(crate) fn new(plane: &Plane) -> Self {
        let now_ms = plane.clock.now_ms();
        Self {
            last: None,
            started: Instant::now(),
            loads: BTreeMap::new(),
            loaded_at_ms: now_ms,
            share_at_ms: 0,
            published: BTreeMap::new(),
        }
    }

    /// Returns the time of the next turn. Changing the interval triggers one immediately.
    pub(crate) fn next(&self, settings: &BrokerSettings) -> Instant {
        const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
        match self.last.filter(|(_, interval)| *interval == settings.options().sys_interval) {
            Some((at, Duration::ZERO)) => at + YEAR,
            Some((at, interval)) => at + interval,
            None => self.started,
        }
    }

    /// Publishes the values that have changed. If `$SYS` is disabled, clears the values so they don't go stale.
    pub(crate) fn publish(&mut self, hub: &Hub, batch: &mut PublishBatch) {
        let interval = hub.settings.options().sys_interval;
        self.last = Some((Instant::now(), interval));
        if interval.is_zero() {
            for topic in std::mem::take(&mut self.published).into_keys() {
                pipeline::publish_text(hub, batch, &format!("$SYS/{topic}"), b"", true);
            }
            return;
        }
        let snapshot = SysSnapshot::of(hub);
        let mut values = totals(&snapshot);
        values.extend(store::values(&hub.settings, &hub.diagnostics, &snapshot));
        values.extend(queues::values(&snapshot));
        values.push(("brokers".to_owned(), node_name_list(&hub.plane, &hub.diagnostics)));
        if batch.now_ms >= self.share_at_ms {
            values.extend(emqx_values(&hub.diagnostics, &snapshot));
            if hub.settings.options().cluster.node.is_wan {
                self.share_at_ms = batch.now_ms + WAN_INTERVAL_MS;
            }
        }
        values
            .extend(snapshot.cluster.iter().map(|(name, count)| (format!("broker/cluster/{name}"), count.to_string())));
        values.extend(self.loads(&snapshot, batch.now_ms));
        self.remove_ended(hub, batch, &values);
        for (topic, value) in values {
            if self.published.get(&topic) != Some(&value) {
                pipeline::publish_text(hub, batch, &format!("$SYS/{topic}"), value.as_bytes(), true);
                self.published.insert(topic, value);
            }
        }
    }

    /// Clears the topics of queues and sessions that no longer appear in `values`.
    fn remove_ended(&mut self, hub: &Hub, batch: &mut PublishBatch, values: &[(String, String)]) {
        let present: BTreeSet<&String> = values.iter().map(|(topic, _)| topic).collect();
        let has_ended = |topic: &String, _: &mut String| queues::is_own(topic) && !present.contains(topic);
        for (topic, _) in self.published.extract_if(.., has_ended) {
            pipeline::publish_text(hub, batch, &format!("$SYS/{topic}"), b"", true);
        }
    }

    fn loads(&mut self, snapshot: &SysSnapshot, now_ms: u64) -> Vec<(String, String)> {
        let minutes = (now_ms.saturating_sub(self.loaded_at_ms)) as f64 / 60_000.0;
        self.loaded_at_ms = now_ms;
        if minutes <= 0.0 {
            return Vec::new();
        }
        let totals = [
            ("messages/received", snapshot.totals.packets_received.get()),
            ("messages/sent", snapshot.totals.packets_sent.get()),
            ("publish/received", snapshot.publishes_received),
            ("publish/sent", snapshot.publishes_sent),
            ("publish/dropped", snapshot.dropped()),
            ("bytes/received", snapshot.totals.received_bytes.get()),
            ("bytes/sent", snapshot.totals.sent_bytes.get()),
            ("sockets", snapshot.totals.accepted.get()),
            ("connections", snapshot.totals.logins.get()),
        ];
        let mut values = Vec::new();
        for (name, total) in totals {
            let load = self.loads.entry(name).or_default();
            let rate = total.saturating_sub(load.last) as f64 / minutes;
            load.last = total;
            for ((average, window), label) in
                load.averages.iter_mut().zip([1.0, 5.0, 15.0]).zip(["1min", "5min", "15min"])
            {
                let decay = (-minutes / window).exp();
                *average = rate + (*average - rate) * decay;
                values.push((format!("broker/load/{name}/{label}"), format!("{average:.2}")));
            }
        }
        values
    }
}

fn totals(s: &SysSnapshot) -> Vec<(String, String)> {
    let disconnected = s.sessions - s.connected;
    let stats = [
        ("clients/total", s.sessions),
        ("clients/connected", s.connected),
        ("clients/active", s.connected),
        ("clients/disconnected", disconnected),
        ("clients/inactive", disconnected),
        ("clients/maximum", s.connections_max),
        ("clients/expired", s.totals.sessions_expired.get()),
        ("connections/socket/count", s.connections),
        ("messages/received", s.totals.packets_received.get()),
        ("messages/sent", s.totals.packets_sent.get()),
        ("messages/stored", s.queued + s.retained),
        ("store/messages/count", s.queued + s.retained),
        ("store/messages/bytes", s.queued_bytes + s.retained_bytes),
        ("publish/messages/received", s.publishes_received),
        ("publish/messages/sent", s.publishes_sent),
        ("publish/messages/dropped", s.dropped()),
        ("publish/bytes/received", s.totals.payload_received_bytes.get()),
        ("publish/bytes/sent", s.totals.payload_sent_bytes.get()),
        ("bytes/received", s.totals.received_bytes.get()),
        ("bytes/sent", s.totals.sent_bytes.get()),
        ("subscriptions/count", s.subscriptions),
        ("shared_subscriptions/count", s.shared_subscriptions),
        ("retained messages/count", s.retained),
        ("heap/current", s.memory_bytes),
        ("heap/maximum", s.memory_bytes_max),
        ("connections/refused", s.connects_refused),
        ("delayed/count", s.delayed),
    ];
    let strings = [
        ("version", format!("primer version {}", env!("CARGO_PKG_VERSION"))),
        ("uptime", format!("{} seconds", s.uptime.as_secs())),
    ];
    let stats = stats.into_iter().map(|(name, count)| (name, count.to_string()));
    let drops = s.drops.iter().map(|(reason, count)| (format!("broker/drops/{}", reason.name()), count.to_string()));
    let totals = s.totals.each().map(|(name, _, count)| (format!("broker/totals/{name}"), count.to_string()));
    let mosquitto_topics = strings.into_iter().chain(stats).map(|(name, value)| (format!("broker/{name}"), value));
    mosquitto_topics.chain(totals).chain(drops).collect()
}

/// Returns the names of the responsive nodes, separated by commas.
fn node_name_list(plane: &Plane, diagnostics: &Diagnostics) -> String {
    let peers = plane.node.cluster().map(Cluster::peers).unwrap_or_default();
    let others = peers.into_iter().filter(|peer| peer.link.is_some() && peer.is_steady()).map(|peer| peer.member.name);
    let mut names: Vec<String> = others.chain([diagnostics.node_name()]).collect();
    names.sort_unstable();
    names.join(",")
}

/// Returns the statistics that are visible to subscribers on all cluster nodes.
fn emqx_values(diagnostics: &Diagnostics, snapshot: &SysSnapshot) -> Vec<(String, String)> {
    let node = diagnostics.node_name();
    vec![
        (format!("brokers/{node}/version"), env!("CARGO_PKG_VERSION").to_owned()),
        (format!("brokers/{node}/uptime"), (snapshot.uptime.as_secs() * 1000).to_string()),
        (format!("brokers/{node}/sysdescr"), "Primer, a distributed message queue and MQTT broker".to_owned()),
        (format!("brokers/{node}/datetime"), snapshot.unix_ms.to_string()),
        (format!("brokers/{node}/stats/connections/count"), snapshot.connected.to_string()),
        (format!("brokers/{node}/stats/sessions/count"), snapshot.sessions.to_string()),
        (format!("brokers/{node}/stats/subscriptions/count"), snapshot.subscriptions.to_string()),
        (format!("brokers/{node}/metrics/messages/received"), snapshot.publishes_received.to_string()),
        (format!("brokers/{node}/metrics/messages/sent"), snapshot.publishes_sent.to_string()),
    ]
}
