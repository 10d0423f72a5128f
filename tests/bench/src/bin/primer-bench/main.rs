//! `primer-bench`: command line of the load generator. Options have the names that other MQTT benchmarks use.

mod bridge;
mod cluster;
mod crash;
mod wear;

use std::{
    fmt::Display,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, bail};
use clap::{ArgAction, Args, Parser, Subcommand};
use primer_bench::{
    Load, Loop, Scenario, Stop,
    compare::{Comparison, Contestant, ROWS, Row},
};
use primer_mqtt::{Version, codec::packet::QoS};
use serde::Serialize;
use tokio::{
    runtime::Builder,
    signal::unix::{SignalKind, signal},
};

/// Measure the throughput, latency and resource use of any MQTT broker. `primer-bench KIND --help` lists the options.
#[derive(Debug, Parser)]
#[command(version)]
struct Bench {
    #[command(subcommand)]
    kind: Kind,
}

#[derive(Debug, Subcommand)]
enum Kind {
    /// Connect and hold clients: connections per second, and memory per connection.
    Conn(LoadArguments),
    /// Publishers only.
    Pub(LoadArguments),
    /// Subscribers only; another program publishes.
    Sub(LoadArguments),
    /// Pairs of a publisher and a subscriber, each with its own topic.
    P2p(LoadArguments),
    /// Many publishers, one subscriber to all topics.
    FanIn(LoadArguments),
    /// Many publishers, one shared subscription.
    Shared(LoadArguments),
    /// One publisher, many subscribers.
    FanOut(LoadArguments),
    /// A new subscription to many retained messages, which are deleted after the run.
    Retained(LoadArguments),
    /// A session that reconnects and receives queued QoS 1 or 2 messages.
    Backlog(LoadArguments),
    /// Publishers to a disconnected session, which queues all messages.
    Away(LoadArguments),
    /// Pairs, with many wildcard subscriptions.
    Wildcard(LoadArguments),
    /// Start, load and stop several brokers in turn, and report medians and ratios.
    Compare(CompareArguments),
    /// Kill and restart brokers under load, and report lost acknowledged messages.
    Crash(crash::CrashArguments),
    /// Forward messages over the bridges of several brokers, and report rates, costs and lost messages.
    Bridge(bridge::BridgeArguments),
    /// Publish like a few sensors, and report what several brokers write to a flash card.
    Wear(wear::WearArguments),
    /// Give the same work to clusters of several sizes, and report the sums of disk, memory, network and CPU.
    Cluster(cluster::ClusterArguments),
}

/// Options of a load. The exit code is 1 if a message was lost, duplicated, reordered, refused or not sent.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
struct LoadArguments {
    /// Host name or IP address of the broker.
    #[arg(short = 'h', long, default_value = "127.0.0.1")]
    host: String,
    /// Port of the broker.
    #[arg(short, long, default_value_t = 1883)]
    port: u16,
    /// MQTT version: 31, 311 or 5.
    #[arg(short = 'V', long, default_value = "311", value_parser = version)]
    protocol_version: Version,
    /// User name.
    #[arg(short, long)]
    username: Option<String>,
    /// Password.
    #[arg(short = 'P', long, env = "PRIMER_BENCH_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    /// Keep alive in seconds; 0 disables it.
    #[arg(short, long, default_value_t = 60)]
    keepalive: u16,
    /// Prefix of the client identifiers.
    #[arg(long, default_value = "bench")]
    id_prefix: String,
    /// Number of pairs (`p2p`, `wildcard`), subscribers (`fan-out`, `conn`, `sub`) or publishers (others).
    #[arg(short, long, value_name = "N")]
    count: Option<u32>,
    /// Number of publishers.
    #[arg(long, value_name = "N")]
    publishers: Option<u32>,
    /// Number of subscribers.
    #[arg(long, value_name = "N")]
    subscribers: Option<u32>,
    /// QoS of publishes and subscriptions, 0 to 2 [default: 0; 1 for `backlog`].
    #[arg(short, long, value_parser = clap::value_parser!(u8).range(0..=2))]
    qos: Option<u8>,
    /// Payload size in bytes, at least 28.
    #[arg(short, long, default_value_t = 64)]
    size: usize,
    /// Topic prefix; for `pub` and `sub` the whole topic, with %i for the number of the client.
    #[arg(short, long)]
    topic: Option<String>,
    /// Topic filter of the subscriber (`retained`) [default: the topics of the run].
    #[arg(long)]
    filter: Option<String>,
    /// Set the retain flag (`pub`).
    #[arg(short, long)]
    retain: bool,
    /// Closed loop: messages in flight per publisher, 1 to 16,384.
    #[arg(long, default_value_t = 100)]
    window: u16,
    /// Open loop: total messages per second, sent on schedule even if the broker is slow.
    #[arg(long, value_name = "N", conflicts_with_all = ["interval_of_msg", "window"])]
    rate: Option<f64>,
    /// Open loop: interval between messages of a publisher in milliseconds; 0 for a closed loop.
    #[arg(short = 'I', long, value_name = "MS", value_parser = milliseconds, conflicts_with_all = ["window"])]
    interval_of_msg: Option<f64>,
    /// Interval between new connections in milliseconds; 0 for no delay.
    #[arg(short, long, value_name = "MS", value_parser = milliseconds, default_value = "0")]
    interval: f64,
    /// Number of messages (`retained`, `backlog`) or filters (`wildcard`), 1 to 1,000,000.
    #[arg(short = 'n', long, default_value_t = 100_000)]
    messages: u64,
    /// Duration of the measurement in seconds; for `conn`, of the connections [default: 10; 1 for `conn`].
    #[arg(short, long, value_parser = seconds)]
    duration: Option<Duration>,
    /// Duration of the load before the measurement in seconds.
    #[arg(long, value_parser = seconds, default_value = "1")]
    warm_up: Duration,
    /// Seconds of silence from the broker after which missing messages count as lost.
    #[arg(long, value_parser = seconds, default_value = "5")]
    patience: Duration,
    /// Threads of the load generator.
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Process ID of the broker, to measure its CPU time and memory [default: found by port on this machine].
    #[arg(long)]
    pid: Option<u32>,
    #[command(flatten)]
    telling: Telling,
    /// Print help.
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

/// Options for the output.
#[derive(Debug, Clone, Copy, Args)]
struct Telling {
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    /// Do not print progress.
    #[arg(long)]
    quiet: bool,
}

impl Telling {
    fn result(self, result: &(impl Serialize + Display), is_clean: bool) -> anyhow::Result<ExitCode> {
        if self.json {
            println!("{}", serde_json::to_string_pretty(result)?);
        } else {
            print!("{result}");
        }
        Ok(if is_clean { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

/// Options of a comparison.
#[derive(Debug, Args)]
struct CompareArguments {
    /// Broker to compare, with the shell command that starts it. {port} and {dir} (an empty directory) are replaced in
    /// the command. `primer` and `mosquitto` need no command. Repeatable; ratios are relative to the
    /// first broker.
    #[arg(long = "broker", value_name = "NAME[=COMMAND]", value_parser = contestant,
        default_values = ["primer", "mosquitto"])]
    brokers: Vec<Contestant>,
    /// Rows to run [default: all]: p2p-q0, p2p-q1, p2p-q2, p2p-1k, fan-in, shared, fan-out, wildcard, retained,
    /// backlog, conn, paced-q0, paced-q1.
    #[arg(long = "row", value_name = "ROW", value_delimiter = ',', value_parser = row)]
    rows: Vec<Row>,
    /// Runs per broker and row; the median is reported.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    repeats: u16,
    /// Duration of each measurement in seconds.
    #[arg(short, long, value_parser = seconds, default_value = "4")]
    duration: Duration,
    /// Threads of the load generator.
    #[arg(long, default_value_t = 1)]
    threads: usize,
    #[command(flatten)]
    telling: Telling,
}

fn version(text: &str) -> Result<Version, String> {
    match text {
        "31" | "3" | "mqttv31" => Ok(Version::V31),
        "311" | "4" | "mqttv311" => Ok(Version::V311),
        "5" | "mqttv5" => Ok(Version::V5),
        _ => Err("expected 31, 311 or 5".to_owned()),
    }
}

fn milliseconds(text: &str) -> Result<f64, String> {
    match text.trim_end_matches("ms").parse::<f64>() {
        Ok(number) if (0.0..=3_600_000.0).contains(&number) => Ok(number),
        _ => Err("expected milliseconds from 0 to 3,600,000, such as 10 or 0.5".to_owned()),
    }
}

fn seconds(text: &str) -> Result<Duration, String> {
    match primer_core::quantity::time(text)
        .map_err(|_| "expected seconds, such as 10 or 0.5, or a time such as 1h30m")?
    {
        time if time <= Duration::from_secs(7 * 24 * 3600) => Ok(time),
        _ => Err("expected 0 seconds to 7 days".to_owned()),
    }
}

fn contestant(text: &str) -> Result<Contestant, String> {
    named(text, Contestant::primer, Contestant::mosquitto)
}

/// Parses a broker: a command, or the name of a built-in one.
fn named(text: &str, primer: fn(&Path) -> Contestant, mosquitto: fn() -> Contestant) -> Result<Contestant, String> {
    match (text.split_once('='), text) {
        (Some((name, command)), _) if !name.is_empty() && command.contains("{port}") => {
            Ok(Contestant { name: name.to_owned(), command: command.to_owned() })
        }
        (None, "mosquitto") => Ok(mosquitto()),
        (None, "primer") => find_primer().map(|program| primer(&program)).map_err(|error| error.to_string()),
        _ => Err("expected primer, mosquitto, or NAME=COMMAND with {port} in the command".to_owned()),
    }
}

/// Returns the program `primer` in the folder of this program, or else the one on the `PATH`.
fn find_primer() -> anyhow::Result<PathBuf> {
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name("primer"));
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let on_path = std::env::split_paths(&folders).map(|folder| folder.join("primer"));
    let found = beside.into_iter().chain(on_path).find(|program| program.is_file());
    found.context("the program `primer` is neither beside primer-bench nor on the PATH: build or install it")
}

fn row(name: &str) -> Result<Row, String> {
    Row::find(name).ok_or_else(|| {
        let names: Vec<&str> = ROWS.iter().map(|row| row.name).collect();
        format!("expected one of {}", names.join(", "))
    })
}

fn main() -> ExitCode {
    run(Bench::parse()).unwrap_or_else(|error| {
        eprintln!("primer-bench: {error:#}");
        ExitCode::FAILURE
    })
}

/// Runs a benchmark. The exit code is 0 if the report is clean.
fn run(bench: Bench) -> anyhow::Result<ExitCode> {
    // Only for the clients; the broker sets its own limit.
    rlimit::increase_nofile_limit(u64::MAX).context("failed to raise the limit of open files")?;
    let (scenario, arguments) = match bench.kind {
        Kind::Compare(arguments) => return compare(arguments),
        Kind::Crash(arguments) => return crash::run(arguments),
        Kind::Bridge(arguments) => return bridge::run(arguments),
        Kind::Cluster(arguments) => return cluster::run(arguments),
        Kind::Wear(arguments) => return wear::run(arguments),
        Kind::Conn(arguments) => (Scenario::Conn, arguments),
        Kind::Pub(arguments) => (Scenario::Pub, arguments),
        Kind::Sub(arguments) => (Scenario::Sub, arguments),
        Kind::P2p(arguments) => (Scenario::P2p, arguments),
        Kind::FanIn(arguments) => (Scenario::FanIn, arguments),
        Kind::Shared(arguments) => (Scenario::Shared, arguments),
        Kind::FanOut(arguments) => (Scenario::FanOut, arguments),
        Kind::Retained(arguments) => (Scenario::Retained, arguments),
        Kind::Backlog(arguments) => (Scenario::Backlog, arguments),
        Kind::Away(arguments) => (Scenario::Away, arguments),
        Kind::Wildcard(arguments) => (Scenario::Wildcard, arguments),
    };
    let telling = arguments.telling;
    let load = load(scenario, arguments)?;
    let report = run_until_stopped(&load.stop.clone(), move || primer_bench::run(&load))??;
    telling.result(&report, report.is_clean())
}

fn load(scenario: Scenario, arguments: LoadArguments) -> anyhow::Result<Load> {
    let mut load = Load::new(scenario);
    if let Some(count) = arguments.count {
        match scenario {
            Scenario::Conn | Scenario::Sub | Scenario::FanOut => load.subscribers = count,
            Scenario::P2p | Scenario::Wildcard => {
                load.publishers = count;
                load.subscribers = count;
            }
            _ => load.publishers = count,
        }
    }
    load.publishers = arguments.publishers.unwrap_or(load.publishers);
    load.subscribers = arguments.subscribers.unwrap_or(load.subscribers);
    if matches!(scenario, Scenario::P2p | Scenario::Wildcard) && load.publishers != load.subscribers {
        bail!("{} has pairs: set their number with -c", scenario.name());
    }
    load.rhythm = match (arguments.rate, arguments.interval_of_msg) {
        (Some(rate), _) => Loop::Open { rate },
        (None, Some(ms)) if ms > 0.0 => Loop::Open { rate: f64::from(load.publishers) * 1000.0 / ms },
        _ => Loop::Closed { window: arguments.window },
    };
    load.connect_rate = if arguments.interval > 0.0 { 1000.0 / arguments.interval } else { 0.0 };
    if let Some(qos) = arguments.qos {
        load.qos = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][usize::from(qos.min(2))];
    }
    load.duration = arguments.duration.unwrap_or(load.duration);
    Ok(Load {
        host: arguments.host,
        port: arguments.port,
        version: arguments.protocol_version,
        username: arguments.username,
        password: arguments.password,
        keep_alive_s: arguments.keepalive,
        client_id: arguments.id_prefix,
        payload_bytes: arguments.size,
        retain: arguments.retain,
        topic: arguments.topic,
        filter: arguments.filter,
        warm_up: arguments.warm_up,
        patience: arguments.patience,
        messages: arguments.messages,
        threads: arguments.threads,
        pid: arguments.pid,
        progress: !arguments.telling.quiet,
        ..load
    })
}

/// Runs a benchmark. The first Ctrl-C (or SIGTERM) ends it early and removes its leftovers on the broker; the second
/// ends the program.
fn run_until_stopped<T: Send + 'static>(stop: &Stop, work: impl FnOnce() -> T + Send + 'static) -> anyhow::Result<T> {
    let runtime = Builder::new_current_thread().enable_io().build().context("cannot wait for signals")?;
    let result = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
        let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?;
        let mut work = tokio::task::spawn_blocking(work);
        loop {
            tokio::select! {
                result = &mut work => return result.context("the benchmark panicked"),
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            if stop.is_asked() {
                bail!("stopped");
            }
            stop.ask();
            eprintln!("stopping and cleaning up; press Ctrl-C again to exit at once");
        }
    });
    runtime.shutdown_background();
    result
}

fn compare(arguments: CompareArguments) -> anyhow::Result<ExitCode> {
    let telling = arguments.telling;
    let rows = if arguments.rows.is_empty() { ROWS.to_vec() } else { arguments.rows };
    let comparison = Comparison {
        contestants: arguments.brokers,
        rows,
        repeats: usize::from(arguments.repeats),
        seconds: arguments.duration.as_secs_f64(),
        threads: arguments.threads,
        progress: !arguments.telling.quiet,
        stop: Stop::default(),
    };
    let compared = run_until_stopped(&comparison.stop.clone(), move || comparison.run())??;
    telling.result(&compared, compared.is_complete())
}
