//! `primer-bench`, the load generator's CLI. Option names follow other MQTT benchmark tools.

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
    BenchError, Load, LoopMode, PayloadFormat, Scenario, Stop,
    compare::{Comparison, Contestant, ROWS, Row},
};
use primer_mqtt::{Version, codec::packet::QoS};
use serde::Serialize;
use tokio::{
    runtime::Builder,
    signal::unix::{SignalKind, signal},
};

/// Measure the throughput, latency and resource usage of any MQTT broker.
#[derive(Debug, Parser)]
#[command(version)]
struct Bench {
    #[command(subcommand)]
    kind: Kind,
}

#[derive(Debug, Subcommand)]
enum Kind {
    /// Measure the connection rate and memory per connection.
    Conn(LoadArguments),
    /// Run publishers only.
    Pub(LoadArguments),
    /// Run subscribers only, while another program publishes.
    Sub(LoadArguments),
    /// Run publisher-subscriber pairs, each on its own topic.
    P2p(LoadArguments),
    /// Run many publishers and one subscriber that receives everything.
    FanIn(LoadArguments),
    /// Run many publishers and one shared subscription.
    Shared(LoadArguments),
    /// Run one publisher and many subscribers.
    FanOut(LoadArguments),
    /// Measure delivery of many retained messages to a new subscriber, then delete them.
    Retained(LoadArguments),
    /// Measure how fast a reconnecting session drains its queued QoS 1 or 2 messages.
    Backlog(LoadArguments),
    /// Publish to an offline session, which queues every message.
    Away(LoadArguments),
    /// Run publisher-subscriber pairs with many wildcard subscriptions.
    Wildcard(LoadArguments),
    /// Benchmark several brokers in turn, and report medians and ratios.
    Compare(CompareArguments),
    /// Kill and restart brokers under load, and report lost acknowledged messages.
    Crash(crash::CrashArguments),
    /// Compare the bridges of several brokers by throughput, resource usage and message loss.
    Bridge(bridge::BridgeArguments),
    /// Simulate a few sensors, and compare how much each broker writes to flash storage.
    Wear(wear::WearArguments),
    /// Run the same workload on clusters of different sizes, and report total disk, memory, network and CPU usage.
    Cluster(cluster::ClusterArguments),
}

/// Load options. Exits with status 1 if a message was lost, duplicated, reordered, refused or not sent.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
struct LoadArguments {
    /// Host name or IP address of the broker.
    #[arg(short = 'h', long, default_value = "127.0.0.1")]
    host: String,
    /// Port of the broker.
    #[arg(short, long, default_value_t = 1883)]
    port: u16,
    /// Port that subscribers connect to, such as that of another node on the same host [default: --port].
    #[arg(long, value_name = "PORT")]
    subscriber_port: Option<u16>,
    /// PEM file of trusted CA certificates. Enables TLS.
    #[arg(long, value_name = "FILE")]
    cafile: Option<PathBuf>,
    /// MQTT version: 31, 311 or 5.
    #[arg(short = 'V', long, default_value = "311", value_parser = version)]
    protocol_version: Version,
    /// Username.
    #[arg(short, long)]
    username: Option<String>,
    /// Password.
    #[arg(short = 'P', long, env = "PRIMER_BENCH_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    /// Keep-alive interval in seconds, or 0 to disable.
    #[arg(short, long, default_value_t = 60)]
    keepalive: u16,
    /// Client ID prefix.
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
    /// QoS for publishes and subscriptions, 0 to 2 [default: 0; 1 for `backlog`].
    #[arg(short, long, value_parser = clap::value_parser!(u8).range(0..=2))]
    qos: Option<u8>,
    /// Payload size in bytes, at least 28 [default: 64; 100 with --json-payload].
    #[arg(short, long)]
    size: Option<usize>,
    /// Send JSON sensor readings that a rule can parse, instead of binary payloads.
    #[arg(long)]
    json_payload: bool,
    /// Topic prefix. For `pub` and `sub`, the full topic, where %i is replaced with the client number.
    #[arg(short, long)]
    topic: Option<String>,
    /// Topic filter to subscribe to (`retained`, `fan-in`, `fan-out`) [default: the topics published by this run].
    #[arg(long)]
    filter: Option<String>,
    /// Set the retain flag (`pub` only).
    #[arg(short, long)]
    retain: bool,
    /// Closed loop: messages in flight per publisher, 1 to 16,384.
    #[arg(long, default_value_t = 100)]
    window: u16,
    /// Closed loop: messages per publisher that subscribers have not received yet, 1 to 16,384 [default: --window].
    #[arg(long, value_name = "N", conflicts_with_all = ["rate", "interval_of_msg"])]
    undelivered: Option<u16>,
    /// Open loop: total messages per second, sent on schedule even if the broker is slow.
    #[arg(long, value_name = "N", conflicts_with_all = ["interval_of_msg", "window"])]
    rate: Option<f64>,
    /// Open loop: milliseconds between each publisher's messages, or 0 for a closed loop.
    #[arg(short = 'I', long, value_name = "MS", value_parser = milliseconds, conflicts_with_all = ["window"])]
    interval_of_msg: Option<f64>,
    /// Interval between new connections in milliseconds, or 0 for no delay.
    #[arg(short, long, value_name = "MS", value_parser = milliseconds, default_value = "0")]
    interval: f64,
    /// Number of messages (`retained`, `backlog`) or filters (`wildcard`), 1 to 1,000,000.
    #[arg(short = 'n', long, default_value_t = 100_000)]
    messages: u64,
    /// Seconds to measure for, or to hold connections open for `conn` [default: 10; 1 for `conn`].
    #[arg(short, long, value_parser = seconds)]
    duration: Option<Duration>,
    /// Warm-up time before measuring, in seconds.
    #[arg(long, value_parser = seconds, default_value = "1")]
    warm_up: Duration,
    /// Seconds to wait for a silent broker before counting missing messages as lost.
    #[arg(long, value_parser = seconds, default_value = "5")]
    patience: Duration,
    /// Number of load generator threads.
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Process ID of the broker, to measure its CPU time and memory. Can be repeated to report the total of several
    /// processes [default: the local process on the port].
    #[arg(long = "pid", value_name = "PID", value_delimiter = ',')]
    pids: Vec<u32>,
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
    /// Broker to compare, and the shell command that starts it. The command can use the placeholders {port} and {dir}
    /// (an empty directory). `primer` and `mosquitto` need no command. Can be repeated; ratios are relative to the
    /// first broker.
    #[arg(long = "broker", value_name = "NAME[=COMMAND]", value_parser = contestant,
        default_values = ["primer", "mosquitto"])]
    brokers: Vec<Contestant>,
    /// Benchmarks to run [default: all]: p2p-q0, p2p-q1, p2p-q2, p2p-1k, fan-in, shared, fan-out, wildcard, retained,
    /// backlog, conn, paced-q0, paced-q1.
    #[arg(long = "row", value_name = "ROW", value_delimiter = ',', value_parser = row)]
    rows: Vec<Row>,
    /// Runs per broker and benchmark; the median is reported.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    repeats: u16,
    /// Duration of each measurement in seconds.
    #[arg(short, long, value_parser = seconds, default_value = "4")]
    duration: Duration,
    /// Number of load generator threads.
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
        _ => Err("must be 31, 311 or 5".to_owned()),
    }
}

fn milliseconds(text: &str) -> Result<f64, String> {
    match text.trim_end_matches("ms").parse::<f64>() {
        Ok(number) if (0.0..=3_600_000.0).contains(&number) => Ok(number),
        _ => Err("must be between 0 and 3,600,000 milliseconds, such as 10 or 0.5".to_owned()),
    }
}

fn seconds(text: &str) -> Result<Duration, String> {
    match primer_core::quantity::time(text)
        .map_err(|_| "must be a number of seconds, such as 10 or 0.5, or a duration such as 1h30m")?
    {
        time if time <= Duration::from_secs(7 * 24 * 3600) => Ok(time),
        _ => Err("must be at most 7 days".to_owned()),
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
        _ => Err("must be primer, mosquitto, or NAME=COMMAND with {port} in the command".to_owned()),
    }
}

/// Returns the program `primer` in the folder of this program, or else the one on the `PATH`.
fn find_primer() -> anyhow::Result<PathBuf> {
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name("primer"));
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let on_path = std::env::split_paths(&folders).map(|folder| folder.join("primer"));
    let found = beside.into_iter().chain(on_path).find(|program| program.is_file());
    found.context("`primer` binary not found next to primer-bench or in PATH")
}

fn row(name: &str) -> Result<Row, String> {
    Row::find(name).ok_or_else(|| {
        let names: Vec<&str> = ROWS.iter().map(|row| row.name).collect();
        format!("must be one of {}", names.join(", "))
    })
}

fn main() -> ExitCode {
    run(Bench::parse()).unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        if let Some(hint) = error.downcast_ref::<BenchError>().and_then(BenchError::hint) {
            eprintln!("hint: {hint}");
        }
        ExitCode::FAILURE
    })
}

/// Runs a benchmark. The exit code is 0 if the report is clean.
fn run(bench: Bench) -> anyhow::Result<ExitCode> {
    // This only affects the clients; the broker sets its own limit.
    rlimit::increase_nofile_limit(u64::MAX).context("failed to raise the open file limit")?;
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
        let Load { publishers, subscribers, .. } = load;
        bail!("`{}` must have as many publishers as subscribers, got {publishers} and {subscribers}", scenario.name());
    }
    load.rhythm = match (arguments.rate, arguments.interval_of_msg) {
        (Some(rate), _) => LoopMode::Open { rate },
        (None, Some(ms)) if ms > 0.0 => LoopMode::Open { rate: f64::from(load.publishers) * 1000.0 / ms },
        _ => LoopMode::Closed { window: arguments.window },
    };
    load.connect_rate = if arguments.interval > 0.0 { 1000.0 / arguments.interval } else { 0.0 };
    if let Some(qos) = arguments.qos {
        load.qos = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][usize::from(qos.min(2))];
    }
    if arguments.json_payload {
        load.payload_format = PayloadFormat::Json;
        load.payload_bytes = 100;
    }
    load.duration = arguments.duration.unwrap_or(load.duration);
    Ok(Load {
        host: arguments.host,
        port: arguments.port,
        subscriber_port: arguments.subscriber_port,
        ca_file: arguments.cafile,
        version: arguments.protocol_version,
        username: arguments.username,
        password: arguments.password,
        keep_alive_s: arguments.keepalive,
        client_id: arguments.id_prefix,
        payload_bytes: arguments.size.unwrap_or(load.payload_bytes),
        undelivered: arguments.undelivered,
        retain: arguments.retain,
        topic: arguments.topic,
        filter: arguments.filter,
        warm_up: arguments.warm_up,
        patience: arguments.patience,
        messages: arguments.messages,
        threads: arguments.threads,
        pids: arguments.pids,
        progress: !arguments.telling.quiet,
        ..load
    })
}

/// Runs a benchmark. The first Ctrl-C (or SIGTERM) ends it early and removes its leftovers on the broker; the second
/// ends the program.
fn run_until_stopped<T: Send + 'static>(stop: &Stop, work: impl FnOnce() -> T + Send + 'static) -> anyhow::Result<T> {
    let runtime = Builder::new_current_thread().enable_io().build().context("failed to start the async runtime")?;
    let result = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate()).context("failed to install SIGTERM handler")?;
        let mut interrupt = signal(SignalKind::interrupt()).context("failed to install SIGINT handler")?;
        let mut work = tokio::task::spawn_blocking(work);
        loop {
            tokio::select! {
                result = &mut work => return result.context("the benchmark panicked"),
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            if stop.is_asked() {
                bail!("interrupted");
            }
            stop.ask();
            eprintln!("note: stopping and cleaning up; press Ctrl-C again to exit immediately");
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
