//! Kinds of load: publishers, subscribers and stages of each scenario.

mod check;
pub(crate) mod plans;

use std::{
    net::{SocketAddr, TcpStream, ToSocketAddrs},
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
    stage::Ground,
    stop::Stop,
};

/// A kind of load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scenario {
    /// Clients connect, subscribe to a topic of their own, and stay connected.
    Conn,
    /// Only publishers.
    Pub,
    /// Only subscribers; another program publishes.
    Sub,
    /// Pairs of a publisher and a subscriber, each with a topic of its own.
    P2p,
    /// Many publishers, and few subscribers that receive all messages.
    FanIn,
    /// Many publishers, and one share group.
    Shared,
    /// Few publishers, and many subscribers that receive all messages.
    FanOut,
    /// A new subscription to many retained messages.
    Retained,
    /// A session that reconnects to a queue of messages.
    Backlog,
    /// Publishers to an offline session. Acknowledged messages wait in its queue.
    Away,
    /// Pairs, with many wildcard filters distributed over the subscribers.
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

    /// Returns the default numbers of publishers and subscribers.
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

/// Rule that determines when publishers send.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Loop {
    /// A publisher sends while fewer of its messages than `window` are in flight, which means not received by all
    /// subscribers or not acknowledged (1 to 16,384).
    Closed {
        /// Maximum number of messages in flight.
        window: u16,
    },
    /// Messages are due at a steady rate over all publishers, regardless of the broker.
    Open {
        /// Messages per second, above 0.
        rate: f64,
    },
}

/// A load, and the broker that receives it.
#[derive(Debug, Clone)]
pub struct Load {
    /// Kind of load.
    pub scenario: Scenario,
    /// Host name or address of the broker.
    pub host: String,
    /// Port of the broker.
    pub port: u16,
    /// MQTT version of all clients.
    pub version: Version,
    /// User name of all clients.
    pub username: Option<String>,
    /// Password of all clients.
    pub password: Option<String>,
    /// Keep alive of all clients in seconds; 0 disables the keep alive.
    pub keep_alive_s: u16,
    /// Prefix of client identifiers.
    pub client_id: String,
    /// Number of publishers, or of pairs.
    pub publishers: u32,
    /// Number of subscribers, or of clients that only connect.
    pub subscribers: u32,
    /// QoS of publishes and of subscriptions.
    pub qos: QoS,
    /// Payload size, from 28 bytes to 64 MiB.
    pub payload_bytes: usize,
    /// True if `pub` sets the retain flag.
    pub retain: bool,
    /// Prefix of topics. For `pub` and `sub` the whole topic, in which `%i` is the number of the client.
    pub topic: Option<String>,
    /// Filter of the subscriber of `retained`; by default the topics of this run.
    pub filter: Option<String>,
    /// Rule that determines when publishers send.
    pub rhythm: Loop,
    /// Duration of the initial load, which is not measured.
    pub warm_up: Duration,
    /// Measured duration; for `conn`, the time that the clients stay connected.
    pub duration: Duration,
    /// Time without progress after which missing messages count as lost. A run that needs these messages then fails.
    pub patience: Duration,
    /// Number of messages of `retained` and `backlog`, or of filters of `wildcard` (1 to 1,000,000).
    pub messages: u64,
    /// New connections per second; 0 for no limit.
    pub connect_rate: f64,
    /// Number of worker threads of the load generator.
    pub threads: usize,
    /// Process of the broker, for reporting CPU time and memory. By default, the process is searched on this machine.
    pub pid: Option<u32>,
    /// True to print progress on standard error.
    pub progress: bool,
    /// Ends the run early.
    pub stop: Stop,
}

impl Load {
    /// Returns a load of this kind with default options, for a broker on this machine.
    #[must_use]
    pub fn new(scenario: Scenario) -> Self {
        let (publishers, subscribers) = scenario.clients();
        let is_kept = matches!(scenario, Scenario::Backlog | Scenario::Away);
        let qos = if is_kept { QoS::AtLeastOnce } else { QoS::AtMostOnce };
        Self {
            scenario,
            host: "127.0.0.1".to_owned(),
            port: 1883,
            version: Version::V311,
            username: None,
            password: None,
            keep_alive_s: 60,
            client_id: "bench".to_owned(),
            publishers,
            subscribers,
            qos,
            payload_bytes: 64,
            retain: false,
            topic: None,
            filter: None,
            rhythm: Loop::Closed { window: 100 },
            warm_up: Duration::from_secs(1),
            duration: Duration::from_secs(if matches!(scenario, Scenario::Conn) { 1 } else { 10 }),
            patience: Duration::from_secs(5),
            messages: 100_000,
            connect_rate: 0.0,
            threads: 1,
            pid: None,
            progress: true,
            stop: Stop::default(),
        }
    }

    pub(crate) fn check(&self) -> Result<(), BenchError> {
        check::check(self)
    }

    /// Returns the broker's address: of several addresses (often for `localhost`), the first that accepts connections.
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

    pub(crate) fn ground<'p>(&'p self, progress: &'p Progress) -> Result<Ground<'p>, BenchError> {
        let address = self.address()?;
        let process = match self.pid {
            Some(pid) => Some(Process::of_pid(pid).ok_or(BenchError::Process { pid })?),
            None => Process::of_listener(address),
        };
        let inflight = match self.rhythm {
            Loop::Closed { window } => window,
            Loop::Open { .. } => WINDOW_MAX,
        };
        let settings = Settings {
            version: self.version,
            username: self.username.clone(),
            password: self.password.clone(),
            keep_alive_s: self.keep_alive_s,
            run: run_number(),
            inflight,
        };
        Ok(Ground {
            address,
            settings: Arc::new(settings),
            workers: self.threads,
            connect_rate: self.connect_rate,
            patience: self.patience,
            process,
            progress,
            stop: &self.stop,
            at_end: None,
        })
    }
}

/// Returns a number that identifies this run. The clock and the process identifier are random enough for this purpose.
fn run_number() -> u32 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    now.subsec_nanos() ^ std::process::id().rotate_left(16) ^ u32::try_from(now.as_secs() & 0xFFFF_FFFF).unwrap_or(0)
}

/// Runs a load to its end. Blocks the calling thread, while worker threads do the work.
///
/// # Errors
/// The options are invalid, clients cannot connect, or the run makes no progress. Faults of the broker are not errors,
/// but part of the report.
pub fn run(load: &Load) -> Result<Report, BenchError> {
    load.check()?;
    let progress = Progress::new(load.progress);
    let ground = load.ground(&progress)?;
    let unstoppable = Stop::default();
    let mut report = None;
    let mut fault = None;
    for (stage, part) in plans::stages(load, ground.settings.run) {
        // The data of the run is removed even if the run has failed or was stopped.
        let result = match part {
            Part::Clear => stage.run(&Ground { stop: &unstoppable, ..ground.clone() }),
            _ if fault.is_some() => continue,
            _ => stage.run(&ground),
        };
        match (result, part, &mut report) {
            (Ok(outcome), Part::Measured, _) => report = Some(Report::new(load, &outcome, ground.process)),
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
    /// Removes the data of the run from the broker.
    Clear,
}

#[cfg(test)]
mod tests;
