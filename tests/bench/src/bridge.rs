//! Compares bridges. Each broker runs as an edge that forwards `bench/#` at QoS 1 to a remote inside this program. The
//! remote counts lost and doubled messages.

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
    Load, Loop, Scenario, Stop,
    compare::Contestant,
    error::BenchError,
    limits::{FAR_MESSAGES_MAX, LINGER, LOOK_INTERVAL, SETTLE_MAX, START_MAX},
    number::{float, per},
    process::Process,
    progress::Progress,
    scenario::plans,
    stage::Ground,
};

/// Round-trip time of the remote of [`BridgeRow::Far`].
const FAR_DELAY: Duration = Duration::from_millis(50);

/// Messages per second of all publishers of [`BridgeRow::Sensors`].
const SENSOR_RATE: f64 = 10.0;

/// Load on a bridge. The payloads have 200 bytes and come from ten publishers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BridgeRow {
    /// QoS 1 through an edge without a data directory.
    Live,
    /// QoS 1 through an edge with a data directory.
    Durable,
    /// A backlog that the edge has collected without the remote, and has kept over a restart.
    Drain,
    /// QoS 1 to a remote that answers after 50 ms.
    Far,
    /// QoS 0 at 10 messages a second, through an edge with a data directory.
    Sensors,
}

impl BridgeRow {
    /// All rows, with the names for the command line.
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

/// Edges and loads of a comparison.
#[derive(Debug, Clone)]
pub struct Bridging {
    /// Edges. In a command, `{remote}` is the port of the remote, and `{durable}` is `true` if the edge must keep its
    /// data in `{dir}`, otherwise `false`.
    pub contestants: Vec<Contestant>,
    /// Loads for each edge.
    pub rows: Vec<BridgeRow>,
    /// Number of messages of the live rows, 1 to 1,000,000. [`BridgeRow::Far`] has 60,000 at most.
    pub messages: u64,
    /// Number of messages of [`BridgeRow::Drain`], 1 to 1,000,000.
    pub backlog: u64,
    /// Duration of [`BridgeRow::Sensors`].
    pub duration: Duration,
    /// Time without arrivals after which missing messages count as lost.
    pub patience: Duration,
    /// True to print progress on standard error.
    pub progress: bool,
    /// Ends the comparison early, with an error.
    pub stop: Stop,
}

/// Result of one edge under one load.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Crossing {
    /// Name of the edge.
    pub broker: String,
    /// Messages that the edge has acknowledged; at QoS 0, messages sent to the edge.
    pub accepted: u64,
    /// Distinct messages that the remote has received.
    pub arrived: u64,
    /// Accepted messages that did not arrive.
    pub lost: u64,
    /// Messages that arrived more than once.
    pub doubled: u64,
    /// Messages that arrived after a later message of the same publisher.
    pub reordered: u64,
    /// Seconds from the first publish (for a backlog, from CONNACK) to the remote's last PUBACK.
    pub seconds: f64,
    /// Arrived messages per second.
    pub rate: f64,
    /// CPU seconds of the edge per million arrived messages; `None` if the process was not found.
    pub cpu_seconds_per_million: Option<f64>,
    /// Bytes that the edge has written to storage; `None` if the system does not count writes to `{dir}`.
    pub written_bytes: Option<u64>,
    /// Error of a failed run.
    pub failure: Option<String>,
}

/// Results of all edges under one load.
#[derive(Debug, Clone, Serialize)]
pub struct CrossingRow {
    /// The load.
    pub row: BridgeRow,
    /// Results in the order of the contestants.
    pub brokers: Vec<Crossing>,
}

/// Results of all rows.
#[derive(Debug, Clone, Serialize)]
pub struct Crossings {
    /// Rows in the requested order.
    pub rows: Vec<CrossingRow>,
}

impl Crossings {
    /// Returns true if no edge lost a message and no run failed.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.rows.iter().flat_map(|row| &row.brokers).all(|one| one.lost == 0 && one.failure.is_none())
    }
}

impl Bridging {
    /// Runs each row with one edge after the other. A failed run is part of the result.
    ///
    /// # Errors
    /// The options are invalid, or a stop was requested.
    pub fn run(&self) -> Result<Crossings, BenchError> {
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
                let failed = |error: BenchError| Crossing { failure: Some(error.with_causes()), ..Crossing::default() };
                brokers.push(Crossing { broker: contestant.name.clone(), ..result.unwrap_or_else(failed) });
            }
            rows.push(CrossingRow { row, brokers });
        }
        Ok(Crossings { rows })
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
                load.rhythm = Loop::Open { rate: SENSOR_RATE };
            }
        }
        load
    }

    fn measure(&self, row: BridgeRow, contestant: &Contestant) -> Result<Crossing, BenchError> {
        let progress = &Progress::new(false); // the lines of a stage would not show the remote's messages
        let delay = if row == BridgeRow::Far { FAR_DELAY } else { Duration::ZERO };
        let remote = Remote::start(delay).map_err(BenchError::Worker)?;
        let is_durable = !matches!(row, BridgeRow::Live | BridgeRow::Far);
        let command = contestant.command.replace("{remote}", &remote.port().to_string());
        let edge = Contestant { command: command.replace("{durable}", &is_durable.to_string()), ..contestant.clone() };
        let mut running = edge.start(&self.stop)?;
        let mut load = self.load(row, running.port());
        let publish = |ground: &Ground<'_>| plans::bridge(&self.load(row, 0), ground.settings.run).run(ground);
        let mut backlog = None;
        if row == BridgeRow::Drain {
            backlog = Some(publish(&load.ground(progress)?)?);
            running.stop(START_MAX); // mosquitto saves the whole backlog now
            running = edge.start_again(running, &self.stop)?;
            load.port = running.port();
        }
        let ground = load.ground(progress)?;
        let usage = || (ground.process.and_then(Process::usage), ground.process.and_then(Process::written_bytes));
        // The writes of the start do not belong to the sensors, but late writes of their messages do.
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
        Ok(Crossing {
            accepted,
            arrived,
            lost: faults.lost,
            doubled: faults.doubled,
            reordered: faults.reordered,
            seconds,
            rate: per(float(arrived), seconds),
            cpu_seconds_per_million: cpu_ns.map(|ns| per(float(ns) / 1e3, float(arrived))),
            written_bytes: before.1.zip(after.1).map(|(before, after)| after.saturating_sub(before)),
            ..Crossing::default()
        })
    }

    /// Opens the remote, and returns the time at which the bridge has connected.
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

    /// Waits until all messages have arrived, or the arrivals have stopped.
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
