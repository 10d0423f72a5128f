//! Benchmark scenarios and their publishers, subscribers and stages.

mod check;
pub(crate) mod plans;

use std::{
    net::{SocketAddr, TcpStream, ToSocketAddrs},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use primer_mqtt::{Version, codec::packet::QoS};

use crate::{
    client::Settings,
    error::BenchError,
    limits::{CONNECT_MAX, WINDOW_MAX},
    process::Process,
    progress::Progress,
    report::Report,
    stage::RunContext,
    stamp::PayloadFormat,
    stop::Stop,
    transport::Tls,
};

/// A benchmark scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scenario {
    /// Clients connect, subscribe to their own topics, and stay connected.
    Conn,
    /// Publishers only.
    Pub,
    /// Subscribers only; another program publishes.
    Sub,
    /// Publisher-subscriber pairs, each on its own topic.
    P2p,
    /// Many publishers and a few subscribers that receive every message.
    FanIn,
    /// Many publishers and one shared subscription group.
    Shared,
    /// A few publishers and many subscribers that receive every message.
    FanOut,
    /// A new subscription to many retained messages.
    Retained,
    /// A session that reconnects and drains its queued messages.
    Backlog,
    /// Publishers sending to an offline session, which queues the acknowledged messages.
    Away,
    /// Publisher-subscriber pairs, with many wildcard filters spread across the subscribers.
    Wildcard,
}

impl Scenario {
    /// Returns the name used on the command line and in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Conn => "conn",
            Self::Pub => "pub",
            Self::Sub => "sub",
            Self::P2p => "p2p",
            Self::FanIn => "fan-in",
            Self::Shared => "shared",
            Self::FanOut => "fan-out",
            Self::Retained => "retained",
            Self::Backlog => "backlog",
            Self::Away => "away",
            Self::Wildcard => "wildcard",
        }
    }

    /// Returns the default publisher and subscriber counts.
    #[must_use]
    pub const fn clients(self) -> (u32, u32) {
        match self {
            Self::Conn => (0, 1000),
            Self::Pub => (100, 0),
            Self::Sub => (0, 100),
            Self::P2p | Self::Wildcard => (100, 100),
            Self::Away => (100, 1),
            Self::FanIn => (50, 1),
            Self::Shared => (50, 4),
            Self::FanOut => (1, 500),
            Self::Retained | Self::Backlog => (10, 1),
        }
    }
}

/// Determines when publishers send.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum LoopMode {
    /// A publisher sends while it has fewer than `window` messages in flight (1 to 16,384). A message is in flight
    /// until it is acknowledged. [`Load::undelivered`] limits how far a publisher may be ahead of its subscribers.
    Closed {
        /// Maximum number of messages in flight.
        window: u16,
    },
    /// Messages are due at a fixed total rate, however fast the broker is.
    Open {
        /// Messages per second. Must be greater than 0.
        rate: f64,
    },
}

/// A workload and the broker to run it against.
#[derive(Debug, Clone)]
pub struct Load {
    /// Scenario to run.
    pub scenario: Scenario,
    /// Host name or address of the broker.
    pub host: String,
    /// Port of the broker.
    pub port: u16,
    /// Port that subscribers connect to instead, such as that of another node on the same host.
    pub subscriber_port: Option<u16>,
    /// PEM file of trusted CA certificates. Enables TLS.
    pub ca_file: Option<PathBuf>,
    /// MQTT version used by all clients.
    pub version: Version,
    /// Username for all clients.
    pub username: Option<String>,
    /// Password for all clients.
    pub password: Option<String>,
    /// Keep-alive interval for all clients in seconds, or 0 to disable it.
    pub keep_alive_s: u16,
    /// Client ID prefix.
    pub client_id: String,
    /// Number of publishers, or of pairs.
    pub publishers: u32,
    /// Number of subscribers, or of clients that only connect.
    pub subscribers: u32,
    /// QoS for publishes and subscriptions.
    pub qos: QoS,
    /// Whether payloads are binary or JSON.
    pub payload_format: PayloadFormat,
    /// Payload size, from 28 bytes (83 for JSON) to 64 MiB.
    pub payload_bytes: usize,
    /// Whether `pub` sets the retain flag.
    pub retain: bool,
    /// Topic prefix. For `pub` and `sub`, the full topic, where `%i` is replaced with the client number.
    pub topic: Option<String>,
    /// Topic filter for `retained`, `fan-in` and `fan-out` subscribers. Defaults to this run's topics.
    pub filter: Option<String>,
    /// Determines when publishers send.
    pub rhythm: LoopMode,
    /// Closed loop: maximum number of messages per publisher that subscribers have not received yet. Defaults to the
    /// window.
    pub undelivered: Option<u16>,
    /// Duration of the unmeasured warm-up period.
    pub warm_up: Duration,
    /// Measured duration; for `conn`, the time that the clients stay connected.
    pub duration: Duration,
    /// How long to wait without progress before counting missing messages as lost. A run that depends on those messages
    /// then fails.
    pub patience: Duration,
    /// Number of messages for `retained` and `backlog`, or of filters for `wildcard` (1 to 1,000,000).
    pub messages: u64,
    /// New connections per second; 0 for no limit.
    pub connect_rate: f64,
    /// Number of load generator threads.
    pub threads: usize,
    /// Processes whose total CPU time and memory are reported. If empty, the broker is looked up on this machine.
    pub pids: Vec<u32>,
    /// Whether to print progress to stderr.
    pub progress: bool,
    /// Ends the run early.
    pub stop: Stop,
}

impl Load {
    /// Returns a workload for `scenario` with default options, targeting a local broker.
    #[must_use]
    pub fn new(scenario: Scenario) -> Self {
        let (publishers, subscribers) = scenario.clients();
        let is_kept = matches!(scenario, Scenario::Backlog | Scenario::Away);
        let qos = if is_kept { QoS::AtLeastOnce } else { QoS::AtMostOnce };
        Self {
            scenario,
            host: "127.0.0.1".to_owned(),
            port: 1883,
            subscriber_port: None,
            ca_file: None,
            version: Version::V311,
            username: None,
            password: None,
            keep_alive_s: 60,
            client_id: "bench".to_owned(),
            publishers,
            subscribers,
            qos,
            payload_format: PayloadFormat::Binary,
            payload_bytes: 64,
            retain: false,
            topic: None,
            filter: None,
            rhythm: LoopMode::Closed { window: 100 },
            undelivered: None,
            warm_up: Duration::from_secs(1),
            duration: Duration::from_secs(if matches!(scenario, Scenario::Conn) { 1 } else { 10 }),
            patience: Duration::from_secs(5),
            messages: 100_000,
            connect_rate: 0.0,
            threads: 1,
            pids: Vec::new(),
            progress: true,
            stop: Stop::default(),
        }
    }

    pub(crate) fn check(&self) -> Result<(), BenchError> {
        check::check(self)
    }

    /// Resolves the broker's address. If there are several, as is common for `localhost`, picks the first that accepts
    /// connections.
    fn address(&self) -> Result<SocketAddr, BenchError> {
        let lost = |source| BenchError::Host { host: self.host.clone(), source };
        let addresses = (self.host.as_str(), self.port).to_socket_addrs().map_err(lost)?.collect::<Vec<_>>();
        let first = addresses.first().copied().ok_or_else(|| lost(std::io::ErrorKind::NotFound.into()))?;
        if addresses.len() == 1 {
            return Ok(first);
        }
        let answers = |address: &&SocketAddr| TcpStream::connect_timeout(address, CONNECT_MAX).is_ok();
        Ok(addresses.iter().find(answers).copied().unwrap_or(first))
    }

    pub(crate) fn ground<'p>(&'p self, progress: &'p Progress) -> Result<RunContext<'p>, BenchError> {
        let address = self.address()?;
        let processes = if self.pids.is_empty() {
            Vec::from_iter(Process::of_listener(address))
        } else {
            let find = |&pid| Process::find_by_pid(pid).ok_or(BenchError::Process { pid });
            self.pids.iter().map(find).collect::<Result<_, _>>()?
        };
        let inflight = match self.rhythm {
            LoopMode::Closed { window } => window,
            LoopMode::Open { .. } => WINDOW_MAX,
        };
        let settings = Settings {
            version: self.version,
            username: self.username.clone(),
            password: self.password.clone(),
            keep_alive_s: self.keep_alive_s,
            run: run_number(),
            inflight,
        };
        Ok(RunContext {
            address,
            subscriber_port: self.subscriber_port,
            tls: self.ca_file.as_deref().map(|ca_file| Tls::new(ca_file, &self.host)).transpose()?,
            settings: Arc::new(settings),
            workers: self.threads,
            connect_rate: self.connect_rate,
            patience: self.patience,
            processes,
            progress,
            stop: &self.stop,
            at_end: None,
        })
    }
}

/// Returns a number that identifies this run. The clock and PID are random enough for this purpose.
fn run_number() -> u32 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    now.subsec_nanos() ^ std::process::id().rotate_left(16) ^ u32::try_from(now.as_secs() & 0xFFFF_FFFF).unwrap_or(0)
}

/// Runs a workload to completion, blocking the calling thread while worker threads do the work.
///
/// # Errors
/// Fails if the options are invalid, clients cannot connect, or the run stalls. Broker faults are not errors; they
/// appear in the report.
pub fn run(load: &Load) -> Result<Report, BenchError> {
    load.check()?;
    let progress = Progress::new(load.progress);
    let ground = load.ground(&progress)?;
    let unstoppable = Stop::default();
    let mut report = None;
    let mut fault = None;
    for (stage, part) in plans::stages(load, ground.settings.run) {
        // Clean up the run's data even if the run failed or was stopped.
        let result = match part {
            Part::Clear => stage.run(&RunContext { stop: &unstoppable, ..ground.clone() }),
            _ if fault.is_some() => continue,
            _ => stage.run(&ground),
        };
        match (result, part, &mut report) {
            (Ok(outcome), Part::Measured, _) => report = Some(Report::new(load, &outcome, ground.main_process())),
            (Ok(_), ..) => {}
            (Err(error), Part::Clear, Some(report)) => report.errors.push((error.to_string(), 1)),
            (Err(error), ..) => fault = fault.or(Some(error)),
        }
    }
    match fault {
        Some(error) => Err(error),
        None => report.ok_or_else(|| BenchError::Options("scenario has no measured stage".to_owned())),
    }
}

/// Purpose of a stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    /// Prepares the broker for the measured stage.
    Prepare,
    Measured,
    /// Removes the run's data from the broker.
    Clear,
}

#[cfg(test)]
mod tests;
