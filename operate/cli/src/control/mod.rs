//! Shared parts of the commands for a running broker: the options for the connection, requests and answers in JSON over
//! `$CONTROL/NAME/v1`, and output.

pub(crate) mod client;
mod link;

use std::{
    fmt,
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use clap::{ArgAction, Args};
use primer::frontend::Command;
use primer_mqtt::{
    ReasonCode,
    codec::properties::{PropertiesBuf, Property},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use self::client::Client;
use crate::table::plain;

/// Maximum time to wait for an answer; enough to move millions of messages.
const PATIENCE: Duration = Duration::from_secs(600);

/// Options for the connection to the broker and for the output.
#[derive(Debug, Args)]
pub(crate) struct Target {
    /// Host name or address of the broker. Without this option and -u, the command uses the operators' socket of the
    /// broker at this machine if it may, and else 127.0.0.1.
    #[arg(short = 'h', long, env = "PRIMER_HOST", help_heading = "Broker")]
    pub(crate) host: Option<String>,
    /// Port of the broker; 1883 if not given, or 8883 with TLS.
    #[arg(short, long, env = "PRIMER_PORT", help_heading = "Broker")]
    pub(crate) port: Option<u16>,
    /// Unix socket of the broker, instead of host and port.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["host", "port"], help_heading = "Broker")]
    pub(crate) unix: Option<PathBuf>,
    /// User name.
    #[arg(short, long, env = "PRIMER_USERNAME", help_heading = "Broker")]
    pub(crate) username: Option<String>,
    /// Password.
    #[arg(short = 'P', long, env = "PRIMER_PASSWORD", hide_env_values = true, help_heading = "Broker")]
    pub(crate) password: Option<String>,
    #[command(flatten)]
    tls: TlsArgs,
    /// Print one JSON value instead of text.
    #[arg(long)]
    pub(crate) json: bool,
    /// Print help.
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

/// TLS options of the connection to the broker. One of the first three options, or port 8883, turns TLS on.
#[derive(Debug, Args)]
struct TlsArgs {
    /// File with the certificates of the authorities to trust; turns TLS on
    #[arg(long, value_name = "FILE", env = "PRIMER_CAFILE", help_heading = "Broker")]
    cafile: Option<PathBuf>,
    /// Directory with certificate files of the authorities to trust; turns TLS on
    #[arg(long, value_name = "DIR", help_heading = "Broker")]
    capath: Option<PathBuf>,
    /// Trust the authorities of this system; turns TLS on
    #[arg(long, help_heading = "Broker")]
    tls_use_os_certs: bool,
    /// File with the client certificate
    #[arg(long, value_name = "FILE", requires = "cert_key", help_heading = "Broker")]
    cert: Option<PathBuf>,
    /// File with the private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert", help_heading = "Broker")]
    cert_key: Option<PathBuf>,
    /// Accept a certificate for another host name
    #[arg(long, help_heading = "Broker")]
    insecure: bool,
}

/// Options of a command that answers for the cluster, or for one node.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct NodeScope {
    /// Name of one node, in place of the whole cluster.
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Option<String>,
    #[command(flatten)]
    pub(crate) target: Target,
}

/// Connection to the broker for commands.
pub(crate) struct Control {
    client: Client,
    asked: u64,
}

impl Control {
    /// Connects to the broker, for commands of any handler.
    pub(crate) fn open(target: &Target) -> anyhow::Result<Self> {
        Ok(Self { client: Client::connect(target, None)?, asked: 0 })
    }

    /// Sends one command to the broker, and returns the answer.
    pub(crate) fn call<C: Command>(&mut self, request: &C) -> anyhow::Result<C::Answer> {
        let fields = serde_json::to_value(request)?;
        read(self.ask(C::HANDLER, C::NAME, fields)?)
    }

    /// Sends one command with its `fields` to the broker, and returns the data of the answer.
    fn ask(&mut self, handler: &'static str, command: &str, mut fields: Value) -> anyhow::Result<Value> {
        self.asked += 1;
        // An option that was not given is left out.
        fields.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, value| !value.is_null()));
        fields["command"] = command.into();
        let topic = format!("$CONTROL/{handler}/v1");
        let response = format!("{topic}/response");
        let body = json!({"commands": [fields]}).to_string();
        let correlation = self.asked.to_be_bytes();
        let mut properties = PropertiesBuf::new();
        properties.push(&Property::ResponseTopic(&response));
        properties.push(&Property::CorrelationData(&correlation));
        self.client.publish(&topic, &properties, body.as_bytes())?;
        self.client.await_acks().map_err(|error| explain(error, subject(handler)))?;
        let end = Instant::now() + PATIENCE;
        while let Some(arrived) = self.client.next(end)? {
            if arrived.topic != response || arrived.correlation.as_deref() != Some(&correlation) {
                continue;
            }
            let mut answer: Value =
                serde_json::from_slice(&arrived.payload).context("the broker's answer is not JSON")?;
            let Some(first) = answer.pointer_mut("/responses/0") else { bail!("the broker's answer has no response") };
            if let Some(why) = first.get("error").and_then(Value::as_str) {
                bail!("{why}");
            }
            return Ok(first.get_mut("data").map(Value::take).unwrap_or_default());
        }
        let hint = if self.client.has_acks() { "" } else { ": check that the user may write to $CONTROL/#" };
        bail!("the broker has not answered within {} s{hint}", PATIENCE.as_secs())
    }

    pub(crate) fn end(self) -> anyhow::Result<()> {
        self.client.disconnect()
    }
}

/// Returns the objects of a handler's commands, for error messages.
fn subject(handler: &'static str) -> &'static str {
    match handler {
        "queue" => "queues",
        "log" => "logs",
        "backup" => "backups",
        "bridge" => "bridges",
        "device" => "devices",
        "cluster" => "clusters",
        "broker" => "clients",
        "logging" => "the log level",
        "access" => "users and ACL rules",
        "http" => "HTTP",
        "config" => "the configuration",
        other => other,
    }
}

/// Adds the usual cause, and its remedy, to the error of a refused command.
fn explain(error: anyhow::Error, about: &str) -> anyhow::Error {
    let said = error.to_string();
    if said.contains(ReasonCode::NOT_AUTHORIZED.name()) {
        return error.context(format!(
            "commands about {about} need the operators' socket, or a user who may write to $CONTROL/#. For the \
             socket, run the command on the broker's machine without -h and -u, as the user who has started the \
             broker, or with sudo for the service. `primer user add NAME --rights admin` makes such a user"
        ));
    }
    if said.contains(ReasonCode::TOPIC_NAME_INVALID.name()) {
        return error.context(format!("this broker does not support commands about {about}: it runs without {about}"));
    }
    error
}

/// Sends one command to the broker, and returns the answer.
pub(crate) fn call<C: Command>(target: &Target, request: &C) -> anyhow::Result<C::Answer> {
    let fields = serde_json::to_value(request)?;
    read(ask_once(target, C::HANDLER, C::NAME, fields)?)
}

fn ask_once(target: &Target, handler: &'static str, command: &str, fields: Value) -> anyhow::Result<Value> {
    let mut control = Control::open(target)?;
    let answer = control.ask(handler, command, fields)?;
    control.end()?;
    Ok(answer)
}

/// Sends one command to the broker, and prints the answer like [`print`].
pub(crate) fn show<C: Command>(
    target: &Target,
    request: &C,
    people: impl FnOnce(&C::Answer) -> String,
) -> anyhow::Result<()> {
    print(target, &call(target, request)?, people)
}

/// Reads an answer into its type.
pub(crate) fn read<T: DeserializeOwned>(data: Value) -> anyhow::Result<T> {
    serde_json::from_value(data).context("cannot read the broker's answer; use the `primer` of the broker's version")
}

/// Returns the exit code of a command that has worked: 3 if it has found the broker in trouble.
pub(crate) fn exit_code(is_in_trouble: bool) -> ExitCode {
    if is_in_trouble { ExitCode::from(3) } else { ExitCode::SUCCESS }
}

/// Turns the error of a closed standard output into success.
pub(crate) fn unless_unread(result: anyhow::Result<ExitCode>) -> anyhow::Result<ExitCode> {
    match result {
        Err(error) if error.is::<Unread>() => Ok(ExitCode::SUCCESS),
        result => result,
    }
}

/// Prints the data as JSON with `--json`, and otherwise as the text that `people` returns.
pub(crate) fn print<T: Serialize>(target: &Target, data: &T, people: impl FnOnce(&T) -> String) -> anyhow::Result<()> {
    let text = if target.json { format!("{}\n", serde_json::to_value(data)?) } else { people(data) };
    write(text.as_bytes())
}

/// Returns a line about the nodes that an answer leaves out; empty if there are none.
pub(crate) fn missing_nodes(missing: &[String]) -> String {
    if missing.is_empty() { String::new() } else { format!("\nno answer from {}\n", plain(&missing.join(", "))) }
}

/// Error of a write to a closed standard output.
#[derive(Debug)]
struct Unread;

impl fmt::Display for Unread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("standard output is closed")
    }
}

impl std::error::Error for Unread {}

/// Writes to standard output.
pub(crate) fn write(bytes: &[u8]) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(Unread.into()),
        result => Ok(result?),
    }
}

/// Returns a string of an answer; empty for other values.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
