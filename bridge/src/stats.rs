//! Bridge statistics for operators: rates, forecasts, status, alarms and the `$SYS` topics.

use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

use primer::{Durability, Full, frontend::storage::NodeStorage, info::QueueInfo};
use primer_broker::{
    access::TopicAction,
    bridging::BridgeHandle,
    diagnostics::model::{Finding, Severity},
};
use primer_core::{humanize::span, queue::name::DEAD};
use primer_diagnostic::{Diagnostic, with_inline_hint};
use tokio::time::Instant;

use crate::{
    bridge::{LinkDirectives, RunRequest},
    definition::MqttVersion,
    outbox::LaneSpec,
    status::{BridgeStatus, LaneStatus, Phase},
    supervisor::BridgeSupervisor,
};

/// Sampling interval for the rates.
const SAMPLE: Duration = Duration::from_secs(1);
/// How often a changed backlog is published.
const PUBLISH: Duration = Duration::from_secs(2);
/// Alarm thresholds in milliseconds: time disconnected, and time until a lane is full.
const DOWN_MS: u64 = 10_000;
const FULL_SOON_MS: u64 = 3_600_000;
/// Age at which a backlog is no longer just a burst, in milliseconds.
const BEHIND_MS: u64 = 2_000;

/// Recent per-second rates for one lane.
#[derive(Debug, Clone, Copy, Default)]
struct LaneRates {
    /// Pushed and acknowledged message counts at the last sample.
    last: Option<(u64, u64)>,
    pushed: f64,
    acknowledged: f64,
}

/// State behind a bridge's statistics.
#[derive(Debug)]
pub(crate) struct BridgeReporter {
    rates: BTreeMap<String, LaneRates>,
    sampled_at: Instant,
    /// Whether the bridge is connected, and when that last changed.
    connection: (bool, Instant),
    /// Retained messages published under `$SYS`, by topic.
    published: BTreeMap<String, String>,
    published_at: Instant,
    /// The `notify` topic and the state last published to it.
    notified: Option<(String, bool)>,
}

impl BridgeReporter {
    pub(crate) fn new() -> Self {
        let now = Instant::now();
        let rates = BTreeMap::new();
        let published = BTreeMap::new();
        Self { rates, sampled_at: now, connection: (false, now), published, published_at: now, notified: None }
    }

    pub(crate) fn tick(&mut self, supervisor: &BridgeSupervisor) {
        let now = Instant::now();
        let is_connected = supervisor.presence.is_connected;
        if is_connected != self.connection.0 {
            self.connection = (is_connected, now);
        }
        if now < self.sampled_at + SAMPLE {
            return;
        }
        let seconds = (now - std::mem::replace(&mut self.sampled_at, now)).as_secs_f64();
        let mut before = std::mem::take(&mut self.rates);
        for lane in &*supervisor.orders().lanes {
            let counts = lane.queue.info().counts;
            let mut rates = before.remove(lane.queue.name()).unwrap_or_default();
            if let Some((pushed, acked)) = rates.last.replace((counts.pushed, counts.acked)) {
                // Smooth the input heavily, since devices publish in bursts, but react quickly when a drain starts.
                rates.pushed += (counts.pushed.saturating_sub(pushed) as f64 / seconds - rates.pushed) / 8.0;
                rates.acknowledged += (counts.acked.saturating_sub(acked) as f64 / seconds - rates.acknowledged) / 2.0;
            }
            rates.acknowledged = if is_connected { rates.acknowledged } else { 0.0 };
            self.rates.insert(lane.queue.name().to_owned(), rates);
        }
    }

    /// Returns the status, except for the age of the backlog, which may require a disk read.
    pub(crate) fn status(&self, supervisor: &BridgeSupervisor) -> BridgeStatus {
        let bridge = &supervisor.bridge;
        let LinkDirectives { plan, lanes, request, .. } = supervisor.orders();
        let links = bridge.links.lock().clone();
        let worst = links.values().min_by_key(|link| link.phase).cloned().unwrap_or_default();
        let known = [&worst.address, &supervisor.presence.address, &plan.endpoints[0].shown];
        let mut status = BridgeStatus {
            name: bridge.name.clone(),
            state: if let RunRequest::Rest(phase) = request { phase } else { worst.phase },
            is_connected: supervisor.presence.is_connected,
            node: supervisor.presence.node.clone(),
            is_configured: supervisor.bridge.definition_file().is_some(),
            address: known.into_iter().find(|address| !address.is_empty()).cloned().unwrap_or_default(),
            client_id: bridge.client_id(&plan, 0),
            since_ms: self.connection.1.elapsed().as_millis() as u64,
            error: worst.error,
            retry_in_ms: worst.retry_at.map(|at| (at - Instant::now()).as_millis() as u64),
            version: worst
                .version
                .filter(|_| worst.phase == Phase::Connected)
                .map(|version| MqttVersion(version).into()),
            window: links.values().map(|link| link.window).sum(),
            in_flight: links.values().map(|link| link.in_flight).sum(),
            ack_ms: worst.ack_ms,
            counters: bridge.counters.lock().clone(),
            problems: links
                .into_values()
                .flat_map(|link| link.problems.into_values())
                .chain(denials(supervisor).iter().chain(&supervisor.hold_reason()).map(with_inline_hint))
                .collect(),
            ..BridgeStatus::default()
        };
        status.counters.denied = bridge.outlet.denied.load(Ordering::Relaxed);
        lanes.iter().for_each(|lane| self.add_lane(&mut status, lane));
        status.lanes.sort_by_key(|lane| std::cmp::Reverse(lane.priority));
        let shrinks = status.out_rate - status.in_rate;
        let is_behind = status.backlog > status.in_flight;
        status.drain_ms = (shrinks > 0.01 && is_behind).then(|| (status.backlog as f64 / shrinks * 1e3) as u64);
        status
    }

    fn add_lane(&self, status: &mut BridgeStatus, lane: &LaneSpec) {
        let info = lane.queue.info();
        let rates = self.rates.get(lane.queue.name()).copied().unwrap_or_default();
        let dead = lane.queue.node().find_queue(&format!("{DEAD}{}", info.name));
        status.backlog += info.messages;
        status.backlog_bytes += info.bytes;
        status.in_rate += rates.pushed;
        status.out_rate += rates.acknowledged;
        let growth = rates.pushed - rates.acknowledged;
        if growth > 0.001 && info.messages > status.in_flight {
            let storage = lane.queue.node().backend().storage().filter(|_| info.definition.sync != Durability::Memory);
            let disk_ms = storage.and_then(|storage| ms_until_disk_full(storage, &info));
            status.full_ms = [status.full_ms, ms_until_lane_full(&info, growth), disk_ms].into_iter().flatten().min();
        }
        let paused =
            info.is_paused.then(|| format!("outbox is paused (hint: run `primer queue resume {}`)", info.name));
        status.problems.extend(paused);
        status.lanes.push(LaneStatus {
            queue: info.name.to_string(),
            priority: lane.priority,
            messages: info.messages,
            bytes: info.bytes,
            max_bytes: info.definition.bytes_limit(),
            dropped: info.counts.trimmed + info.counts.evicted + info.counts.refused,
            last_trim: info.last_trim.clone().filter(|_| info.has_trimmed),
            expired: info.counts.expired,
            dead_letters: dead.map_or(0, |dead| dead.info().messages),
        });
    }

    /// Returns true if the `$SYS` topics need to be published.
    pub(crate) fn is_due(&self, supervisor: &BridgeSupervisor) -> bool {
        let state = self.published.iter().find(|(topic, _)| topic.ends_with("/state")).map(|(_, state)| state == "1");
        state != Some(supervisor.presence.is_connected) || self.published_at.elapsed() >= PUBLISH
    }

    /// Publishes the `$SYS` topics that changed. If `status` is `None`, deletes them all.
    pub(crate) fn publish(&mut self, broker: &BridgeHandle, status: Option<&BridgeStatus>) {
        let all = status.into_iter().flat_map(|status| {
            // As in mosquitto, a bridge has no state until its first attempt completes.
            let is_known = status.is_connected
                || status.error.is_some()
                || status.state != Phase::Connecting
                || status.counters.connects > 0;
            let values = [
                ("state", is_known.then(|| u8::from(status.is_connected).to_string())),
                ("address", Some(status.address.clone())),
                ("backlog", Some(status.backlog.to_string())),
                ("oldest", Some((status.oldest_ms.unwrap_or(0) / 1000).to_string())),
            ];
            // mosquitto uses the client ID in the topic, but people look for the bridge name, so publish both.
            let names = [&status.client_id, &status.name];
            let values = values.into_iter().filter_map(|(key, value)| Some((key, value?)));
            values.flat_map(move |(key, value)| names.map(|name| (state_topic(name, key), value.clone())))
        });
        let before = std::mem::replace(&mut self.published, all.collect());
        before
            .keys()
            .filter(|topic| !self.published.contains_key(*topic))
            .for_each(|topic| broker.publish_state(topic, ""));
        for (topic, value) in self.published.iter().filter(|(topic, value)| before.get(*topic) != Some(value)) {
            broker.publish_state(topic, value);
        }
        self.published_at = Instant::now();
    }

    /// Publishes a state change to the `notify` topic on this broker.
    pub(crate) fn notify(&mut self, supervisor: &BridgeSupervisor, is_connected: bool) {
        let bridge = &supervisor.bridge;
        let plan = supervisor.orders().plan;
        let client_id = bridge.client_id(&plan, 0);
        let is_default = |topic: &String| *topic == state_topic(&client_id, "state"); // `publish` handles that topic
        let now = plan.notify_topic(&client_id).filter(|topic| !is_default(topic)).map(|topic| (topic, is_connected));
        if now == self.notified {
            return;
        }
        if let Some((topic, _)) = &now {
            bridge.broker.retain_as(&bridge.identity, topic, if is_connected { "1" } else { "0" });
        }
        self.notified = now;
    }

    /// Leaves the state topics to another node.
    pub(crate) fn forget_published(&mut self) {
        self.notified = None;
        self.published.clear();
    }
}

fn state_topic(name: &str, key: &str) -> String {
    format!("$SYS/broker/connection/{}/{key}", name.replace(['+', '#'], "_"))
}

/// Returns a diagnostic for each mapping that the ACL blocks.
fn denials(supervisor: &BridgeSupervisor) -> Vec<Diagnostic> {
    let bridge = &supervisor.bridge;
    let plan = supervisor.orders().plan;
    let reads =
        plan.out.iter().map(|route| (&route.mapping.topic, route.mapping.topic.clone(), TopicAction::Read, "read"));
    let locals = plan.inward.iter().filter(|route| route.mapping.to.is_some() || !route.mapping.topic.starts_with('$'));
    let locals = locals
        .map(|route| route.mapping.to.as_ref().unwrap_or(&route.mapping.topic))
        .filter(|local| !local.contains('{'));
    let writes = locals.map(|local| (local, local.replace(['+', '#'], "x"), TopicAction::Write, "write"));
    let denial = |(pattern, topic, action, word): (&String, String, TopicAction, &str)| {
        let why = bridge.broker.denial(&bridge.identity, &topic, action)?;
        let hint = if action == TopicAction::Write && topic.starts_with(primer_core::address::SYS) {
            "set `to` to a topic outside $SYS".to_owned()
        } else {
            format!("add `user bridge/{}` and `topic {word} {pattern}` to the ACL file", bridge.name)
        };
        Some(Diagnostic::new(format!("not authorized to {word} {pattern:?}: {why}")).with_hint(hint))
    };
    reads.chain(writes).filter_map(denial).take(10).collect()
}

/// Returns the time until a lane growing by `growth` messages per second reaches its own high watermark.
fn ms_until_lane_full(lane: &QueueInfo, growth: f64) -> Option<u64> {
    let messages = lane.messages as u64;
    let each = (lane.bytes / messages.max(1)).max(1);
    let by_bytes = lane.definition.bytes_limit().map(|bytes| bytes / each);
    let capacity = by_bytes.into_iter().chain(lane.definition.messages_limit()).min()?;
    let has_dropped = lane.definition.overflow == Full::DropOldest && lane.counts.trimmed > 0;
    let remaining = if has_dropped && messages >= capacity / 10 * 9 { 0 } else { capacity.saturating_sub(messages) };
    Some((remaining as f64 / growth * 1e3) as u64)
}

/// Returns the time until a growing lane runs out of disk space.
fn ms_until_disk_full(storage: &NodeStorage, lane: &QueueInfo) -> Option<u64> {
    let is_refused = lane.counts.refused > 0 && storage.is_above(75);
    if lane.has_trimmed || is_refused { Some(0) } else { storage.full_in_ms() }
}

/// Returns a bridge's active alarms.
pub(crate) fn alarms(status: &BridgeStatus) -> Vec<Finding> {
    let BridgeStatus { name, backlog, .. } = status;
    let alarm = |severity, kind: &str, text: String, hint: String| Finding {
        severity,
        name: kind.to_owned(),
        text,
        hint,
        bridge: Some(name.clone()),
        ..Finding::default()
    };
    let is_trying = matches!(status.state, Phase::Connecting | Phase::Disconnected);
    let is_down = is_trying || status.state == Phase::Standby && !status.is_connected;
    let down = is_down.then_some(status.since_ms).filter(|ms| *ms >= DOWN_MS);
    let full_ms = status.full_ms.filter(|ms| *ms < FULL_SOON_MS && (*ms == 0 || status.oldest_ms >= Some(BEHIND_MS)));
    let down = down.map(|ms| {
        let why =
            status.error.as_deref().unwrap_or(if is_trying { "still connecting" } else { "no node is connected" });
        let outlook = match full_ms {
            Some(left_ms @ 1..) => format!(" (full in {})", span(left_ms)),
            _ => String::new(),
        };
        let time = span(ms);
        let text =
            format!("bridge {name:?} has been disconnected for {time} with a backlog of {backlog}{outlook}: {why}");
        alarm(
            Severity::Warning,
            "bridge_down",
            text,
            format!("run `primer bridge test {name}` to diagnose the connection"),
        )
    });
    // Every outage fills the outbox, so this only gets its own alarm once messages are being lost. That applies from
    // the first second, because cluster nodes don't all reach `DOWN_MS` at the same time.
    let trim = status.lanes.iter().find_map(|lane| lane.last_trim.as_ref());
    let full = trim.map(|_| 0).or(full_ms).filter(|ms| *ms == 0 || !is_down).map(|ms| {
        let (severity, when) = match ms {
            0 => (Severity::Fault, trim.map_or_else(|| "is full".to_owned(), |trim| format!("is full ({trim})"))),
            _ => (Severity::Warning, format!("will be full in {}", span(ms))),
        };
        let text = format!("outbox of bridge {name:?} {when}");
        alarm(
            severity,
            "bridge_full",
            text,
            "increase `storage.disk_limit` or the bridge's lane limits, or reduce the message rate".to_owned(),
        )
    });
    let problems = status.problems.iter().map(|text| {
        alarm(
            Severity::Fault,
            "bridge_refused",
            format!("bridge {name:?}: {text}"),
            format!("run `primer bridge show {name}` for details"),
        )
    });
    down.into_iter().chain(full).chain(problems).collect()
}
