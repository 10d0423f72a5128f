//! Measures flash wear at the message rates of a small site, as block device bytes and write requests per message.
//!
//! The baseline is the *floor*: a program that appends each message to a file and syncs it. No broker can write less
//! per stored message and still guarantee durability.

pub(crate) mod client;
mod device;
mod table;

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::FileExt,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use primer_mqtt::codec::packet::QoS;
use serde::Serialize;

use self::{client::Client, device::Device};
use crate::{
    Stop,
    compare::Contestant,
    error::BenchError,
    limits::LOOK_INTERVAL,
    number::{float, per},
    progress::Progress,
};

const PAYLOAD: [u8; 50] = *br#"{"celsius":21.5,"humidity":40.25,"battery":98.125}"#;

/// Interval between syncs of messages that nobody waits for.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);

/// A workload's publishers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Publishers {
    /// This many sensors, each sending one message per second.
    Sensors(u32),
    /// A single publisher that sends its next message as soon as the previous one is acknowledged.
    Single,
}

/// A persistent session subscribed to the messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Subscriber {
    None,
    Away,
    Online,
}

/// A workload and the destination of its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct WearRow {
    /// Name on the command line.
    pub name: &'static str,
    /// Description in the table.
    pub title: &'static str,
    #[serde(skip)]
    publishers: Publishers,
    /// Topic, where `+` is replaced with the sensor number.
    #[serde(skip)]
    topic: &'static str,
    #[serde(skip)]
    qos: QoS,
    #[serde(skip)]
    retain: bool,
    #[serde(skip)]
    subscriber: Subscriber,
}

const FIVE: WearRow = WearRow {
    name: "",
    title: "",
    publishers: Publishers::Sensors(5),
    topic: "wear/+",
    qos: QoS::AtLeastOnce,
    retain: false,
    subscriber: Subscriber::None,
};
const AWAY: WearRow = WearRow { name: "away", title: "offline session", subscriber: Subscriber::Away, ..FIVE };
const ONLINE: WearRow = WearRow { name: "online", title: "online session", subscriber: Subscriber::Online, ..FIVE };
const LOG: WearRow = WearRow { name: "log", title: "log", topic: "$log/wear", ..FIVE };
const RETAINED: WearRow = WearRow { name: "retained", title: "retained store", retain: true, ..FIVE };
const RULE: WearRow = WearRow { name: "rule", title: "rule without output", topic: "sensors/+/temp", ..FIVE };

impl WearRow {
    /// All rows.
    pub const ALL: [Self; 13] = [
        AWAY,
        Self { name: "queue", title: "queue", topic: "$queue/wear", ..FIVE },
        LOG,
        RETAINED,
        Self { name: "retained-q0", title: "retained store, QoS 0", qos: QoS::AtMostOnce, ..RETAINED },
        Self { name: "log-q0", title: "log, QoS 0", qos: QoS::AtMostOnce, ..LOG },
        ONLINE,
        RULE,
        Self { name: "rule-q0", title: "rule without output, QoS 0", qos: QoS::AtMostOnce, ..RULE },
        Self { name: "fifty", title: "log, 50 sensors", publishers: Publishers::Sensors(50), ..LOG },
        Self { name: "idle", title: "online session, no messages", publishers: Publishers::Sensors(0), ..ONLINE },
        Self { name: "single", title: "offline session, 1 in flight", publishers: Publishers::Single, ..AWAY },
        Self { name: "single-log", title: "log, 1 in flight", publishers: Publishers::Single, ..LOG },
    ];

    /// Returns true if the row needs queues, logs or rules, which other brokers lack.
    fn needs_primer(&self) -> bool {
        self.topic != FIVE.topic
    }
}

/// Configuration for a flash wear benchmark.
#[derive(Debug, Clone)]
pub struct WearBenchmark {
    /// Brokers to test, with `{dir}` as the data directory. Rows that use queues, logs or rules run only for brokers
    /// whose name starts with `primer`.
    pub contestants: Vec<Contestant>,
    /// Workloads to run against each broker.
    pub rows: Vec<WearRow>,
    /// Directory on the card. Nothing else should write to the card during the benchmark.
    pub directory: PathBuf,
    /// Duration of each measurement. The warm-up adds another quarter of this.
    pub duration: Duration,
    /// Whether to print progress to stderr.
    pub progress: bool,
    /// Aborts the benchmark with an error.
    pub stop: Stop,
}

/// What one program wrote under one workload.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Wear {
    /// Name of the broker, or `floor`.
    pub program: String,
    /// Name of the row.
    pub row: &'static str,
    /// Description of the row.
    pub title: &'static str,
    /// Messages sent during the measured period.
    pub messages: u64,
    /// Length of the measured period in seconds.
    pub seconds: f64,
    /// Bytes written to the block device.
    pub written_bytes: u64,
    /// Write requests to the block device, including cache flushes.
    pub write_requests: u64,
    /// Longest time from a publish to its PUBACK, in milliseconds.
    pub answer_ms_max: f64,
    /// The error, if the run failed.
    pub failure: Option<String>,
}

/// Results of a flash wear benchmark, starting with the floors.
#[derive(Debug, Clone, Serialize)]
pub struct WearReport {
    /// Results ordered by row, then by broker.
    pub rows: Vec<Wear>,
}

impl WearReport {
    /// Returns true if no run failed.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.rows.iter().all(|result| result.failure.is_none())
    }
}

/// Sends a message and waits for its acknowledgment.
type Sender<'s> = Box<dyn FnMut() -> io::Result<()> + Send + 's>;

impl WearBenchmark {
    /// Measures the floors, then each row against each broker in turn. Failed runs are recorded in the result.
    ///
    /// # Errors
    /// Fails if the directory is not on a block device or a stop was requested.
    pub fn run(&self) -> Result<WearReport, BenchError> {
        let device = Device::of(&self.directory)?;
        let progress = Progress::new(self.progress);
        let mut rows = Vec::new();
        let mut add = |program: &str, row: &WearRow, measure: &dyn Fn() -> Result<Wear, BenchError>| {
            progress.say(&format!("{}: {program}", row.title));
            let failed = |error: BenchError| Wear { failure: Some(error.with_causes()), ..Wear::default() };
            let wear = measure().unwrap_or_else(failed);
            rows.push(Wear { program: program.to_owned(), row: row.name, title: row.title, ..wear });
            if self.stop.is_asked() { Err(BenchError::Interrupted { stage: "wear" }) } else { Ok(()) }
        };
        let floors = [
            WearRow { name: "floor", title: "plain file, synced after each message", ..FIVE },
            WearRow { name: "floor-q0", title: "plain file, synced every 5 s", qos: QoS::AtMostOnce, ..FIVE },
            WearRow { name: "floor-single", title: "plain file, 1 in flight", publishers: Publishers::Single, ..FIVE },
        ];
        let has_kind = |floor: &WearRow| {
            let is_single = |row: &WearRow| row.publishers == Publishers::Single;
            self.rows.iter().any(|row| row.qos == floor.qos && is_single(row) == is_single(floor))
        };
        for floor in floors.iter().filter(|floor| floor.name == "floor" || has_kind(floor)) {
            add("floor", floor, &|| self.measure_floor(&device, floor).map_err(BenchError::Worker))?;
        }
        for row in &self.rows {
            for broker in self
                .contestants
                .iter()
                .filter(|contestant| !row.needs_primer() || contestant.name.starts_with("primer"))
            {
                add(&broker.name, row, &|| self.measure_broker(&device, row, broker))?;
            }
        }
        Ok(WearReport { rows })
    }

    /// Measures appends to a preallocated file.
    fn measure_floor(&self, device: &Device, row: &WearRow) -> io::Result<Wear> {
        const PAGE: [u8; 4096] = [1; 4096];
        const PAGES: u64 = 256;
        let path = self.directory.join(format!("primer-bench-{}-floor", std::process::id()));
        let mut file = File::create(&path)?;
        let filled = (0..PAGES).try_for_each(|_| file.write_all(&PAGE));
        let end = parking_lot::Mutex::new((0, Instant::now()));
        let append = || {
            let (offset, synced_at) = &mut *end.lock();
            file.write_all_at(&PAYLOAD, *offset)?;
            *offset = (*offset + PAYLOAD.len() as u64) % ((PAGES - 1) * PAGE.len() as u64);
            if row.qos != QoS::AtMostOnce || synced_at.elapsed() >= SYNC_INTERVAL {
                *synced_at = Instant::now();
                file.sync_data()?;
            }
            Ok(())
        };
        let measured = filled.and_then(|()| self.measure(device, row, |_| Ok(Box::new(append))));
        fs::remove_file(&path).and(measured)
    }

    fn measure_broker(&self, device: &Device, row: &WearRow, broker: &Contestant) -> Result<Wear, BenchError> {
        let running = broker.start_under_directory(&self.directory, &self.stop)?;
        let port = running.port();
        let sensor = |number: u32| -> io::Result<Sender<'_>> {
            let mut client = Client::connect(port, &format!("sensor-{number}"), true)?;
            let topic = row.topic.replace('+', &number.to_string());
            Ok(Box::new(move || client.publish(&topic, &PAYLOAD, row.qos, row.retain)))
        };
        let subscribe = || {
            let mut client = Client::connect(port, "subscriber", false)?;
            client.subscribe(FIVE.topic).map(|()| client)
        };
        let subscriber =
            (row.subscriber != Subscriber::None).then(subscribe).transpose().map_err(BenchError::Worker)?;
        if let Some(online) = subscriber.filter(|_| row.subscriber == Subscriber::Online) {
            thread::spawn(|| online.acknowledge_all()); // ends with the broker
        }
        self.measure(device, row, sensor).map_err(BenchError::Worker)
    }

    /// Runs a row's publishers and counts the device writes after the warm-up.
    fn measure<'s>(
        &self,
        device: &Device,
        row: &WearRow,
        sender: impl Fn(u32) -> io::Result<Sender<'s>>,
    ) -> io::Result<Wear> {
        let (count, period) = match row.publishers {
            Publishers::Sensors(count) => (count, Duration::from_secs(1)),
            Publishers::Single => (1, Duration::ZERO),
        };
        let senders = (0..count).map(sender).collect::<io::Result<Vec<_>>>()?;
        device.sync()?;
        let began = Instant::now();
        let measured = began + self.duration / 4..began + self.duration / 4 + self.duration;
        thread::scope(|scope| {
            let start = |(send, number): (Sender<'s>, u32)| {
                // Stagger the sensors so that no two messages share a sync by accident.
                let first = began + period / count * number + period / count / 2;
                let measured = &measured;
                scope.spawn(move || self.publish(send, first, period, measured))
            };
            let publishers: Vec<_> = senders.into_iter().zip(0..).map(start).collect();
            self.sleep_until(measured.start);
            let before = device.writes()?;
            self.sleep_until(measured.end);
            let after = device.writes()?;
            let mut wear = Wear {
                seconds: self.duration.as_secs_f64(),
                written_bytes: after.bytes.saturating_sub(before.bytes),
                write_requests: after.requests.saturating_sub(before.requests),
                ..Wear::default()
            };
            for publisher in publishers {
                let (messages, longest) = publisher.join().map_err(|_| io::Error::other("a publisher panicked"))??;
                wear.messages += messages;
                wear.answer_ms_max = wear.answer_ms_max.max(longest.as_secs_f64() * 1e3);
            }
            Ok(wear)
        })
    }

    /// Sends a message every `period`. Returns the number sent during the measured period and the longest wait for an
    /// acknowledgment.
    fn publish(
        &self,
        mut send: Sender<'_>,
        mut due: Instant,
        period: Duration,
        measured: &std::ops::Range<Instant>,
    ) -> io::Result<(u64, Duration)> {
        let mut messages = 0;
        let mut longest = Duration::ZERO;
        while due.max(Instant::now()) < measured.end && !self.stop.is_asked() {
            self.sleep_until(due);
            let sent = Instant::now();
            send()?;
            if measured.contains(&sent) {
                messages += 1;
                longest = longest.max(sent.elapsed());
            }
            due += period;
        }
        // Keep the disconnect out of the measured period.
        self.sleep_until(measured.end + LOOK_INTERVAL);
        Ok((messages, longest))
    }

    fn sleep_until(&self, until: Instant) {
        const STOP_LOOK_INTERVAL: Duration = Duration::from_millis(200);
        while let Some(left) = until.checked_duration_since(Instant::now()).filter(|_| !self.stop.is_asked()) {
            thread::park_timeout(left.min(STOP_LOOK_INTERVAL));
        }
    }
}

impl Wear {
    /// Returns the bytes written to the device per message.
    #[must_use]
    pub fn bytes_per_message(&self) -> f64 {
        per(float(self.written_bytes), float(self.messages))
    }
}
