//! Runs one stage: clients connect, generate load, drain and disconnect, and their results are aggregated.

mod course;
mod outcome;

use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};

use primer_mqtt::codec::packet::QoS;

pub(crate) use self::outcome::Outcome;
use self::outcome::sum_up;
use crate::{
    client::{Client, ClientPlan, PublisherState, Settings},
    clock::Clock,
    error::BenchError,
    flow::Flow,
    pace::Pace,
    process::{Process, Usage},
    progress::Progress,
    shared::{Phase, Shared},
    stop::Stop,
    tally::Tally,
    track::Sent,
    transport::Tls,
    worker::{Done, Worker},
};

/// Environment shared by all stages of a run.
#[derive(Clone)]
pub(crate) struct RunContext<'p> {
    pub(crate) address: SocketAddr,
    /// Port for clients that do not publish, if it differs from the port in `address`.
    pub(crate) subscriber_port: Option<u16>,
    pub(crate) tls: Option<Tls>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) workers: usize,
    /// New connections per second; 0 for no limit.
    pub(crate) connect_rate: f64,
    /// Maximum time without progress while the run waits.
    pub(crate) patience: Duration,
    /// The broker's processes; empty if they are unknown.
    pub(crate) processes: Vec<Process>,
    pub(crate) progress: &'p Progress,
    pub(crate) stop: &'p Stop,
    /// Action to perform on the broker at the end of a stage, before the clients stop.
    pub(crate) at_end: Option<&'p dyn Fn()>,
}

impl RunContext<'_> {
    pub(crate) fn main_process(&self) -> Option<Process> {
        self.processes.first().copied()
    }

    /// Returns the total usage of the broker's processes, or `None` if they are unknown or one has exited.
    pub(crate) fn usage(&self) -> Option<Usage> {
        let (first, others) = self.processes.split_first()?;
        others.iter().try_fold(first.usage()?, |total, process| {
            let Usage { cpu_ns, memory_bytes } = process.usage()?;
            Some(Usage { cpu_ns: total.cpu_ns + cpu_ns, memory_bytes: total.memory_bytes + memory_bytes })
        })
    }
}

/// Condition that ends a stage.
#[derive(Debug, Clone, Copy)]
pub(crate) enum End {
    /// This much time has passed since all clients became ready.
    Ready(Duration),
    /// The load has run for this long. The warm-up is not measured.
    After { warm_up: Duration, duration: Duration },
    /// All publishers have sent their messages and received all acknowledgments.
    Published,
    /// The broker has acknowledged or rejected this many messages. The load stops without draining.
    Answered(u64),
    /// This many messages have been received.
    Received(u64),
}

/// A stage that has not started yet.
#[derive(Debug)]
pub(crate) struct Stage {
    pub(crate) name: &'static str,
    pub(crate) clients: Vec<ClientPlan>,
    /// Messages per second in an open loop; `None` for a closed loop.
    pub(crate) rate: Option<f64>,
    /// Maximum number of messages per publisher that subscribers have not received yet (closed loop).
    pub(crate) window: u64,
    pub(crate) end: End,
    /// Messages sent in an earlier stage that this stage must receive, by publisher.
    pub(crate) sent_before: Vec<Sent>,
}

#[derive(Debug, Clone, Copy)]
struct Snapshot {
    at_ns: u64,
    sent: u64,
    acknowledged: u64,
    refused: u64,
    received: u64,
    usage: Option<Usage>,
}

struct Running<'g> {
    ground: &'g RunContext<'g>,
    name: &'static str,
    shared: Arc<Shared>,
    workers: Vec<JoinHandle<io::Result<Done>>>,
    clients: u64,
    publishers: u64,
    /// Total number of messages to send, for publishers with a fixed count.
    planned: u64,
    /// Deliveries per message.
    fan: u64,
    has_acks: bool,
}

impl Snapshot {
    /// Returns the number of messages that the broker acknowledged or rejected.
    const fn answered(&self) -> u64 {
        self.acknowledged + self.refused
    }

    const fn counts(&self) -> [u64; 3] {
        [self.sent, self.answered(), self.received]
    }
}

/// Summary of a stage's clients.
#[derive(Debug, Default)]
struct ClientSummary {
    /// Number of clients per wave.
    waves: Vec<u64>,
    publishers: usize,
    /// Total number of messages to send, for publishers with a fixed count.
    planned: u64,
    /// Deliveries per message.
    fan: u64,
    has_acks: bool,
    /// Each publisher's window, in a closed loop.
    flows: Vec<Option<Arc<Flow>>>,
}

impl Stage {
    /// Runs the stage to completion.
    pub(crate) fn run(mut self, ground: &RunContext<'_>) -> Result<Outcome, BenchError> {
        let end = self.end;
        let sent_before = std::mem::take(&mut self.sent_before);
        let before = ground.usage();
        let running = self.start(ground)?;
        let start = running.beginning(before);
        let measured = running.measure(start, end);
        if let Some(act) = ground.at_end {
            act();
        }
        running.shared.enter(Phase::End);
        let connect_seconds = running.shared.connect_seconds();
        let done = running.join()?;
        Ok(sum_up(ground.settings.run, done, measured?, sent_before, connect_seconds))
    }

    fn census(&self, workers: usize) -> ClientSummary {
        let mut census = ClientSummary::default();
        let mut places = vec![0; workers];
        for plan in &self.clients {
            census.waves.resize(census.waves.len().max(plan.wave + 1), 0);
            census.waves[plan.wave] += 1;
            let worker = plan.worker % workers;
            if let Some(publish) = &plan.publish {
                census.publishers += 1;
                census.planned = census.planned.saturating_add(publish.messages.unwrap_or(0));
                census.fan = publish.fan;
                census.has_acks = publish.qos != QoS::AtMostOnce;
                let at = publish.publisher as usize;
                census.flows.resize(census.flows.len().max(at + 1), None);
                if self.rate.is_none() && publish.fan > 0 {
                    let flow = Flow::new(publish.fan, self.window, worker, places[worker]);
                    census.flows[at] = Some(Arc::new(flow));
                }
            }
            places[worker] += 1;
        }
        census
    }

    fn start<'g>(self, ground: &'g RunContext<'g>) -> Result<Running<'g>, BenchError> {
        let workers = ground.workers;
        let ClientSummary { waves, publishers, planned, fan, has_acks, flows } = self.census(workers);
        let Self { name, clients, rate, .. } = self;
        let total = clients.len() as u64;
        let flows: Arc<[Option<Arc<Flow>>]> = flows.into();
        let mut shares: Vec<Vec<Client>> = (0..workers).map(|_| Vec::new()).collect();
        for plan in clients {
            let settings = &ground.settings;
            let publishing = plan.publish.as_ref().map(|publish| {
                let flow = flows.get(publish.publisher as usize).cloned().flatten();
                PublisherState::new(publish, settings.run, settings.version, settings.inflight, flow)
            });
            shares[plan.worker % workers].push(Client::new(plan, publishing, settings));
        }
        let shared = Arc::new(Shared::new(ground.address, Clock::start(), workers, &waves, ground.connect_rate));
        let mut running = Running {
            ground,
            name,
            shared: Arc::clone(&shared),
            workers: Vec::new(),
            clients: total,
            publishers: publishers as u64,
            planned,
            fan,
            has_acks,
        };
        for (index, clients) in shares.into_iter().enumerate() {
            let mine = clients.iter().filter(|client| client.publishing.is_some()).count();
            // Each worker's share of the rate is proportional to its share of the publishers.
            let pace = rate.filter(|_| mine > 0).map(|rate| Pace::new(proportional_rate(rate, mine, publishers)));
            let tally = Tally::new(ground.settings.run, Arc::clone(&flows));
            let worker = Worker::new(index, clients, tally, pace, &shared, ground);
            let thread = worker
                .and_then(|worker| thread::Builder::new().name(format!("bench-{index}")).spawn(move || worker.run()));
            match thread {
                Ok(thread) => running.workers.push(thread),
                Err(error) => {
                    shared.enter(Phase::End); // stops the workers that already run
                    return Err(BenchError::Worker(error));
                }
            }
        }
        Ok(running)
    }
}

#[expect(clippy::cast_precision_loss, reason = "client counts are small")]
fn proportional_rate(rate: f64, mine: usize, all: usize) -> f64 {
    rate * mine as f64 / all as f64
}

pub(crate) fn ns(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX / 4)
}

#[expect(clippy::cast_precision_loss, reason = "a run is shorter than 2^53 nanoseconds")]
pub(crate) fn seconds(from_ns: u64, to_ns: u64) -> f64 {
    to_ns.saturating_sub(from_ns) as f64 / 1e9
}
