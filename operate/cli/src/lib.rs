//! The `primer` command line: parses the arguments, runs the command, and reports errors.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod access;
mod atomic_write;
mod backup;
mod ban;
mod bridge;
#[cfg(feature = "tools")]
mod client;
mod cluster;
#[cfg(feature = "tools")]
mod completions;
mod config;
mod config_files;
mod confirmation;
mod context;
mod control;
mod data_dir;
mod device;
mod dump;
mod features;
mod grammar;
#[cfg(feature = "http")]
mod http;
#[cfg(feature = "tools")]
mod import;
mod init;
mod inspect;
mod log;
mod log_level;
mod machine;
#[cfg(all(test, feature = "tools", feature = "http"))]
mod mentions;
#[cfg(feature = "tools")]
mod mqtt;
mod operator_socket;
mod passwd;
mod queue;
#[cfg(all(test, feature = "tools", feature = "http"))]
mod reference;
mod reload;
mod report;
mod restore;
#[cfg(feature = "rules")]
mod rules;
mod serve;
mod settings;
mod site;
mod store;
mod system_service;
mod systemd;
mod table;
mod units;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use primer_diagnostic::Diagnostic;

/// Primer: a distributed message queue and MQTT 3.1.1/5.0 broker for the edge.
#[derive(Debug, Parser)]
#[command(name = "primer", version, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// Run the broker (default: localhost:1883, no authentication).
    Serve(Box<serve::ServeArgs>),
    /// Set up a node for the local network, with users, permissions and TLS.
    ///
    /// Creates the first node of a cluster, or an additional node with --join. The node's address and credentials are
    /// saved as the current context.
    Init(init::InitArgs),
    /// Simulate a small factory, kill its brokers, and check for message loss.
    ///
    /// The simulation includes a two-node cluster, devices, a rule, a worker and a bridge.
    #[cfg(feature = "tools")]
    Demo(primer_demo::Demo),
    /// Validate, explain or print the configuration.
    #[command(subcommand)]
    Config(Box<config::ConfigCommand>),
    /// Reload the configuration of a running broker.
    #[command(disable_help_flag = true)]
    Reload(Box<control::TargetArgs>),
    /// Print all users, permissions, devices, queues, logs, bridges and rules as TOML.
    Export(Box<site::ExportArgs>),
    /// Show what `primer apply` would change.
    ///
    /// Exits with status 3 if there are differences.
    Diff(Box<site::DiffArgs>),
    /// Create and update definitions to match a file.
    ///
    /// If anything in the file is invalid, nothing is changed. Applying the same file again has no effect.
    Apply(Box<site::ApplyArgs>),
    /// Convert a mosquitto.conf, or import the data in a mosquitto.db.
    #[cfg(feature = "tools")]
    Import(import::ImportArgs),
    /// Publish messages.
    #[cfg(feature = "tools")]
    Pub(Box<mqtt::MqttClientArgs<primer_client::PubArgs>>),
    /// Subscribe to topics and print incoming messages.
    #[cfg(feature = "tools")]
    Sub(Box<mqtt::MqttClientArgs<primer_client::SubArgs>>),
    /// Publish a request and print the response.
    #[cfg(feature = "tools")]
    Rr(Box<mqtt::MqttClientArgs<primer_client::RequestArgs>>),
    /// Manage work queues and their messages.
    #[command(subcommand)]
    Queue(Box<queue::QueueCommand>),
    /// Manage logs (replayable message history).
    #[command(subcommand)]
    Log(Box<log::LogCommand>),
    /// Manage bridges to other brokers, PostgreSQL, Kafka and HTTP.
    #[command(subcommand)]
    Bridge(Box<bridge::BridgeCommand>),
    /// Manage rules (scripts that route and transform messages).
    #[command(subcommand)]
    #[cfg(feature = "rules")]
    Rule(Box<rules::RuleCommand>),
    /// List, inspect and disconnect MQTT clients.
    #[command(subcommand)]
    #[cfg(feature = "tools")]
    Client(Box<client::ClientCommand>),
    /// Manage devices, provisioning claims and device twins.
    #[command(subcommand)]
    Device(Box<device::DeviceCommand>),
    /// Manage the cluster and its nodes.
    #[command(subcommand)]
    Cluster(Box<cluster::ClusterCommand>),
    /// Manage users in a running cluster or a password file.
    #[command(subcommand)]
    User(Box<access::UserCommand>),
    /// Manage topic access control rules.
    #[command(subcommand)]
    Acl(Box<access::AclCommand>),
    /// Manage REST API keys.
    #[command(subcommand)]
    #[cfg(feature = "http")]
    Key(Box<http::KeyCommand>),
    /// Temporarily ban clients, users or networks.
    #[command(subcommand)]
    Ban(Box<ban::BanCommand>),
    /// Manage saved broker addresses and credentials.
    #[command(subcommand)]
    Context(Box<context::ContextCommand>),
    /// Show a health summary of the broker and its cluster.
    ///
    /// Exits with status 3 if an alarm is active.
    #[command(disable_help_flag = true)]
    #[cfg(feature = "tools")]
    Status(Box<control::TargetArgs>),
    /// Monitor clients, flows, queues and alarms in real time.
    #[cfg(feature = "tools")]
    Top(Box<inspect::top::TopArgs>),
    /// Print a one-time dashboard sign-in link and open it in a browser.
    #[cfg(feature = "http")]
    Dashboard(Box<http::Dashboard>),
    /// Explain why a client cannot connect, publish or receive messages.
    ///
    /// Exits with status 0 if no check fails.
    Why(Box<inspect::why::WhyArgs>),
    /// Print the packets that a client sends and receives.
    Trace(Box<inspect::trace::TraceArgs>),
    /// Show the audit log of changes, sign-ins and denied requests.
    Audit(Box<inspect::audit::AuditArgs>),
    /// Check whether the broker is ready, like `/readyz` (exit status 0 or 1).
    Health(Box<cluster::CheckArgs>),
    /// Show or temporarily change the broker's log level.
    LogLevel(Box<log_level::LogLevelArgs>),
    /// Back up a running cluster or a stopped broker to a file.
    Backup(Box<backup::Backup>),
    /// Rebuild a site from a backup: its data, configuration and certificates.
    Restore(restore::RestoreArgs),
    /// Check or inspect the data directory of a stopped broker.
    #[command(subcommand)]
    Store(store::StoreCommand),
    /// Generate a shell completion script.
    #[cfg(feature = "tools")]
    Completions(completions::Completions),
    /// Generate man pages for all commands.
    #[command(hide = true)]
    #[cfg(feature = "tools")]
    Man {
        /// Output directory; must exist.
        directory: std::path::PathBuf,
    },
}

/// Returns the description of the command line.
fn program() -> clap::Command {
    let program = grammar::complete(Arguments::command());
    match features::missing() {
        Some(remark) => program.after_help(remark),
        None => program,
    }
}

/// Runs the command that the arguments of the process name.
pub fn run() -> ExitCode {
    let words = Vec::from_iter(std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()));
    // Usage errors must be printed as JSON too, so we can't rely on clap to parse this flag.
    let is_json = words.iter().any(|word| word == "--json");
    let report = |code: &str, error: &Diagnostic| match is_json {
        true => report::error_json(code, error),
        false => report::error(error),
    };
    let command = match program().try_get_matches().and_then(|matches| Arguments::from_arg_matches(&matches)) {
        Ok(arguments) => arguments.command,
        Err(error) => {
            let for_json = || {
                let text = (is_json && error.use_stderr()).then(|| error.to_string())?;
                Some(Diagnostic::new(text.trim_start_matches("error: ").trim_end()))
            };
            let Some(usage) = grammar::advice(&words, &error).or_else(for_json) else { error.exit() };
            report("USAGE", &usage);
            return ExitCode::from(2);
        }
    };
    match run_command(command) {
        Ok(code) => code,
        // A closed standard output, as with `| head`, is not an error.
        Err(error) if error.is::<control::StdoutClosed>() => ExitCode::SUCCESS,
        Err(error) => {
            let refusal = error.downcast_ref::<control::CommandRejection>();
            report(refusal.map_or("FAILED", |refusal| &refusal.code), &report::diagnose(&error));
            #[cfg(feature = "tools")]
            if let Some(failure) = error.downcast_ref::<primer_client::ClientError>() {
                return failure.exit_code().into();
            }
            ExitCode::FAILURE
        }
    }
}

fn run_command(command: CliCommand) -> anyhow::Result<ExitCode> {
    let success = |()| ExitCode::SUCCESS;
    match command {
        CliCommand::Serve(arguments) => serve::run(*arguments),
        CliCommand::Init(arguments) => init::run(&arguments).map(success),
        #[cfg(feature = "tools")]
        CliCommand::Demo(demo) => demo.run().map(success),
        CliCommand::Config(what) => config::run(*what),
        CliCommand::Reload(target) => reload::run(&target),
        CliCommand::Export(arguments) => site::export(&arguments).map(success),
        CliCommand::Diff(arguments) => site::diff(&arguments),
        CliCommand::Apply(arguments) => site::apply(&arguments).map(success),
        #[cfg(feature = "tools")]
        CliCommand::Import(arguments) => import::run(&arguments),
        #[cfg(feature = "tools")]
        CliCommand::Pub(client) => client.run(primer_client::Tool::Publish).map(success),
        #[cfg(feature = "tools")]
        CliCommand::Sub(client) => client.run(primer_client::Tool::Subscribe).map(success),
        #[cfg(feature = "tools")]
        CliCommand::Rr(client) => client.run(primer_client::Tool::Request).map(success),
        CliCommand::Queue(what) => queue::run(*what),
        CliCommand::Log(what) => log::run(*what).map(success),
        CliCommand::Bridge(what) => bridge::run(*what),
        #[cfg(feature = "rules")]
        CliCommand::Rule(what) => rules::run(*what),
        #[cfg(feature = "tools")]
        CliCommand::Client(what) => client::run(*what).map(success),
        CliCommand::Device(what) => device::run(*what).map(success),
        CliCommand::Cluster(what) => cluster::run(*what),
        CliCommand::User(what) => access::user(&what).map(success),
        CliCommand::Acl(what) => access::acl(&what).map(success),
        #[cfg(feature = "http")]
        CliCommand::Key(what) => http::key(&what),
        CliCommand::Ban(what) => ban::run(*what).map(success),
        CliCommand::Context(what) => context::run(*what).map(success),
        #[cfg(feature = "tools")]
        CliCommand::Status(target) => inspect::status::run(&target),
        #[cfg(feature = "tools")]
        CliCommand::Top(arguments) => inspect::top::run(&arguments),
        #[cfg(feature = "http")]
        CliCommand::Dashboard(arguments) => http::dashboard(&arguments),
        CliCommand::Why(arguments) => inspect::why::run(&arguments),
        CliCommand::Trace(arguments) => inspect::trace::run(&arguments),
        CliCommand::Audit(arguments) => inspect::audit::run(&arguments),
        CliCommand::Health(what) => cluster::health(&what),
        CliCommand::LogLevel(arguments) => log_level::run(&arguments).map(success),
        CliCommand::Backup(arguments) => backup::run(&arguments),
        CliCommand::Restore(arguments) => restore::run(&arguments).map(success),
        CliCommand::Store(what) => store::run(what),
        #[cfg(feature = "tools")]
        CliCommand::Completions(arguments) => completions::complete(&arguments, program()),
        #[cfg(feature = "tools")]
        CliCommand::Man { directory } => completions::write_manual(&directory, program()),
    }
}
