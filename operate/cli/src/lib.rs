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
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the broker (default: localhost:1883, no authentication).
    Serve(Box<serve::Serve>),
    /// Set up a node for the local network, with users, permissions and TLS.
    ///
    /// Creates the first node of a cluster, or an additional node with --join. The node's address and credentials are
    /// saved as the current context.
    Init(init::Init),
    /// Simulate a small factory, kill its brokers, and check for message loss.
    ///
    /// The simulation includes a two-node cluster, devices, a rule, a worker and a bridge.
    #[cfg(feature = "tools")]
    Demo(primer_demo::Demo),
    /// Validate, explain or print the configuration.
    #[command(subcommand)]
    Config(Box<config::Config>),
    /// Reload the configuration of a running broker.
    #[command(disable_help_flag = true)]
    Reload(Box<control::Target>),
    /// Print all users, permissions, devices, queues, logs, bridges and rules as TOML.
    Export(Box<site::Export>),
    /// Show what `primer apply` would change.
    ///
    /// Exits with status 3 if there are differences.
    Diff(Box<site::Diff>),
    /// Create and update definitions to match a file.
    ///
    /// If anything in the file is invalid, nothing is changed. Applying the same file again has no effect.
    Apply(Box<site::Apply>),
    /// Convert a mosquitto.conf, or import the data in a mosquitto.db.
    #[cfg(feature = "tools")]
    Import(import::Import),
    /// Publish messages.
    #[cfg(feature = "tools")]
    Pub(Box<mqtt::Client<primer_client::Publish>>),
    /// Subscribe to topics and print incoming messages.
    #[cfg(feature = "tools")]
    Sub(Box<mqtt::Client<primer_client::Subscribe>>),
    /// Publish a request and print the response.
    #[cfg(feature = "tools")]
    Rr(Box<mqtt::Client<primer_client::Request>>),
    /// Manage work queues and their messages.
    #[command(subcommand)]
    Queue(Box<queue::Queue>),
    /// Manage logs (replayable message history).
    #[command(subcommand)]
    Log(Box<log::LogCommand>),
    /// Manage bridges to other brokers, PostgreSQL, Kafka and HTTP.
    #[command(subcommand)]
    Bridge(Box<bridge::BridgeCommand>),
    /// Manage rules (scripts that route and transform messages).
    #[command(subcommand)]
    #[cfg(feature = "rules")]
    Rule(Box<rules::Rules>),
    /// List, inspect and disconnect MQTT clients.
    #[command(subcommand)]
    #[cfg(feature = "tools")]
    Client(Box<client::ClientCommand>),
    /// Manage devices, provisioning claims and device twins.
    #[command(subcommand)]
    Device(Box<device::DeviceCommand>),
    /// Manage the cluster and its nodes.
    #[command(subcommand)]
    Cluster(Box<cluster::Cluster>),
    /// Manage users in a running cluster or a password file.
    #[command(subcommand)]
    User(Box<access::User>),
    /// Manage topic access control rules.
    #[command(subcommand)]
    Acl(Box<access::Acl>),
    /// Manage REST API keys.
    #[command(subcommand)]
    #[cfg(feature = "http")]
    Key(Box<http::Key>),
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
    Status(Box<control::Target>),
    /// Monitor clients, flows, queues and alarms in real time.
    #[cfg(feature = "tools")]
    Top(Box<inspect::top::Top>),
    /// Print a one-time dashboard sign-in link and open it in a browser.
    #[cfg(feature = "http")]
    Dashboard(Box<http::Dashboard>),
    /// Explain why a client cannot connect, publish or receive messages.
    ///
    /// Exits with status 0 if no check fails.
    Why(Box<inspect::why::Why>),
    /// Print the packets that a client sends and receives.
    Trace(Box<inspect::trace::Trace>),
    /// Show the audit log of changes, sign-ins and denied requests.
    Audit(Box<inspect::audit::Audit>),
    /// Check whether the broker is ready, like `/readyz` (exit status 0 or 1).
    Health(Box<cluster::Only>),
    /// Show or temporarily change the broker's log level.
    LogLevel(Box<log_level::Level>),
    /// Back up a running cluster or a stopped broker to a file.
    Backup(Box<backup::Backup>),
    /// Rebuild a site from a backup: its data, configuration and certificates.
    Restore(restore::Restore),
    /// Check or inspect the data directory of a stopped broker.
    #[command(subcommand)]
    Store(store::Store),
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
    match carry_out(command) {
        Ok(code) => code,
        // A closed standard output, as with `| head`, is not an error.
        Err(error) if error.is::<control::Unread>() => ExitCode::SUCCESS,
        Err(error) => {
            let refusal = error.downcast_ref::<control::Refusal>();
            report(refusal.map_or("FAILED", |refusal| &refusal.code), &report::diagnose(&error));
            #[cfg(feature = "tools")]
            if let Some(failure) = error.downcast_ref::<primer_client::Failure>() {
                return failure.exit_code().into();
            }
            ExitCode::FAILURE
        }
    }
}

fn carry_out(command: Command) -> anyhow::Result<ExitCode> {
    let success = |()| ExitCode::SUCCESS;
    match command {
        Command::Serve(arguments) => serve::run(*arguments),
        Command::Init(arguments) => init::run(&arguments).map(success),
        #[cfg(feature = "tools")]
        Command::Demo(demo) => demo.run().map(success),
        Command::Config(what) => config::run(*what),
        Command::Reload(target) => reload::run(&target),
        Command::Export(arguments) => site::export(&arguments).map(success),
        Command::Diff(arguments) => site::diff(&arguments),
        Command::Apply(arguments) => site::apply(&arguments).map(success),
        #[cfg(feature = "tools")]
        Command::Import(arguments) => import::run(&arguments),
        #[cfg(feature = "tools")]
        Command::Pub(client) => client.run(primer_client::Tool::Publish).map(success),
        #[cfg(feature = "tools")]
        Command::Sub(client) => client.run(primer_client::Tool::Subscribe).map(success),
        #[cfg(feature = "tools")]
        Command::Rr(client) => client.run(primer_client::Tool::Request).map(success),
        Command::Queue(what) => queue::run(*what),
        Command::Log(what) => log::run(*what).map(success),
        Command::Bridge(what) => bridge::run(*what),
        #[cfg(feature = "rules")]
        Command::Rule(what) => rules::run(*what),
        #[cfg(feature = "tools")]
        Command::Client(what) => client::run(*what).map(success),
        Command::Device(what) => device::run(*what).map(success),
        Command::Cluster(what) => cluster::run(*what),
        Command::User(what) => access::user(&what).map(success),
        Command::Acl(what) => access::acl(&what).map(success),
        #[cfg(feature = "http")]
        Command::Key(what) => http::key(&what),
        Command::Ban(what) => ban::run(*what).map(success),
        Command::Context(what) => context::run(*what).map(success),
        #[cfg(feature = "tools")]
        Command::Status(target) => inspect::status::run(&target),
        #[cfg(feature = "tools")]
        Command::Top(arguments) => inspect::top::run(&arguments),
        #[cfg(feature = "http")]
        Command::Dashboard(arguments) => http::dashboard(&arguments),
        Command::Why(arguments) => inspect::why::run(&arguments),
        Command::Trace(arguments) => inspect::trace::run(&arguments),
        Command::Audit(arguments) => inspect::audit::run(&arguments),
        Command::Health(what) => cluster::health(&what),
        Command::LogLevel(arguments) => log_level::run(&arguments).map(success),
        Command::Backup(arguments) => backup::run(&arguments),
        Command::Restore(arguments) => restore::run(&arguments).map(success),
        Command::Store(what) => store::run(what),
        #[cfg(feature = "tools")]
        Command::Completions(arguments) => completions::complete(&arguments, program()),
        #[cfg(feature = "tools")]
        Command::Man { directory } => completions::write_manual(&directory, program()),
    }
}
