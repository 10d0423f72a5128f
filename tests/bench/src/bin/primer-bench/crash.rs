//! The `primer-bench crash` subcommand.

use std::process::ExitCode;

use clap::Args;
use primer_bench::{LoopMode, compare::Contestant, crash::Crash};
use primer_mqtt::{Version, codec::packet::QoS};

use super::{Telling, named, run_until_stopped, version};

/// Crash test options. Exits with status 1 if a broker loses acknowledged messages or a round fails.
#[derive(Debug, Args)]
pub(super) struct CrashArguments {
    /// Broker to test, and the shell command that starts it. The command can use the placeholders {port} and {dir} (a
    /// directory that survives the crash). `primer` (with --data) and `mosquitto` (saving after each change) need no
    /// command. Can be repeated.
    #[arg(long = "broker", value_name = "NAME[=COMMAND]", value_parser = contestant,
        default_values = ["primer", "mosquitto"])]
    brokers: Vec<Contestant>,
    /// MQTT version: 31, 311 or 5.
    #[arg(short = 'V', long, default_value = "311", value_parser = version)]
    protocol_version: Version,
    /// Number of publishers.
    #[arg(short, long, value_name = "N", default_value_t = 10)]
    count: u32,
    /// QoS for publishes and the subscription, 1 or 2.
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2))]
    qos: u8,
    /// Payload size in bytes, at least 28.
    #[arg(short, long, default_value_t = 200)]
    size: usize,
    /// Messages in flight per publisher, 1 to 16,384.
    #[arg(long, default_value_t = 100)]
    window: u16,
    /// Number of acknowledged messages before each kill.
    #[arg(short = 'n', long, default_value_t = 20_000)]
    messages: u64,
    /// Number of times to kill each broker.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: u16,
    /// Number of load generator threads.
    #[arg(long, default_value_t = 1)]
    threads: usize,
    #[command(flatten)]
    telling: Telling,
}

fn contestant(text: &str) -> Result<Contestant, String> {
    named(text, Contestant::durable_primer, Contestant::durable_mosquitto)
}

pub(super) fn run(arguments: CrashArguments) -> anyhow::Result<ExitCode> {
    let telling = arguments.telling;
    let crash = crash(arguments);
    let survivals = run_until_stopped(&crash.load.stop.clone(), move || crash.run())??;
    telling.result(&survivals, survivals.is_clean())
}

fn crash(arguments: CrashArguments) -> Crash {
    let mut crash = Crash::new(arguments.brokers);
    crash.answers = arguments.messages;
    crash.rounds = usize::from(arguments.rounds);
    let load = &mut crash.load;
    load.version = arguments.protocol_version;
    load.publishers = arguments.count;
    load.qos = if arguments.qos == 2 { QoS::ExactlyOnce } else { QoS::AtLeastOnce };
    load.payload_bytes = arguments.size;
    load.rhythm = LoopMode::Closed { window: arguments.window };
    load.threads = arguments.threads;
    load.progress = !arguments.telling.quiet;
    crash
}
