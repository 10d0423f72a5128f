//! Bridge comparison. Each broker runs as an edge that forwards `bench/#` at QoS 1 to an in-process remote, which
//! counts lost and duplicated messages.

mod remote;
mod table;

use std::{
    thread,
    time::{Duration, Instant},
};

use primer_mqtt::codec::packet::QoS;
use serde::Serialize;

use self::remote::Remote;
use crate::{
    Load, LoopMode, Scenario, Stop,
    compare::Contestant,
    error::BenchError,
    limits::{FAR_MESSAGES_MAX, LINGER, LOOK_INTERVAL, SETTLE_MAX, START_MAX},
    number::{float, per},
    process::Process,
    progress::Progress,
    scenario::plans,
    stage::RunContext,
};

/// Simulated round-trip time to the remote in [`BridgeRow::Far`].
const FAR_DELAY: Duration = Duration::from_millis(50);

/// Total messages per second across all publishers in [`BridgeRow::Sensors`].
const SENSOR_RATE: f64 = 10.0;

/// A bridge workload. Ten publishers send 200-byte payloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BridgeRow {
    /// QoS 1 through an edge without a data directory.
    Live,
    /// QoS 1 through an edge with a data directory.
    Durable,
    /// Drains a backlog that the edge queued while the remote was unreachable and kept across a restart.
    Drain,
    /// QoS 1 to a remote that responds after 50 ms.
    Far,
    /// QoS 0 at 10 messages a second, through an edge with a data directory.
    Sensors,
}

impl BridgeRow {
    /// All rows, with their command-line names.
    pub const ALL: [(&'static str, Self); 5] = [
        ("live", Self::Live),
        ("durable", Self::Durable),
        ("drain", Self::Drain),
        ("far", Self::Far),
        ("sensors", Self::Sensors),
    ];

    const fn title(self) -> &'static str {
        match self {
            Self::Live => "live, in memory",
            Self::Durable => "live, with a data directory",
            Self::Drain => "backlog drain after restart",
            Self::Far => "remote 50 ms away (max 20,000/s)",
            Self::Sensors => "QoS 0 sensors at 10/s",
        }
    }
}

/// Configuration for a bridge comparison.
#[derive(Debug, Clone)]
pub struct BridgeComparison {
    /// Edge brokers to compare. In each command, `{remote}` expands to the remote's port, and `{durable}` to `true` if
    /// the edge must persist its data in `{dir}`, otherwise `false`.
    pub contestants: Vec<Contestant>,
    /// Workloads to run against each edge.
    pub rows: Vec<BridgeRow>,
    /// Number of messages for the live rows, 1 to 1,000,000. [`BridgeRow::Far`] is capped at 60,000.
    pub messages: u64,
    /// Number of messages for [`BridgeRow::Drain`], 1 to 1,000,000.
    pub backlog: u64,
    /// Duration of [`BridgeRow::Sensors`].
    pub duration: Duration,
    /// How long to wait for more messages before counting the missing ones as lost.
    pub patience: Duration,
    /// Whether to print progress to stderr.
    pub progress: bool,
    /// Aborts the comparison with an error.
    pub stop: Stop,
}

/// Result of running one workload against one edge.
#[derive(Debug, Clone, Default, Serialize)]
pub struct BridgeResult {
    /// Name of the edge.
    pub broker: String,
    /// Messages acknowledged by the edge, or sent to it at QoS 0.
    pub accepted: u64,
    /// Distinct messages received by the remote.
    pub arrived: u64,
    /// Accepted messages that did not arrive.
    pub lost: u64,
    /// Messages that arrived more than once.
    pub doubled: u64,
    /// Messages that arrived after a later message from the same publisher.
    pub reordered: u64,
    /// Seconds from the first publish (for a backlog, from CONNACK) to the remote's last PUBACK.
    pub seconds: f64,
    /// Messages received per second.
    pub rate: f64,
    /// The edge's CPU seconds per million messages received, or `None` if its process was not found.
    pub cpu_seconds_per_million: Option<f64>,
    /// Bytes the edge wrote to storage, or `None` if the OS does not count writes to `{dir}`.
    pub written_bytes: Option<u64>,
    /// The error, if the run failed.
    pub failure: Option<String>,
}

/// Results for all edges under one workload.
#[derive(Debug, Clone, Serialize)]
pub struct BridgeRowResults {
    /// The workload that was run.
    pub row: BridgeRow,
    /// Results in contestant order.
    pub brokers: Vec<BridgeResult>,
}

/// Results of a bridge comparison.
#[derive(Debug, Clone, Serialize)]
pub struct BridgeReport {
    /// Rows in the requested order.
    pub rows: Vec<BridgeRowResults>,
}

impl BridgeReport {
    /// Returns true if no edge lost a message and no run failed.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.rows.iter().flat_map(|row| &row.brokers).all(|result| result.lost == 0 && result.failure.is_none())
    }
}

impl BridgeComparison {
    /// Runs each row against each edge in turn. Failed runs are recorded in the result.
    ///
    /// # Errors
    /// Fails if the options are invalid or a stop was requested.
    pub fn run(&self) -> Result<BridgeReport, BenchError> {
        self.rows.iter().try_for_each(|row| self.load(*row, 0).check())?;
        let progress = Progress::new(self.progress);
        let mut rows = Vec::new();
        for &row in &self.rows {
            let mut brokers = Vec::new();
            for contestant in &self.contestants {
                progress.say(&format!("{}: {}", row.title(), contestant.name));
                let result = self.measure(row, contestant);
                if self.stop.is_asked() {
                    return Err(BenchError::Interrupted { stage: "bridge" });
                }
                let failed =
                    |error: BenchError| BridgeResult { failure: Some(error.with_causes()), ..BridgeResult::default() };
                brokers.push(BridgeResult { broker: contestant.name.clone(), ..result.unwrap_or_else(failed) });
            }
            rows.push(BridgeRowResults { row, brokers });
        }
        Ok(BridgeReport { rows })
    }

    fn load(&self, row: BridgeRow, port: u16) -> Load {
        let mut load = Load { port, publishers: 10, payload_bytes: 200, ..Load::new(Scenario::Pub) };
        load.qos = QoS::AtLeastOnce;
        load.messages = self.messages;
        load.patience = self.patience;
        load.warm_up = Duration::ZERO;
        load.duration = self.duration;
        load.stop = self.stop.clone();
        match row {
            BridgeRow::Live | BridgeRow::Durable => {}
            BridgeRow::Drain => load.messages = self.backlog,
            BridgeRow::Far => load.messages = self.messages.min(FAR_MESSAGES_MAX),
            BridgeRow::Sensors => {
                load.qos = QoS::AtMostOnce;
                load.rhythm = LoopMode::Open { rate: SENSOR_RATE };
            }
        }
        load
    }

    fn measure(&self, row: BridgeRow, contestant: &Contestant) -> Result<BridgeResult, BenchError> {
        let progress = &Progress::new(false); // the lines of a stage would not show the remote's messages
        let delay = if row == BridgeRow::Far { FAR_DELAY } else { Duration::ZERO };
        let remote = Remote::start(delay).map_err(BenchError::Worker)?;
        let is_durable = !matches!(row, BridgeRow::Live | BridgeRow::Far);
        let command = contestant.command.replace("{remote}", &remote.port().to_string());
        let edge = Contestant { command: command.replace("{durable}", &is_durable.to_string()), ..contestant.clone() };
        let mut running = edge.start(&self.stop)?;
        let mut load = self.load(row, running.port());
        let publish = |ground: &RunContext<'_>| plans::bridge(&self.load(row, 0), ground.settings.run).run(ground);
        let mut backlog = None;
        if row == BridgeRow::Drain {
            backlog = Some(publish(&load.ground(progress)?)?);
            running.stop(START_MAX); // mosquitto saves the whole backlog now
            running = edge.start_again(running, &self.stop)?;
            load.port = running.port();
        }
        let ground = load.ground(progress)?;
        let usage = || (ground.usage(), ground.main_process().and_then(Process::written_bytes));
        // Exclude startup writes from the sensor measurement, but include delayed writes of the sensors' messages.
        let settle = if row == BridgeRow::Sensors { self.duration.min(SETTLE_MAX) } else { Duration::ZERO };
        let mut before = usage();
        let mut began = self.admit(&remote, &edge)?;
        let published = if let Some(published) = backlog {
            published
        } else {
            thread::park_timeout(settle);
            before = usage();
            began = Instant::now();
            let published = publish(&ground)?;
            began += Duration::from_secs_f64(published.connect_seconds);
            published
        };
        let accepted = published.answered.iter().map(|sent| sent.messages - sent.refused).sum();
        self.await_arrivals(&remote, accepted);
        thread::park_timeout(settle);
        let after = usage();
        thread::park_timeout(LINGER + delay);
        let (arrived, last) = remote.arrived();
        let faults = remote.faults(&published.answered);
        let seconds = last.map_or(0.0, |last| (last + delay).saturating_duration_since(began).as_secs_f64());
        let cpu_ns = before.0.zip(after.0).map(|(before, after)| after.cpu_ns.saturating_sub(before.cpu_ns));
        Ok(BridgeResult {
            accepted,
            arrived,
            lost: faults.lost,
            doubled: faults.doubled,
            reordered: faults.reordered,
            seconds,
            rate: per(float(arrived), seconds),
            cpu_seconds_per_million: cpu_ns.map(|ns| per(float(ns) / 1e3, float(arrived))),
            written_bytes: before.1.zip(after.1).map(|(before, after)| after.saturating_sub(before)),
            ..BridgeResult::default()
        })
    }

    /// Opens the remote and returns the time at which the bridge connected.
    fn admit(&self, remote: &Remote, edge: &Contestant) -> Result<Instant, BenchError> {
        remote.open();
        let opened = Instant::now();
        while opened.elapsed() < START_MAX && !self.stop.is_asked() {
            if let Some(connected) = remote.connected() {
                return Ok(connected);
            }
            thread::park_timeout(LOOK_INTERVAL);
        }
        Err(BenchError::NoBridge { broker: edge.name.clone(), after: START_MAX })
    }

    /// Waits until all messages have arrived or no more are arriving.
    fn await_arrivals(&self, remote: &Remote, messages: u64) {
        let began = Instant::now();
        while !self.stop.is_asked() {
            let (arrived, last) = remote.arrived();
            if arrived >= messages || last.map_or(began, |last| last.max(began)).elapsed() > self.patience {
                return;
            }
            thread::park_timeout(LOOK_INTERVAL);
        }
    }
}
