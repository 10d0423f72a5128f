//! The report of a run, for display and serialization.

use std::fmt;

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::{
    number::{float, grouped, per, short, whole},
    process::Process,
    scenario::{Load, LoopMode, Scenario},
    stage::Outcome,
};

/// Latencies in milliseconds, measured from each message's due time.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Latency {
    /// Number of measured messages.
    pub count: u64,
    /// Median.
    pub p50_ms: f64,
    /// 90th percentile.
    pub p90_ms: f64,
    /// 99th percentile.
    pub p99_ms: f64,
    /// 99.9th percentile.
    pub p999_ms: f64,
    /// Maximum.
    pub max_ms: f64,
}

/// Resources used by the broker's process.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Broker {
    /// The broker's process ID. If several processes are measured, this is the first, and the other fields are totals.
    pub pid: u32,
    /// CPU time during the measured period, in seconds.
    pub cpu_seconds: f64,
    /// CPU seconds per million messages received. Counts published messages if there are no subscribers, and
    /// connections for `conn`.
    pub cpu_seconds_per_million: f64,
    /// Memory at the end of the measured period, in bytes.
    pub memory_bytes: u64,
    /// Memory added by each connection, in bytes (`conn` only).
    pub memory_bytes_per_connection: Option<f64>,
}

/// Result of a run. Rates cover the measured period; faults cover the whole run.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    /// Name of the scenario.
    pub scenario: &'static str,
    /// MQTT protocol level: 3, 4 or 5.
    pub protocol_level: u8,
    /// QoS: 0, 1 or 2.
    pub qos: u8,
    /// Payload size in bytes.
    pub payload_bytes: usize,
    /// Number of publishers.
    pub publishers: u32,
    /// Number of subscribers.
    pub subscribers: u32,
    /// Maximum number of messages in flight per publisher, in a closed loop.
    pub window: Option<u16>,
    /// Target messages per second, in an open loop.
    pub rate: Option<f64>,
    /// Length of the measured period in seconds.
    pub seconds: f64,
    /// Seconds until all clients had connected and subscribed.
    pub connect_seconds: f64,
    /// Clients connected and subscribed per second.
    pub connects_per_second: f64,
    /// Messages published.
    pub sent: u64,
    /// QoS 1 and 2 publishes that were fully acknowledged.
    pub acknowledged: u64,
    /// Messages received.
    pub received: u64,
    /// Messages published per second.
    pub sent_per_second: f64,
    /// Messages received per second.
    pub received_per_second: f64,
    /// Latency from due time to receipt; `None` if nothing was measured.
    pub latency: Option<Latency>,
    /// Latency from due time to the publisher's final acknowledgment.
    pub acknowledgement: Option<Latency>,
    /// Messages that a subscriber did not receive.
    pub lost: u64,
    /// Messages received more than once.
    pub doubled: u64,
    /// Messages received after a later message from the same publisher.
    pub reordered: u64,
    /// Publishes that the broker rejected.
    pub refused: u64,
    /// QoS 1 and 2 publishes still unacknowledged at the end of the run.
    pub unacknowledged: u64,
    /// Open-loop messages that were scheduled but never sent, because the broker or this machine was too slow.
    pub unsent: u64,
    /// Messages from outside this run. They do not count as faults.
    pub foreign: u64,
    /// Client errors, each with the number of clients affected.
    pub errors: Vec<(String, u64)>,
    /// Resources used by the broker's process, if the process is known.
    pub broker: Option<Broker>,
}

impl Report {
    pub(crate) fn new(load: &Load, outcome: &Outcome, process: Option<Process>) -> Self {
        let (window, rate) = match load.rhythm {
            LoopMode::Closed { window } => (Some(window), None),
            LoopMode::Open { rate } => (None, Some(rate)),
        };
        let work = match load.scenario {
            Scenario::Conn => u64::from(load.subscribers),
            Scenario::Pub | Scenario::Away => outcome.sent,
            _ => outcome.received,
        };
        let is_steady = !matches!(load.scenario, Scenario::Retained | Scenario::Backlog | Scenario::Conn);
        Self {
            scenario: load.scenario.name(),
            protocol_level: load.version.level(),
            qos: load.qos as u8,
            payload_bytes: load.payload_bytes,
            publishers: load.publishers,
            subscribers: load.subscribers,
            window,
            rate,
            seconds: outcome.seconds,
            connect_seconds: outcome.connect_seconds,
            connects_per_second: per(float(outcome.clients), outcome.connect_seconds),
            sent: outcome.sent,
            acknowledged: outcome.acknowledged,
            received: outcome.received,
            sent_per_second: per(float(outcome.sent), outcome.seconds),
            received_per_second: per(float(outcome.received), outcome.seconds),
            latency: latency(&outcome.latencies).filter(|_| is_steady),
            acknowledgement: latency(&outcome.acknowledgements).filter(|_| is_steady),
            lost: outcome.faults.lost,
            doubled: outcome.faults.doubled,
            // MQTT does not guarantee any order among retained messages on different topics.
            reordered: if load.scenario == Scenario::Retained { 0 } else { outcome.faults.reordered },
            refused: outcome.refused,
            unacknowledged: outcome.unacknowledged,
            unsent: outcome.unsent,
            foreign: outcome.foreign,
            errors: outcome.errors.clone(),
            broker: process.and_then(|process| broker(load, outcome, process, work)),
        }
    }

    /// Returns true if the broker met its guarantees and the workload completed: no message was lost, duplicated,
    /// reordered, rejected, unacknowledged or unsent, and no client failed.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.faults() == 0 && self.unsent == 0 && self.errors.is_empty()
    }

    /// Returns the total number of lost, duplicated, reordered, rejected and unacknowledged messages.
    #[must_use]
    pub const fn faults(&self) -> u64 {
        self.lost + self.doubled + self.reordered + self.refused + self.unacknowledged
    }
}

fn broker(load: &Load, outcome: &Outcome, process: Process, work: u64) -> Option<Broker> {
    let before = outcome.before?;
    let after = outcome.after?;
    let is_conn = load.scenario == Scenario::Conn;
    let used = if is_conn { outcome.connected? } else { after };
    let cpu_seconds = float(used.cpu_ns.saturating_sub(before.cpu_ns)) / 1e9;
    let grown = float(after.memory_bytes.saturating_sub(before.memory_bytes));
    Some(Broker {
        pid: process.pid(),
        cpu_seconds,
        cpu_seconds_per_million: per(cpu_seconds * 1e6, float(work)),
        memory_bytes: after.memory_bytes,
        memory_bytes_per_connection: is_conn.then(|| per(grown, f64::from(load.subscribers))),
    })
}

fn latency(histogram: &Histogram<u64>) -> Option<Latency> {
    let at = |quantile| float(histogram.value_at_quantile(quantile)) / 1e6;
    (!histogram.is_empty()).then(|| Latency {
        count: histogram.len(),
        p50_ms: at(0.5),
        p90_ms: at(0.9),
        p99_ms: at(0.99),
        p999_ms: at(0.999),
        max_ms: float(histogram.max()) / 1e6,
    })
}

impl fmt::Display for Latency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [p50, p90, p99, p999, max] = [self.p50_ms, self.p90_ms, self.p99_ms, self.p999_ms, self.max_ms].map(short);
        write!(f, "p50 {p50}  p90 {p90}  p99 {p99}  p99.9 {p999}  max {max} ms")
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let loads = match (self.window, self.rate) {
            (_, Some(rate)) => format!("{} msg/s target", whole(rate)),
            (Some(window), None) => format!("window {window}"),
            (None, None) => String::new(),
        };
        writeln!(
            f,
            "{}: {} publishers, {} subscribers, QoS {}, {} B, protocol level {}, {loads}",
            self.scenario, self.publishers, self.subscribers, self.qos, self.payload_bytes, self.protocol_level
        )?;
        let connects = whole(self.connects_per_second);
        writeln!(f, "connected     in {} s, {connects} connects/s", short(self.connect_seconds))?;
        let seconds = short(self.seconds);
        if self.sent > 0 {
            writeln!(f, "sent          {} in {seconds} s, {}/s", grouped(self.sent), whole(self.sent_per_second))?;
        }
        if self.subscribers > 0 && self.scenario != Scenario::Conn.name() {
            let received = grouped(self.received);
            writeln!(f, "received      {received} in {seconds} s, {}/s", whole(self.received_per_second))?;
        }
        if let Some(latency) = &self.latency {
            writeln!(f, "latency       {latency}")?;
        }
        if let Some(latency) = &self.acknowledgement {
            writeln!(f, "acknowledged  {latency}")?;
        }
        if let Some(broker) = &self.broker {
            let [cpu, each] = [broker.cpu_seconds, broker.cpu_seconds_per_million].map(short);
            let memory = grouped(broker.memory_bytes >> 10);
            write!(f, "broker        pid {}, CPU {cpu} s ({each} s per million), memory {memory} KiB", broker.pid)?;
            match broker.memory_bytes_per_connection {
                Some(bytes) => writeln!(f, ", {} B per connection", whole(bytes))?,
                None => writeln!(f)?,
            }
        }
        let Self { lost, doubled, reordered, refused, unacknowledged, .. } = self;
        writeln!(
            f,
            "faults        {lost} lost, {doubled} duplicated, {reordered} reordered, {refused} refused, \
             {unacknowledged} unacknowledged"
        )?;
        if self.unsent > 0 {
            let unsent = grouped(self.unsent);
            writeln!(f, "unsent        {unsent} messages were scheduled but never sent (not included in latencies)")?;
        }
        if self.foreign > 0 {
            writeln!(f, "foreign       {} messages from outside this run", grouped(self.foreign))?;
        }
        for (error, clients) in &self.errors {
            writeln!(f, "error         {error} ({clients} clients)")?;
        }
        Ok(())
    }
}

#[cfg(test)]
impl Report {
    /// Returns a report for an empty run.
    pub(crate) fn empty(load: &Load) -> Self {
        Self::new(load, &Outcome::empty(), None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::Usage;

    fn lines(report: &Report) -> Vec<String> {
        report.to_string().lines().map(str::to_owned).collect()
    }

    #[test]
    fn report_shows_only_measured_values() {
        let mut outcome = Outcome { clients: 4, seconds: 2.0, connect_seconds: 0.5, ..Outcome::empty() };
        outcome.sent = 10_000;
        outcome.received = 9_999;
        for ms in [1, 2, 3, 4] {
            outcome.latencies.record(ms * 1_000_000).unwrap();
        }
        outcome.faults.lost = 1;
        let load = Load { publishers: 2, subscribers: 2, ..Load::new(Scenario::P2p) };
        let report = Report::new(&load, &outcome, None);
        assert_eq!(
            lines(&report),
            [
                "p2p: 2 publishers, 2 subscribers, QoS 0, 64 B, protocol level 4, window 100",
                "connected     in 0.50 s, 8 connects/s",
                "sent          10,000 in 2.00 s, 5,000/s",
                "received      9,999 in 2.00 s, 5,000/s",
                "latency       p50 2.00  p90 4.00  p99 4.00  p99.9 4.00  max 4.00 ms",
                "faults        1 lost, 0 duplicated, 0 reordered, 0 refused, 0 unacknowledged",
            ]
        );
        assert!(!report.is_clean());
    }

    #[test]
    fn unsent_messages_or_errors_make_report_unclean() {
        let load = Load { rhythm: LoopMode::Open { rate: 1234.5 }, ..Load::new(Scenario::Pub) };
        assert!(Report::empty(&load).is_clean());
        let unsent = Report::new(&load, &Outcome { unsent: 1000, ..Outcome::empty() }, None);
        assert!(!unsent.is_clean());
        assert!(unsent.to_string().contains("1,000 messages were scheduled but never sent"), "{unsent}");
        assert!(
            unsent.to_string().starts_with("pub: 100 publishers, 0 subscribers, QoS 0, 64 B, protocol level 4, 1,2")
        );
        assert!(!unsent.to_string().contains("received "), "must omit received counts without subscribers: {unsent}");
        let errors = vec![("the broker closed the connection".to_owned(), 3)];
        let failed = Report::new(&load, &Outcome { errors, ..Outcome::empty() }, None);
        assert!(!failed.is_clean());
        assert!(failed.to_string().contains("error         the broker closed the connection (3 clients)"), "{failed}");
        let foreign = Report::new(&load, &Outcome { foreign: 7, ..Outcome::empty() }, None);
        assert!(foreign.is_clean() && foreign.to_string().contains("7 messages from outside this run"));
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
    fn conn_report_computes_per_connection_cost() {
        let usage = |cpu_ns, memory_bytes| Some(Usage { cpu_ns, memory_bytes });
        let outcome = Outcome {
            before: usage(1_000_000_000, 1 << 20),
            connected: usage(1_500_000_000, 3 << 20),
            after: usage(9_000_000_000, 5 << 20),
            ..Outcome::empty()
        };
        let load = Load { subscribers: 1024, ..Load::new(Scenario::Conn) };
        let process = Process::find_by_pid(std::process::id());
        let broker = Report::new(&load, &outcome, process).broker.unwrap();
        assert!((broker.cpu_seconds - 0.5).abs() < 1e-9, "CPU time must exclude the idle period");
        assert_eq!(broker.memory_bytes_per_connection, Some(4096.0));
    }

    #[test]
    fn report_serializes_to_json() {
        let json = serde_json::to_value(Report::empty(&Load::new(Scenario::P2p))).unwrap();
        assert_eq!((json["scenario"].as_str(), json["window"].as_u64()), (Some("p2p"), Some(100)));
        assert!(json["latency"].is_null() && json["lost"] == 0 && json["unsent"] == 0);
    }
}
