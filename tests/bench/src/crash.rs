//! Tests whether acknowledged messages survive a crash. The broker is killed with SIGKILL while messages are being
//! published to an offline session. After a restart, the session reconnects to collect the acknowledged messages.

mod table;

use std::{net::SocketAddr, time::Instant};

use serde::Serialize;

use crate::{
    Load, LoopMode, Scenario,
    compare::Contestant,
    error::BenchError,
    limits::CRASH_PATIENCE,
    number::median,
    process::Process,
    progress::Progress,
    scenario::plans::{self, CrashStages},
    stage::{End, Outcome, RunContext, Stage},
};

/// Configuration for a crash test.
#[derive(Debug, Clone)]
pub struct Crash {
    /// Brokers to test. Each command must pick up the stored data when it is rerun.
    pub contestants: Vec<Contestant>,
    /// The [`Scenario::Away`] workload: publishers, QoS, payload and window.
    pub load: Load,
    /// Number of acknowledged or rejected messages after which the broker is killed.
    pub answers: u64,
    /// Number of kills per broker.
    pub rounds: usize,
}

/// Results for one broker across all rounds.
#[derive(Debug, Clone, Default, Serialize)]
pub struct CrashResult {
    /// Name of the broker.
    pub broker: String,
    /// Messages acknowledged before the kill.
    pub acknowledged: u64,
    /// Acknowledged messages that were not delivered after the restart.
    pub lost: u64,
    /// Messages received more than once.
    pub doubled: u64,
    /// Messages received after a later message from the same publisher.
    pub reordered: u64,
    /// Publishes that the broker rejected.
    pub refused: u64,
    /// Messages acknowledged per second before the kill (median).
    pub acknowledged_per_second: f64,
    /// CPU seconds per million acknowledged messages (median), or `None` if the broker's process was not found.
    pub cpu_seconds_per_million: Option<f64>,
    /// Seconds until the broker accepted connections again (median).
    pub seconds_to_serve: f64,
    /// Errors from failed rounds and failed clients.
    pub failures: Vec<String>,
}

/// Results of a crash test.
#[derive(Debug, Clone, Serialize)]
pub struct CrashTestReport {
    /// Results in contestant order.
    pub brokers: Vec<CrashResult>,
    /// Number of kills per broker.
    pub rounds: usize,
}

impl CrashTestReport {
    /// Returns true if no broker lost acknowledged messages and no round failed.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.brokers.iter().all(|result| result.lost == 0 && result.failures.is_empty())
    }
}

/// Result of killing one broker once.
struct Round {
    published: Outcome,
    came: Outcome,
    seconds_to_serve: f64,
}

impl Crash {
    /// Returns a test with the default workload: 10 publishers, QoS 1, 200-byte payloads, and a kill after 20,000
    /// responses.
    #[must_use]
    pub fn new(contestants: Vec<Contestant>) -> Self {
        let mut load = Load::new(Scenario::Away);
        load.publishers = 10;
        load.payload_bytes = 200;
        load.patience = CRASH_PATIENCE;
        Self { contestants, load, answers: 20_000, rounds: 3 }
    }

    /// Tests each broker in turn. Failed rounds are recorded in the result.
    ///
    /// # Errors
    /// Fails if the options are invalid or a stop was requested.
    pub fn run(&self) -> Result<CrashTestReport, BenchError> {
        self.check()?;
        let progress = Progress::new(self.load.progress);
        let mut brokers = Vec::new();
        for contestant in &self.contestants {
            let mut rounds = Vec::new();
            for round in 1..=self.rounds {
                progress.say(&format!("{}: round {round} of {}", contestant.name, self.rounds));
                let result = self.round(contestant, &progress);
                if self.load.stop.is_asked() {
                    return Err(BenchError::Interrupted { stage: "crash" });
                }
                rounds.push(result);
            }
            brokers.push(survival(&contestant.name, rounds));
        }
        Ok(CrashTestReport { brokers, rounds: self.rounds })
    }

    fn check(&self) -> Result<(), BenchError> {
        let wrong = |what: &str| Err(BenchError::Options(what.to_owned()));
        if self.load.scenario != Scenario::Away {
            return wrong("crash test must use the `away` scenario");
        }
        if matches!(self.load.rhythm, LoopMode::Open { .. }) {
            return wrong("crash test must use a closed loop");
        }
        if self.answers == 0 {
            return wrong("`--messages` must be at least 1, got 0");
        }
        self.load.check()
    }

    fn round(&self, contestant: &Contestant, progress: &Progress) -> Result<Round, BenchError> {
        let stop = &self.load.stop;
        let running = contestant.start(stop)?;
        let load = Load { port: running.port(), ..self.load.clone() };
        let ground = load.ground(progress)?;
        let CrashStages { subscribe, publish, come_back } = plans::crash(&load, ground.settings.run, self.answers);
        subscribe.run(&ground)?;
        // Keep publishing while the broker is killed.
        let published = publish.run(&RunContext { at_end: Some(&|| running.kill()), ..ground.clone() })?;
        let killed = Instant::now();
        let running = contestant.start_again(running, stop)?;
        let seconds_to_serve = killed.elapsed().as_secs_f64();
        // The same run continues on another port.
        let address = SocketAddr::from((ground.address.ip(), running.port()));
        let ground = RunContext { address, processes: Vec::from_iter(Process::of_listener(address)), ..ground };
        // Unacknowledged messages may arrive too. The stage ends when all messages have arrived or deliveries stop.
        let all = answered(&published) + published.unacknowledged;
        let come_back = Stage { sent_before: published.answered.clone(), end: End::Received(all), ..come_back };
        let came = come_back.run(&ground)?;
        Ok(Round { published, came, seconds_to_serve })
    }
}

/// Returns the number of messages that the broker acknowledged or rejected.
fn answered(published: &Outcome) -> u64 {
    published.answered.iter().map(|sent| sent.messages).sum()
}

fn survival(broker: &str, rounds: Vec<Result<Round, BenchError>>) -> CrashResult {
    let mut survival = CrashResult { broker: broker.to_owned(), ..CrashResult::default() };
    let mut rates = Vec::new();
    let mut costs = Vec::new();
    let mut starts = Vec::new();
    for round in rounds {
        let Round { published, came, seconds_to_serve } = match round {
            Ok(round) => round,
            Err(error) => {
                survival.failures.push(error.with_causes());
                continue;
            }
        };
        survival.acknowledged += answered(&published).saturating_sub(published.refused);
        survival.refused += published.refused;
        survival.lost += came.faults.lost;
        survival.doubled += came.faults.doubled;
        survival.reordered += came.faults.reordered;
        survival.failures.extend(came.errors.iter().map(|(error, clients)| format!("{error} ({clients} clients)")));
        rates.push(published.acknowledged_per_second());
        costs.extend(published.cpu_seconds_per_million());
        starts.push(seconds_to_serve);
    }
    survival.acknowledged_per_second = median(rates);
    survival.cpu_seconds_per_million = (!costs.is_empty()).then(|| median(costs));
    survival.seconds_to_serve = median(starts);
    survival
}

#[cfg(test)]
mod tests;
