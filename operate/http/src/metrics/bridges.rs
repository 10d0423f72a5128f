//! Metrics of bridges. A broker has 100 bridges at most, and each has a fixed set of series.

use primer_bridge::{
    commands::BridgeList,
    status::{BridgeStatus, LaneStatus, Phase},
};

use super::scrape::{Sample, Scrape};

/// Name, help, and the figure of a bridge.
type Column<T> = (&'static str, &'static str, fn(&BridgeStatus) -> T);

const COUNTS: [Column<u64>; 13] = [
    ("primer_bridge_connected", "Whether any node is connected to the remote.", |one| one.is_connected.into()),
    ("primer_bridge_down", "Whether the bridge is unexpectedly disconnected.", |one| is_down(one).into()),
    ("primer_bridge_paused", "Whether the bridge is paused.", |one| (one.state == Phase::Paused).into()),
    ("primer_bridge_messages", "Number of messages in the outbox.", |one| one.backlog as u64),
    ("primer_bridge_bytes", "Total size of messages in the outbox.", |one| one.backlog_bytes),
    ("primer_bridge_in_flight", "Number of messages awaiting acknowledgment.", |one| one.in_flight as u64),
    ("primer_bridge_window", "Maximum number of in-flight messages.", |one| one.window as u64),
    ("primer_bridge_dead_letters", "Number of dead letters across all lanes.", |one| {
        sum(one, |lane| lane.dead_letters as u64)
    }),
    ("primer_bridge_connects_total", "Total connections established.", |one| one.counters.connects),
    ("primer_bridge_sent_total", "Total messages sent, including retries.", |one| one.counters.sent),
    ("primer_bridge_acked_total", "Total messages acknowledged or sent at QoS 0.", |one| one.counters.acknowledged),
    ("primer_bridge_resent_total", "Total messages resent.", |one| one.counters.again),
    ("primer_bridge_received_total", "Total messages received from the remote.", |one| one.counters.received),
];

/// Durations in milliseconds. An unknown duration has no series.
const TIMES: [Column<Option<f64>>; 5] = [
    ("primer_bridge_oldest_seconds", "Age of the oldest message in the outbox.", |one| {
        Some(one.oldest_ms.unwrap_or(0) as f64)
    }),
    ("primer_bridge_drain_seconds", "Estimated time until the outbox is empty.", |one| Some(one.drain_ms? as f64)),
    ("primer_bridge_full_seconds", "Estimated time until a lane is full.", |one| Some(one.full_ms? as f64)),
    ("primer_bridge_ack_seconds", "Recent acknowledgment latency.", |one| one.ack_ms),
    ("primer_bridge_held_seconds_total", "Total time spent throttled by the rate limit.", |one| {
        Some(one.counters.held_s * 1e3)
    }),
];

pub(super) fn add(all: &mut Scrape, BridgeList { bridges, repeats, .. }: &BridgeList) {
    for (name, help, figure) in COUNTS {
        all.family(name, help).by("bridge", bridges.iter().map(|one| (&one.name, figure(one))));
    }
    for (name, help, ms) in TIMES {
        let known = bridges.iter().filter_map(|one| Some((&one.name, Sample::Real(ms(one)? / 1e3))));
        all.family(name, help).by("bridge", known);
    }
    by_kind(
        all,
        bridges,
        "primer_bridge_dropped_total",
        "Total messages dropped before forwarding.",
        "reason",
        |one| {
            let full = sum(one, |lane| lane.dropped);
            let expired = sum(one, |lane| lane.expired);
            [("full", full), ("expired", expired), ("denied", one.counters.denied)]
        },
    );
    by_kind(
        all,
        bridges,
        "primer_bridge_refused_total",
        "Total messages rejected by the local or remote broker.",
        "side",
        |one| [("remote", one.counters.refused.values().sum()), ("local", one.counters.refused_here.values().sum())],
    );
    by_kind(all, bridges, "primer_bridge_skipped_total", "Total messages intentionally skipped.", "reason", |one| {
        let counters = &one.counters;
        [
            ("looped", counters.looped),
            ("seen", counters.seen),
            ("ring", counters.ring),
            ("echo", counters.echo),
            ("unchanged", counters.unchanged),
            ("unwanted", counters.unwanted),
            ("superseded", counters.superseded),
        ]
    });
    all.family("primer_bridge_repeats_total", "Total duplicate messages received from bridges or clients.")
        .by("reason", repeats.clone());
}

fn by_kind<const N: usize>(
    all: &mut Scrape,
    bridges: &[BridgeStatus],
    name: &str,
    help: &str,
    label: &'static str,
    stats: impl Fn(&BridgeStatus) -> [(&'static str, u64); N],
) {
    let family = all.family(name, help);
    for one in bridges {
        for (kind, count) in stats(one) {
            family.add(&[("bridge", &one.name), (label, kind)], count);
        }
    }
}

fn is_down(bridge: &BridgeStatus) -> bool {
    !bridge.is_connected && matches!(bridge.state, Phase::Connecting | Phase::Disconnected | Phase::Standby)
}

fn sum(bridge: &BridgeStatus, figure: fn(&LaneStatus) -> u64) -> u64 {
    bridge.lanes.iter().map(figure).sum()
}
