//! Metrics under their EMQX 5 names, for its REST API and Grafana dashboards.

use std::collections::BTreeMap;

use primer::drops::Reason;
use primer_broker::{SysSnapshot, admin::console::Console};

use super::scrape::Scrape;

pub(crate) type CountersByName = BTreeMap<&'static str, u64>;

/// Returns the number of running and stopped nodes.
pub(crate) fn nodes(console: &Console) -> [u64; 2] {
    let peers = console.node().cluster().map(primer::frontend::cluster::Cluster::peers).unwrap_or_default();
    let stopped = peers.iter().filter(|peer| !peer.is_steady()).count();
    [(peers.len() - stopped).max(1) as u64, stopped as u64]
}

pub(super) fn connects_denied(now: &SysSnapshot) -> u64 {
    ["bad_user_name_or_password", "not_authorized", "banned"]
        .iter()
        .filter_map(|reason| now.refusals.get(*reason))
        .sum()
}

/// Returns the gauges. EMQX counts an offline session as a connection.
pub(crate) fn stats(now: &SysSnapshot) -> CountersByName {
    CountersByName::from([
        ("connections.count", now.sessions),
        ("channels.count", now.sessions),
        ("sessions.count", now.sessions),
        ("live_connections.count", now.connected),
        ("live_connections.max", now.connections_max),
        ("subscriptions.count", now.subscriptions),
        ("suboptions.count", now.subscriptions),
        ("subscribers.count", now.subscriptions - now.shared_subscriptions),
        ("subscriptions.shared.count", now.shared_subscriptions),
        ("retained.count", now.retained),
        ("delayed.count", now.delayed),
    ])
}

/// Returns selected gauges, and the rates of received, sent and dropped messages.
pub(crate) fn current(now: &SysSnapshot, [received, sent, dropped]: [u64; 3]) -> CountersByName {
    CountersByName::from([
        ("connections", now.sessions),
        ("live_connections", now.connected),
        ("subscriptions", now.subscriptions),
        ("shared_subscriptions", now.shared_subscriptions),
        ("retained_msg_count", now.retained),
        ("received_msg_rate", received),
        ("sent_msg_rate", sent),
        ("dropped_msg_rate", dropped),
    ])
}

pub(crate) fn metrics(now: &SysSnapshot) -> CountersByName {
    let attempts = now.totals.logins.get() + now.connects_refused;
    let endings = now.disconnects.values().sum::<u64>();
    let [normal, closed] = ["normal", "tcp_closed"].map(|reason| now.disconnects.get(reason).copied().unwrap_or(0));
    let drops = |reasons: &[Reason]| reasons.iter().map(|reason| now.dropped_for(*reason)).sum();
    CountersByName::from([
        ("bytes.received", now.totals.received_bytes.get()),
        ("bytes.sent", now.totals.sent_bytes.get()),
        ("client.connect", attempts),
        ("client.connack", attempts),
        ("client.authenticate", attempts),
        ("client.authorize", now.publishes_received + now.totals.subscribes.get()),
        ("client.auth.anonymous", now.totals.anonymous_logins.get()),
        ("client.connected", now.totals.logins.get()),
        ("client.disconnected", endings),
        ("client.subscribe", now.totals.subscribes.get()),
        ("client.unsubscribe", now.totals.unsubscribes.get()),
        ("delivery.dropped.expired", drops(&[Reason::Expired])),
        ("delivery.dropped.queue_full", drops(&[Reason::QueueOverflow, Reason::SlowConsumer])),
        ("delivery.dropped.too_large", drops(&[Reason::TooLarge])),
        ("messages.received", now.publishes_received),
        ("messages.publish", now.publishes_received),
        ("messages.sent", now.publishes_sent),
        ("messages.delivered", now.publishes_sent),
        ("messages.dropped", now.dropped()),
        ("messages.qos0.received", now.received_by_qos[0]),
        ("messages.qos1.received", now.received_by_qos[1]),
        ("messages.qos2.received", now.received_by_qos[2]),
        ("messages.qos0.sent", now.sent_by_qos[0]),
        ("messages.qos1.sent", now.sent_by_qos[1]),
        ("messages.qos2.sent", now.sent_by_qos[2]),
        ("packets.received", now.totals.packets_received.get()),
        ("packets.sent", now.totals.packets_sent.get()),
        ("packets.connect.received", attempts),
        ("packets.connack.sent", attempts),
        ("packets.connack.error", now.connects_refused),
        ("packets.connack.auth_error", connects_denied(now)),
        ("packets.disconnect.received", normal),
        ("packets.disconnect.sent", endings - normal - closed),
        ("packets.publish.received", now.publishes_received),
        ("packets.publish.sent", now.publishes_sent),
        ("packets.publish.auth_error", drops(&[Reason::NotAuthorized])),
        ("packets.publish.error", drops(&[Reason::NotAuthorized, Reason::InvalidTopic, Reason::ByRule])),
        (
            "packets.publish.dropped",
            drops(&[Reason::QueueFull, Reason::DiskFull, Reason::DiskFailed, Reason::Overloaded]),
        ),
        ("packets.subscribe.received", now.totals.subscribes.get()),
        ("packets.suback.sent", now.totals.subscribes.get()),
        ("packets.subscribe.error", now.totals.subscribes_refused.get()),
        ("packets.subscribe.auth_error", now.totals.subscribes_denied.get()),
        ("packets.unsubscribe.received", now.totals.unsubscribes.get()),
        ("packets.unsubscribe.error", 0), // Primer refuses no UNSUBSCRIBE
        ("session.takenover", now.totals.taken_over.get()),
    ])
}

pub(crate) fn scrape(console: &Console, now: &SysSnapshot) -> Scrape {
    let mut all = Scrape::default();
    let nodes = std::iter::zip(["cluster.nodes.running", "cluster.nodes.stopped"], nodes(console));
    for (name, value) in stats(now).into_iter().chain(metrics(now)).chain(nodes) {
        let short = if name == "packets.connect.received" { "packets.connect" } else { name };
        all.family(&format!("emqx_{}", short.replace('.', "_")), name).add(&[], value);
    }
    all
}
