//! Bridge metrics. A broker has at most 100 bridges, each with a fixed set of series.

use primer_bridge::{
    commands::BridgeList,
    status::{BridgeStatus, LaneStatus, Phase},
};

use super::scrape::{Sample, Scrape};

/// Metric name, help text, and a function that reads the value from a bridge.
type BridgeColumn<T> = (&'static str, &'static str, fn(&BridgeStatus) -> T);

const COUNTS: [BridgeColumn<u64>; 13] = [
    ("primer_bridge_connected", "Whether any node is connected to the remote.", |bridge| bridge.is_connected.into()),
    ("primer_bridge_down", "Whether the bridge is unexpectedly disconnected.", |bridge| is_down(bridge).into()),
    ("primer_bridge_paused", "Whether the bridge is paused.", |bridge| (bridge.state == Phase::Paused).into()),
    ("primer_bridge_messages", "Number of messages in the outbox.", |bridge| bridge.backlog as u64),
    ("primer_bridge_bytes", "Total size of messages in the outbox.", |bridge| bridge.backlog_bytes),
    ("primer_bridge_in_flight", "Number of messages awaiting acknowledgment.", |bridge| bridge.in_flight as u64),
    ("primer_bridge_window", "Maximum number of in-flight messages.", |bridge| bridge.window as u64),
    ("primer_bridge_dead_letters", "Number of dead letters across all lanes.", |bridge| {
        sum(bridge, |lane| lane.dead_letters as u64)
    }),
    ("primer_bridge_connects_total", "Total connections established.", |bridge| bridge.counters.connects),
    ("primer_bridge_sent_total", "Total messages sent, including retries.", |bridge| bridge.counters.sent),
    ("primer_bridge_acked_total", "Total messages acknowledged or sent at QoS 0.", |bridge| {
        bridge.counters.acknowledged
    }),
    ("primer_bridge_resent_total", "Total messages resent.", |bridge| bridge.counters.again),
    ("primer_bridge_received_total", "Total messages received from the remote.", |bridge| bridge.counters.received),
];

/// Durations in milliseconds. An unknown duration has no series.
const TIMES: [BridgeColumn<Option<f64>>; 5] = [
    ("primer_bridge_oldest_seconds", "Age of the oldest message in the outbox.", |bridge| {
        Some(bridge.oldest_ms.unwrap_or(0) as f64)
    }),
    ("primer_bridge_drain_seconds", "Estimated time until the outbox is empty.", |bridge| {
        Some(bridge.drain_ms? as f64)
    }),
    ("primer_bridge_full_seconds", "Estimated time until a lane is full.", |bridge| Some(bridge.full_ms? as f64)),
    ("primer_bridge_ack_seconds", "Recent acknowledgment latency.", |bridge| bridge.ack_ms),
    ("primer_bridge_held_seconds_total", "Total time spent throttled by the rate limit.", |bridge| {
        Some(bridge.counters.held_s * 1e3)
    }),
];

pub(super) fn add(all: &mut Scrape, BridgeList { bridges, repeats, .. }: &BridgeList) {
    for (name, help, counter) in COUNTS {
        all.family(name, help).by("bridge", bridges.iter().map(|bridge| (&bridge.name, counter(bridge))));
    }
    for (name, help, ms) in TIMES {
        let known = bridges.iter().filter_map(|bridge| Some((&bridge.name, Sample::Real(ms(bridge)? / 1e3))));
        all.family(name, help).by("bridge", known);
    }
    by_kind(
        all,
        bridges,
        "primer_bridge_dropped_total",
        "Total messages dropped before forwarding.",
        "reason",
        |bridge| {
            let full = sum(bridge, |lane| lane.dropped);
            let expired = sum(bridge, |lane| lane.expired);
            [("full", full), ("expired", expired), ("denied", bridge.counters.denied)]
        },
    );
    by_kind(
        all,
        bridges,
        "primer_bridge_refused_total",
        "Total messages rejected by the local or remote broker.",
        "side",
        |bridge| {
            [("remote", bridge.counters.refused.values().sum()), ("local", bridge.counters.refused_here.values().sum())]
        },
    );
    by_kind(all, bridges, "primer_bridge_skipped_total", "Total messages intentionally skipped.", "reason", |bridge| {
        let counters = &bridge.counters;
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
    for bridge in bridges {
        for (kind, count) in stats(bridge) {
            family.add(&[("bridge", &bridge.name), (label, kind)], count);
        }
    }
}

fn is_down(bridge: &BridgeStatus) -> bool {
    !bridge.is_connected && matches!(bridge.state, Phase::Connecting | Phase::Disconnected | Phase::Standby)
}

fn sum(bridge: &BridgeStatus, counter: fn(&LaneStatus) -> u64) -> u64 {
    bridge.lanes.iter().map(counter).sum()
}
