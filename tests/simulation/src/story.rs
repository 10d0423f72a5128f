//! Explains a failing seed: the smallest schedule that fails in the same way, and the story of its run.

use std::{fmt, sync::Arc};

use parking_lot::Mutex;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::{
    EnvFilter,
    fmt::{MakeWriter, format::Writer, time::FormatTime},
};

use crate::{
    run::run,
    schedule::Schedule,
    world::{Observers, Time, seconds},
};

/// Maximum number of runs to spend shrinking a schedule.
const SHRINK_RUNS_MAX: usize = 80;

/// Returns a schedule that violates the same invariant and from which no single part can be removed.
pub(crate) fn shrink(schedule: Schedule, fails: impl Fn(&Schedule) -> bool) -> Schedule {
    let mut smallest = schedule;
    let mut next = 0;
    let mut has_shrunk = false;
    for _ in 0..SHRINK_RUNS_MAX {
        match smallest.smaller().into_iter().nth(next) {
            // The next candidate shifts into the same index.
            Some(smaller) if fails(&smaller) => {
                smallest = smaller;
                has_shrunk = true;
            }
            Some(_) => next += 1,
            // A part that was needed in the last round may no longer be needed.
            None if std::mem::take(&mut has_shrunk) => next = 0,
            None => break,
        }
    }
    smallest
}

/// Shrinks a schedule for one of its violations. Returns the result along with the faults and the brokers' logs.
pub(crate) fn explain_failure(schedule: &Schedule, checker: &str) -> String {
    let smallest = shrink(schedule.clone(), |smaller| run(smaller, Observers::default()).contains_key(checker));
    format!("The smallest schedule that violates `{checker}`: {}", run_with_logs(&smallest))
}

/// Runs a schedule and returns its story. `PRIMER_LOG` filters the log lines, like `RUST_LOG`.
pub(crate) fn run_with_logs(schedule: &Schedule) -> String {
    let observers = Observers::default();
    let lines = Lines::default();
    let writer = lines.clone();
    let subscriber = subscriber(&observers.time, move || writer.clone());
    let violations = tracing::subscriber::with_default(subscriber, || run(schedule, observers));
    let verdict: Vec<String> = violations.iter().map(|(checker, what)| format!("VIOLATED {checker}: {what}")).collect();
    format!("{schedule}\n{}{}", String::from_utf8_lossy(&lines.0.lock()), verdict.join("\n"))
}

/// Returns a subscriber that formats the brokers' logs with simulated timestamps.
pub(crate) fn subscriber<W>(time: &Time, writer: W) -> impl tracing::Subscriber + Send + Sync + use<W>
where
    W: for<'w> MakeWriter<'w> + Send + Sync + 'static,
{
    let filter = EnvFilter::builder().with_default_directive(LevelFilter::WARN.into()).with_env_var("PRIMER_LOG");
    tracing_subscriber::fmt()
        .with_env_filter(filter.from_env_lossy().add_directive("simulation=info".parse().unwrap()))
        .with_timer(time.clone())
        .with_writer(writer)
        .with_target(false)
        .with_ansi(false)
        .finish()
}

impl FormatTime for Time {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        write!(writer, "{:>9}", seconds(self.now()))
    }
}

#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl std::io::Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[test]
fn shrink_keeps_only_parts_needed_to_fail() {
    use crate::schedule::Workload;
    let is_large = |schedule: &Schedule| schedule.nodes > 3 && schedule.faults.len() > 2;
    let large = (0..)
        .map(Schedule::of)
        .find(|schedule| is_large(schedule) && schedule.workloads.contains(&Workload::Log))
        .unwrap();
    let needed = large.faults[1].fault;
    let fails = |schedule: &Schedule| {
        schedule.workloads.contains(&Workload::Log) && schedule.faults.iter().any(|entry| entry.fault == needed)
    };
    let smallest = shrink(large, fails);
    assert_eq!(smallest.nodes, 2);
    assert_eq!(smallest.workloads, [Workload::Log].into());
    assert_eq!(smallest.faults.iter().map(|entry| entry.fault).collect::<Vec<_>>(), [needed]);
}
