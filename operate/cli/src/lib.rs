//! The command line of `primer`: parses the arguments, starts the command, and reports errors.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod access;
mod backup;
mod bridge;
#[cfg(feature = "tools")]
mod clients;
mod cluster;
mod config;
mod consent;
mod consumers;
mod control;
mod data;
mod device;
mod dump;
mod features;
mod files_of_config;
#[cfg(feature = "http")]
mod http;
#[cfg(feature = "tools")]
mod import;
mod init;
mod inspect;
mod install;
mod log;
mod log_level;
mod machine;
mod operators;
mod passwd;
mod queue;
mod reload;
#[cfg(feature = "rules")]
mod rules;
mod serve;
mod store;
mod systemd;
mod table;
mod units;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

/// Primer: a distributed message queue and an MQTT 3.1.1 and 5.0 broker for the network's edge.
#[derive(Debug, Parser)]
#[command(name = "primer", version, about, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a small plant: two nodes, devices, a rule, a worker and a bridge. Break it, and see what is lost.
    #[cfg(feature = "tools")]
    Demo(primer_demo::Demo),
    /// Run the broker. The default is port 1883 on the loopback addresses, without authentication.
    Serve(Box<serve::Serve>),
    /// Set up a box for the local network, with users, rules and TLS: the first of a site, or with --join the next.
    Init(init::Init),
    /// Check a configuration, explain its keys, or show the effective values.
    #[command(subcommand)]
    Config(Box<config::Config>),
    /// Make a running broker read its configuration again, and show what has changed.
    #[command(disable_help_flag = true)]
    Reload(Box<control::Target>),
    /// Convert a mosquitto.conf, or copy the retained messages of a running broker.
    #[cfg(feature = "tools")]
    Import(import::Import),
    /// Save the data of a running broker, or of its whole cluster, in one file.
    Backup(Box<backup::Backup>),
    /// Export a data directory as JSON lines. The broker must be stopped.
    Dump(dump::Dump),
    /// Restore a data directory from a backup or a dump. The broker must be stopped.
    Restore(dump::Restore),
    /// Check or inspect a data directory. The broker must be stopped.
    #[command(subcommand)]
    Store(store::Store),
    /// Show on one screen whether a running broker and its cluster are well. Exits with 3 if there is an alarm.
    #[command(disable_help_flag = true)]
    #[cfg(feature = "tools")]
    Status(Box<control::Target>),
    /// Show the clients, flows, queues and alarms of a running broker.
    #[cfg(feature = "tools")]
    Top(Box<inspect::top::Top>),
    /// Explain why a client does not get a message. Exits with 0 if the message would arrive.
    Why(Box<inspect::why::Why>),
    /// Show who has changed what, who has signed in, and who was refused.
    Audit(Box<inspect::audit::Audit>),
    /// Print the packets from and to one client.
    Trace(Box<inspect::trace::Trace>),
    /// Manage, append to and read the logs of a running broker.
    #[command(subcommand)]
    Log(Box<log::LogCommand>),
    /// Show how much a running broker writes to standard error, or change that for a while.
    LogLevel(Box<log_level::Level>),
    /// Print a link to the dashboard that works once, and open the link on a desktop.
    #[cfg(feature = "http")]
    Dashboard(Box<http::Dashboard>),
    /// Manage the keys of the REST API.
    #[command(subcommand)]
    #[cfg(feature = "http")]
    Key(Box<http::Key>),
    /// Manage the queues of a running broker, and put or get messages.
    #[command(subcommand)]
    Queue(Box<queue::Queue>),
    /// Manage and test the bridges of a running broker.
    #[command(subcommand)]
    Bridge(Box<bridge::BridgeCommand>),
    /// List, add and ban the devices of a running broker, and manage claims and twins.
    #[command(subcommand)]
    Device(Box<device::DeviceCommand>),
    /// Create, join and look at the cluster of a running broker.
    #[command(subcommand)]
    Cluster(Box<cluster::Cluster>),
    /// Check that a running broker serves devices, as `/readyz` does. Exits with 1 otherwise.
    Health(Box<cluster::Only>),
    /// Check and test mapping rules, and manage the rules of a running broker.
    #[command(subcommand)]
    #[cfg(feature = "rules")]
    Rules(Box<rules::Rules>),
    /// Manage the users of a running broker, at all nodes of its cluster.
    #[command(subcommand)]
    User(Box<access::User>),
    /// Manage the ACL rules of a running broker, at all nodes of its cluster.
    #[command(subcommand)]
    Acl(Box<access::Acl>),
    /// Add, change and remove users in a password file. Takes the options of mosquitto_passwd.
    Passwd(passwd::Passwd),
    /// Print the completion script for a shell.
    #[cfg(feature = "tools")]
    Completions(clients::Completions),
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
    let program = Arguments::command();
    #[cfg(feature = "tools")]
    let program = clients::with_clients(program);
    match features::missing() {
        Some(remark) => program.after_help(remark),
        None => program,
    }
}

/// Runs the command that the arguments of the process name.
pub fn run() -> ExitCode {
    #[cfg(feature = "tools")]
    if let Some(code) = clients::run() {
        return code;
    }
    let arguments = Arguments::from_arg_matches(&program().get_matches()).unwrap_or_else(|error| error.exit());
    let result = match arguments.command {
        #[cfg(feature = "tools")]
        Command::Demo(demo) => demo.run().map(|()| ExitCode::SUCCESS),
        #[cfg(feature = "tools")]
        Command::Status(target) => control::unless_unread(inspect::status::run(&target)),
        Command::Serve(arguments) => serve::run(*arguments),
        Command::Init(arguments) => init::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Config(what) => config::run(*what),
        Command::Reload(target) => control::unless_unread(reload::run(&target)),
        #[cfg(feature = "tools")]
        Command::Import(arguments) => import::run(&arguments),
        Command::Backup(arguments) => backup::run(&arguments),
        Command::Dump(arguments) => dump::dump(arguments),
        Command::Restore(arguments) => dump::restore(arguments),
        Command::Store(what) => store::run(what),
        #[cfg(feature = "tools")]
        Command::Top(arguments) => control::unless_unread(inspect::top::run(&arguments)),
        Command::Why(arguments) => control::unless_unread(inspect::why::run(&arguments)),
        Command::Audit(arguments) => control::unless_unread(inspect::audit::run(&arguments)),
        Command::Trace(arguments) => control::unless_unread(inspect::trace::run(&arguments)),
        Command::Log(arguments) => control::unless_unread(log::run(*arguments).map(|()| ExitCode::SUCCESS)),
        Command::LogLevel(arguments) => control::unless_unread(log_level::run(&arguments).map(|()| ExitCode::SUCCESS)),
        #[cfg(feature = "http")]
        Command::Dashboard(arguments) => http::dashboard(&arguments),
        #[cfg(feature = "http")]
        Command::Key(what) => http::key(&what),
        Command::Queue(what) => queue::run(*what),
        Command::Bridge(what) => control::unless_unread(bridge::run(*what)),
        Command::Device(what) => control::unless_unread(device::run(*what).map(|()| ExitCode::SUCCESS)),
        Command::Health(what) => control::unless_unread(cluster::health(&what)),
        Command::Cluster(what) => cluster::run(*what),
        #[cfg(feature = "rules")]
        Command::Rules(what) => rules::run(*what),
        Command::User(what) => control::unless_unread(access::user(&what).map(|()| ExitCode::SUCCESS)),
        Command::Acl(what) => control::unless_unread(access::acl(&what).map(|()| ExitCode::SUCCESS)),
        Command::Passwd(arguments) => passwd::run(&arguments).map(|()| ExitCode::SUCCESS),
        #[cfg(feature = "tools")]
        Command::Completions(arguments) => clients::complete(&arguments, program()),
        #[cfg(feature = "tools")]
        Command::Man { directory } => clients::write_manual(&directory, program()),
    };
    match result {
        Ok(code) => code,
        Err(error) => {
            eprintln!("primer: {error:#}");
            ExitCode::FAILURE
        }
    }
}
