//! Tests whether acknowledged messages survive a crash. A broker is killed (signal 9) during a load for an offline
//! session and started again; the session then returns for the acknowledged messages.

mod table;

use std::{net::SocketAddr, time::Instant};

use serde::Serialize;

use crate::{
    Load, Loop, Scenario,
    compare::Contestant,
    error::BenchError,
    limits::CRASH_PATIENCE,
    number::median,
    process::Process,
    progress::Progress,
    scenario::plans::{self, CrashStages},
    stage::{End, Ground, Outcome, Stage},
};

/// Brokers to kill, and the load.
#[derive(Debug, Clone)]
pub struct Crash {
    /// Brokers. Their commands must find the stored data when run again.
    pub contestants: Vec<Contestant>,
    /// Load of [`Scenario::Away`]: publishers, QoS, payload and window.
    pub load: Load,
    /// Number of answered messages after which the broker is killed.
    pub answers: u64,
    /// Number of kills per broker.
    pub rounds: usize,
}

/// Results of one broker over all rounds.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Survival {
    /// Name of the broker.
    pub broker: String,
    /// Messages acknowledged before the kill.
    pub acknowledged: u64,
    /// Acknowledged messages that did not arrive afterwards.
    pub lost: u64,
    /// Messages received more than once.
    pub doubled: u64,
    /// Messages received after a later message of the same publisher.
    pub reordered: u64,
    /// Publishes that the broker refused.
    pub refused: u64,
    /// Messages acknowledged per second before the kill (median).
    pub acknowledged_per_second: f64,
    /// CPU seconds per million acknowledged messages (median); `None` if the process of the broker was not found.
    pub cpu_seconds_per_million: Option<f64>,
    /// Seconds until the broker accepted connections again (median).
    pub seconds_to_serve: f64,
    /// Errors of failed rounds and failed clients.
    pub failures: Vec<String>,
}

/// Results of all brokers.
#[derive(Debug, Clone, Serialize)]
pub struct Survivals {
    /// Results in the order of the contestants.
    pub brokers: Vec<Survival>,
    /// Number of kills per broker.
    pub rounds: usize,
}

impl Survivals {
    /// Returns true if no broker lost acknowledged messages and no round failed.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.brokers.iter().all(|one| one.lost == 0 && one.failures.is_empty())
    }
}

/// Result of one broker and one kill.
struct Round {
    published: Outcome,
    came: Outcome,
    seconds_to_serve: f64,
}

impl Crash {
    /// Returns a test with the default load: 10 publishers, QoS 1, 200 bytes, killed after 20,000 answers.
    #[must_use]
    pub fn new(contestants: Vec<Contestant>) -> Self {
        let mut load = Load::new(Scenario::Away);
        load.publishers = 10;
        load.payload_bytes = 200;
        load.patience = CRASH_PATIENCE;
        Self { contestants, load, answers: 20_000, rounds: 3 }
    }

    /// Tests one broker after the other. A failed round is part of the result.
    ///
    /// # Errors
    /// The options are invalid, or a stop was requested.
    pub fn run(&self) -> Result<Survivals, BenchError> {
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
        Ok(Survivals { brokers, rounds: self.rounds })
    }

    fn check(&self) -> Result<(), BenchError> {
        let wrong = |what: &str| Err(BenchError::Options(what.to_owned()));
        if self.load.scenario != Scenario::Away {
            return wrong("crash test must use the `away` scenario");
        }
        if matches!(self.load.rhythm, Loop::Open { .. }) {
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
        // The load continues while the broker dies.
        let published = publish.run(&Ground { at_end: Some(&|| running.kill()), ..ground.clone() })?;
        let killed = Instant::now();
        let running = contestant.start_again(running, stop)?;
        let seconds_to_serve = killed.elapsed().as_secs_f64();
        // The same run continues on another port.
        let address = SocketAddr::from((ground.address.ip(), running.port()));
        let ground = Ground { address, process: Process::of_listener(address), ..ground };
        // Unanswered messages may arrive as well. The stage ends when all messages have arrived or deliveries stop.
        let all = answered(&published) + published.unacknowledged;
        let come_back = Stage { sent_before: published.answered.clone(), end: End::Received(all), ..come_back };
        let came = come_back.run(&ground)?;
        Ok(Round { published, came, seconds_to_serve })
    }
}

/// Returns the number of messages that the broker acknowledged or refused.
fn answered(published: &Outcome) -> u64 {
    published.answered.iter().map(|sent| sent.messages).sum()
}

fn survival(broker: &str, rounds: Vec<Result<Round, BenchError>>) -> Survival {
    let mut survival = Survival { broker: broker.to_owned(), ..Survival::default() };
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
