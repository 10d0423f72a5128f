//! Compares brokers by medians and ratios. Each broker runs on its own and is given the same workload several times.

mod contestant;
mod row;
mod table;

use serde::Serialize;

pub(crate) use self::contestant::{Running, free_port};
pub use self::{
    contestant::Contestant,
    row::{ROWS, Row},
};
use crate::{
    error::BenchError,
    number::median,
    progress::Progress,
    report::{Latency, Report},
    scenario::run,
    stop::Stop,
};

/// Brokers and workloads to compare.
#[derive(Debug, Clone)]
pub struct Comparison {
    /// Brokers to run. The first is compared with each of the others.
    pub contestants: Vec<Contestant>,
    /// Workloads to run against each broker.
    pub rows: Vec<Row>,
    /// Number of runs per broker and row.
    pub repeats: usize,
    /// Measurement time in seconds, for fixed-duration workloads.
    pub seconds: f64,
    /// Number of load generator threads.
    pub threads: usize,
    /// Whether to print progress to stderr.
    pub progress: bool,
    /// Aborts the comparison with an error.
    pub stop: Stop,
}

/// Median results for one broker and one row.
#[derive(Debug, Clone, Serialize)]
pub struct BrokerMedians {
    /// Name of the broker.
    pub broker: String,
    /// Messages received per second. For `conn`, connections per second; for `away`, messages sent per second.
    pub rate: f64,
    /// The broker's CPU seconds per million messages or connections, or `None` if its process was not found.
    pub cpu_seconds_per_million: Option<f64>,
    /// Memory per idle connection in bytes (`conn`).
    pub memory_bytes_per_connection: Option<f64>,
    /// Median and 99th percentile latency in milliseconds, for fixed-rate rows.
    pub latency_ms: Option<(f64, f64)>,
    /// Lowest and highest rate across the runs.
    pub rate_range: (f64, f64),
    /// Total faults across all runs: lost, duplicated, reordered, rejected and unacknowledged messages.
    pub faults: u64,
    /// Total open-loop messages that were scheduled but never sent.
    pub unsent: u64,
    /// Errors from failed runs and failed clients.
    pub failures: Vec<String>,
}

/// Results for all brokers on one row.
#[derive(Debug, Clone, Serialize)]
pub struct RowComparison {
    /// Name of the row.
    pub row: &'static str,
    /// Title of the row.
    pub title: &'static str,
    /// Results in contestant order.
    pub brokers: Vec<BrokerMedians>,
}

/// Results of a broker comparison.
#[derive(Debug, Clone, Serialize)]
pub struct ComparisonReport {
    /// Rows in the requested order.
    pub rows: Vec<RowComparison>,
    /// Number of runs per broker and row.
    pub repeats: usize,
}

impl ComparisonReport {
    /// Returns true if all runs ended normally and no client failed.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.rows.iter().flat_map(|row| &row.brokers).all(|median| median.failures.is_empty())
    }
}

impl Comparison {
    /// Runs every row against every broker. Failed runs are recorded in the result.
    ///
    /// # Errors
    /// Fails if the options are invalid, a broker fails its initial trial start, or a [`stop`](Self::stop) was
    /// requested.
    pub fn run(&self) -> Result<ComparisonReport, BenchError> {
        let progress = Progress::new(self.progress);
        self.rows.iter().try_for_each(|row| self.load(row, 0).check())?;
        for contestant in &self.contestants {
            contestant.start(&self.stop)?;
        }
        let mut rows = Vec::new();
        for row in &self.rows {
            let mut runs: Vec<Vec<Result<Report, String>>> = self.contestants.iter().map(|_| Vec::new()).collect();
            for repeat in 1..=self.repeats {
                for (contestant, runs) in self.contestants.iter().zip(&mut runs) {
                    progress.say(&format!("{}: {}, run {repeat} of {}", row.name, contestant.name, self.repeats));
                    let result = contestant.start(&self.stop).and_then(|running| run(&self.load(row, running.port())));
                    if self.stop.is_asked() {
                        return Err(BenchError::Interrupted { stage: "compare" });
                    }
                    match &result {
                        Ok(report) => progress.say(&format!("  {}", summary(report))),
                        Err(error) => progress.say(&format!("  failed: {error}")),
                    }
                    runs.push(result.map_err(|error| error.with_causes()));
                }
            }
            let brokers = self.contestants.iter().zip(runs).map(|(contestant, runs)| medians(contestant, &runs));
            rows.push(RowComparison { row: row.name, title: row.title, brokers: brokers.collect() });
        }
        Ok(ComparisonReport { rows, repeats: self.repeats })
    }

    fn load(&self, row: &Row, port: u16) -> crate::Load {
        let mut load = row.load();
        load.port = port;
        load.threads = self.threads;
        load.progress = false;
        load.stop = self.stop.clone();
        if !matches!(load.scenario, crate::Scenario::Conn) {
            load.duration = std::time::Duration::from_secs_f64(self.seconds);
        }
        load
    }
}

fn summary(report: &Report) -> String {
    let text = report.to_string();
    let lines = text
        .lines()
        .filter(|line| ["received", "broker", "faults", "unsent", "error"].iter().any(|start| line.starts_with(start)));
    lines.collect::<Vec<_>>().join("\n  ")
}

fn medians(contestant: &Contestant, runs: &[Result<Report, String>]) -> BrokerMedians {
    let reports: Vec<&Report> = runs.iter().filter_map(|run| run.as_ref().ok()).collect();
    let of = |value: &dyn Fn(&Report) -> Option<f64>| {
        let values: Vec<f64> = reports.iter().filter_map(|report| value(report)).collect();
        (!values.is_empty()).then(|| median(values))
    };
    let rate = |report: &Report| match report.scenario {
        "conn" => report.connects_per_second,
        "away" => report.sent_per_second,
        _ => report.received_per_second,
    };
    let paced = |value: &dyn Fn(&Latency) -> f64| of(&|report| report.rate.and(report.latency.as_ref()).map(value));
    let rates = || reports.iter().map(|report| rate(report));
    let errors = reports.iter().flat_map(|report| &report.errors);
    let failures = runs.iter().filter_map(|run| run.as_ref().err().cloned());
    BrokerMedians {
        broker: contestant.name.clone(),
        rate: of(&|report| Some(rate(report))).unwrap_or(0.0),
        cpu_seconds_per_million: of(&|report| Some(report.broker?.cpu_seconds_per_million)),
        memory_bytes_per_connection: of(&|report| report.broker?.memory_bytes_per_connection),
        latency_ms: paced(&|latency| latency.p50_ms).zip(paced(&|latency| latency.p99_ms)),
        rate_range: (rates().reduce(f64::min).unwrap_or(0.0), rates().reduce(f64::max).unwrap_or(0.0)),
        faults: reports.iter().map(|report| report.faults()).sum(),
        unsent: reports.iter().map(|report| report.unsent).sum(),
        failures: failures.chain(errors.map(|(error, clients)| format!("{error} ({clients} clients)"))).collect(),
    }
}

#[cfg(test)]
mod tests;
