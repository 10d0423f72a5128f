//! The command line of `primer`: parses the arguments, starts the command, and reports errors.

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
#[cfg(feature = "tools")]
mod mqtt;
mod operator_socket;
mod passwd;
mod queue;
#[cfg(all(test, feature = "tools", feature = "http"))]
mod reference;
mod reload;
#[cfg(feature = "rules")]
mod rules;
mod serve;
mod settings;
mod store;
mod system_service;
mod systemd;
mod table;
mod units;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use serde_json::json;

/// Primer: a distributed message queue, and an MQTT 3.1.1 and 5.0 broker for the edge of the network.
#[derive(Debug, Parser)]
#[command(name = "primer", version, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the broker, by default on port 1883 of this machine and without logins.
    Serve(Box<serve::Serve>),
    /// Set up a box for the local network, with users, rights and TLS.
    ///
    /// The box is the first of a site, or with --join the next. Its address and login are saved as the current context.
    Init(init::Init),
    /// Run a small plant, break it, and see what is lost.
    ///
    /// The plant has two nodes, devices, a rule, a worker and a bridge.
    #[cfg(feature = "tools")]
    Demo(primer_demo::Demo),
    /// Check a configuration, explain its keys, or show the effective values.
    #[command(subcommand)]
    Config(Box<config::Config>),
    /// Make a running broker read its configuration again.
    #[command(disable_help_flag = true)]
    Reload(Box<control::Target>),
    /// Convert a mosquitto.conf, or take over the sessions of a mosquitto.db.
    #[cfg(feature = "tools")]
    Import(import::Import),
    /// Publish messages.
    #[cfg(feature = "tools")]
    Pub(Box<mqtt::Client<primer_client::Publish>>),
    /// Subscribe, and print the messages.
    #[cfg(feature = "tools")]
    Sub(Box<mqtt::Client<primer_client::Subscribe>>),
    /// Publish a request, and print the response.
    #[cfg(feature = "tools")]
    Rr(Box<mqtt::Client<primer_client::Request>>),
    /// Queues, in which a message waits until a worker has handled it.
    #[command(subcommand)]
    Queue(Box<queue::Queue>),
    /// Logs, which keep a history of messages.
    #[command(subcommand)]
    Log(Box<log::LogCommand>),
    /// Bridges to other brokers, to PostgreSQL, Kafka and HTTP.
    #[command(subcommand)]
    Bridge(Box<bridge::BridgeCommand>),
    /// Scripts that route and transform messages.
    #[command(subcommand)]
    #[cfg(feature = "rules")]
    Rule(Box<rules::Rules>),
    /// MQTT clients and their sessions.
    #[command(subcommand)]
    #[cfg(feature = "tools")]
    Client(Box<client::ClientCommand>),
    /// Devices, with their presence, claims and twins.
    #[command(subcommand)]
    Device(Box<device::DeviceCommand>),
    /// Nodes of the cluster.
    #[command(subcommand)]
    Cluster(Box<cluster::Cluster>),
    /// Users of a running broker and its cluster, or of a password file.
    #[command(subcommand)]
    User(Box<access::User>),
    /// Rights of users to topics.
    #[command(subcommand)]
    Acl(Box<access::Acl>),
    /// Keys of the REST API.
    #[command(subcommand)]
    #[cfg(feature = "http")]
    Key(Box<http::Key>),
    /// Clients, users and networks that are refused for a time.
    #[command(subcommand)]
    Ban(Box<ban::BanCommand>),
    /// Saved addresses and logins of brokers, for all other commands.
    #[command(subcommand)]
    Context(Box<context::ContextCommand>),
    /// Show on one screen whether a broker and its cluster are well.
    ///
    /// Exits with 3 if there is an alarm.
    #[command(disable_help_flag = true)]
    #[cfg(feature = "tools")]
    Status(Box<control::Target>),
    /// Show the clients, flows, queues and alarms as they change.
    #[cfg(feature = "tools")]
    Top(Box<inspect::top::Top>),
    /// Print a link to the dashboard that works once, and open it on a desktop.
    #[cfg(feature = "http")]
    Dashboard(Box<http::Dashboard>),
    /// Explain why a client does not get a message.
    ///
    /// Exits with 0 if the message would arrive.
    Why(Box<inspect::why::Why>),
    /// Print the packets from and to one client.
    Trace(Box<inspect::trace::Trace>),
    /// Show who has changed what, who has signed in, and who was refused.
    Audit(Box<inspect::audit::Audit>),
    /// Exit with 0 if a broker serves devices, as `/readyz` says, and otherwise with 1.
    Health(Box<cluster::Only>),
    /// Show how much a broker writes to standard error, or change that for a while.
    LogLevel(Box<log_level::Level>),
    /// Save the data of a running broker with its cluster, or of a stopped one, in a file.
    Backup(Box<backup::Backup>),
    /// Fill the data directory of a stopped broker from a backup.
    Restore(dump::Restore),
    /// Check or inspect the data directory of a stopped broker.
    #[command(subcommand)]
    Store(store::Store),
    /// Print the completion script for a shell.
    #[cfg(feature = "tools")]
    Completions(completions::Completions),
    /// Write a manual page for each command into a directory, for packages.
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
    // Also an error in the other words has to be JSON, so clap cannot be asked.
    let is_json = words.iter().any(|word| word == "--json");
    let report = |code: &str, message: &str| match is_json {
        true => eprintln!("{}", json!({"error": message, "code": code})),
        false => eprintln!("primer: {message}"),
    };
    let command = match program().try_get_matches().and_then(|matches| Arguments::from_arg_matches(&matches)) {
        Ok(arguments) => arguments.command,
        Err(error) => {
            let as_text = || (is_json && error.use_stderr()).then(|| error.to_string());
            let Some(message) = grammar::advice(&words, &error).or_else(as_text) else { error.exit() };
            report("USAGE", message.trim_end());
            return ExitCode::from(2);
        }
    };
    match carry_out(command) {
        Ok(code) => code,
        // A closed standard output, as after `| head`, is no error.
        Err(error) if error.is::<control::Unread>() => ExitCode::SUCCESS,
        Err(error) => {
            let refusal = error.downcast_ref::<control::Refusal>();
            report(refusal.map_or("FAILED", |refusal| &refusal.code), &format!("{error:#}"));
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
        Command::Restore(arguments) => dump::restore(arguments),
        Command::Store(what) => store::run(what),
        #[cfg(feature = "tools")]
        Command::Completions(arguments) => completions::complete(&arguments, program()),
        #[cfg(feature = "tools")]
        Command::Man { directory } => completions::write_manual(&directory, program()),
    }
}
