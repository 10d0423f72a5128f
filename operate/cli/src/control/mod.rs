//! Code shared by the commands that talk to a running broker: connection options, JSON requests and responses over
//! `$CONTROL/NAME/v1`, and output.

pub(crate) mod client;
mod connection;
mod stream;

use std::{
    fmt,
    io::{self, Write},
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use clap::{ArgAction, Args};
use primer::frontend::command::Command;
use primer_diagnostic::{Diagnostic, Hint};
use primer_mqtt::{
    ReasonCode,
    codec::properties::{PropertiesBuf, Property},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use self::client::ControlClient;
pub(crate) use self::connection::ConnectionArgs;
use crate::{context::Contexts, table::plain};

/// Maximum time to wait for an answer; enough to move millions of messages.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Options for the connection to the broker and for the output.
#[derive(Debug, Args)]
pub(crate) struct TargetArgs {
    #[command(flatten)]
    pub(crate) given: ConnectionArgs,
    /// Context to use [default: the current context, unless -h, -p or --unix is specified].
    #[arg(long, value_name = "NAME", env = "PRIMER_CONTEXT", help_heading = "Broker")]
    context: Option<String>,
    /// Print output and errors as JSON.
    #[arg(long)]
    pub(crate) json: bool,
    /// Print help.
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

impl TargetArgs {
    /// Returns the options of the connection, and the name of the context that has completed them.
    pub(crate) fn connection(&self) -> anyhow::Result<(ConnectionArgs, Option<String>)> {
        let mut given = self.given.clone();
        if self.context.is_some() {
            given = given.without_env_address();
        }
        // The current context's credentials must not be sent to a different broker.
        if self.context.is_none() && given.has_address() {
            return Ok((given, None));
        }
        let contexts = Contexts::load()?;
        let Some(name) = self.context.as_deref().or(contexts.current()) else { return Ok((given, None)) };
        Ok((given.merged_with_saved(contexts.get(name)?), Some(name.to_owned())))
    }

    /// Returns the options that select the broker, quoted for a shell. Credentials are not included.
    #[cfg(feature = "tools")]
    pub(crate) fn address_options(&self) -> String {
        let options = [
            ("--context", self.context.clone()),
            ("-h", self.given.host.clone()),
            ("-p", self.given.port.map(|port| port.to_string())),
            ("--unix", self.given.unix.as_ref().map(|path| path.display().to_string())),
        ];
        let given = options
            .into_iter()
            .filter_map(|(name, value)| Some(format!("{name} {}", primer_diagnostic::escape::shell_word(&value?))));
        given.collect::<Vec<_>>().join(" ")
    }

    /// Rejects `--password` without `--username`, for commands that also set a user's or bridge's password. `hint`
    /// explains how to provide that password.
    pub(crate) fn check_login(&self, hint: &str) -> anyhow::Result<()> {
        let is_typed = self.given.password.is_some() && std::env::var_os("PRIMER_PASSWORD").is_none();
        if is_typed && self.given.username.is_none() {
            bail!(Diagnostic::new("`--password` authenticates this command and requires `--username`").with_hint(hint));
        }
        Ok(())
    }
}

/// Refusal of a command by the broker.
#[derive(Debug)]
pub(crate) struct CommandRejection {
    /// Stable name of the kind, such as `NOT_FOUND`.
    pub(crate) code: String,
    message: String,
    hint: Option<String>,
}

impl fmt::Display for CommandRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for CommandRejection {}

impl Hint for CommandRejection {
    fn hint(&self) -> Option<String> {
        self.hint.clone()
    }
}

/// Options of a command that answers for the cluster, or for one node.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct NodeScope {
    /// Only include this node instead of the whole cluster.
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Option<String>,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// Connection to the broker for commands.
pub(crate) struct ControlConnection {
    client: ControlClient,
    asked: u64,
}

impl ControlConnection {
    /// Connects to the broker, for commands of any handler.
    pub(crate) fn open(target: &TargetArgs) -> anyhow::Result<Self> {
        Ok(Self { client: ControlClient::connect(target, None)?, asked: 0 })
    }

    /// Sends one command to the broker, and returns the answer.
    pub(crate) fn call<C: Command>(&mut self, request: &C) -> anyhow::Result<C::Answer> {
        let fields = serde_json::to_value(request)?;
        read(self.ask(C::HANDLER, C::NAME, fields)?)
    }

    /// Sends one command with its `fields` to the broker, and returns the data of the answer.
    fn ask(&mut self, handler: &'static str, command: &str, mut fields: Value) -> anyhow::Result<Value> {
        self.asked += 1;
        // Omit options that were not specified.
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
        let end = Instant::now() + TIMEOUT;
        while let Some(arrived) = self.client.next(end)? {
            if arrived.topic != response || arrived.correlation.as_deref() != Some(&correlation) {
                continue;
            }
            let mut answer: Value =
                serde_json::from_slice(&arrived.payload).context("broker response is not valid JSON")?;
            let Some(first) = answer.pointer_mut("/responses/0") else { bail!("broker response is empty") };
            if let Some(why) = first.get("error").and_then(Value::as_str) {
                let hint = first["hint"].as_str().map(str::to_owned);
                bail!(CommandRejection { code: text(&first["code"]).to_owned(), message: why.to_owned(), hint });
            }
            return Ok(first.get_mut("data").map(Value::take).unwrap_or_default());
        }
        let hint = (!self.client.has_acks()).then(|| "check that the user can publish to $CONTROL/#".to_owned());
        bail!(Diagnostic { message: format!("no response from the broker after {} s", TIMEOUT.as_secs()), hint })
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
        "logging" => "log levels",
        "access" => "users and ACL rules",
        "http" => "the HTTP server",
        "config" => "configuration",
        "site" => "site definitions",
        other => other,
    }
}

/// Adds the usual cause, and its remedy, to the error of a refused command.
fn explain(error: anyhow::Error, about: &str) -> anyhow::Error {
    let message = error.to_string();
    if message.contains(ReasonCode::NOT_AUTHORIZED.name()) {
        return error.context(Diagnostic::new(format!("permission denied to manage {about}")).with_hint(
            "run this command on the broker's machine without `-h` or `-u`, as the broker's user or with sudo, or log \
             in as a user who can publish to $CONTROL/# (create one with `primer user create NAME --permissions \
             admin`)",
        ));
    }
    if message.contains(ReasonCode::TOPIC_NAME_INVALID.name()) {
        return error.context(format!("this broker is running without support for managing {about}"));
    }
    error
}

/// Sends one command to the broker, and returns the answer.
pub(crate) fn call<C: Command>(target: &TargetArgs, request: &C) -> anyhow::Result<C::Answer> {
    let fields = serde_json::to_value(request)?;
    read(send_single_command(target, C::HANDLER, C::NAME, fields)?)
}

fn send_single_command(
    target: &TargetArgs,
    handler: &'static str,
    command: &str,
    fields: Value,
) -> anyhow::Result<Value> {
    let mut control = ControlConnection::open(target)?;
    let answer = control.ask(handler, command, fields)?;
    control.end()?;
    Ok(answer)
}

/// Sends one command to the broker, and prints the answer like [`print`].
pub(crate) fn show<C: Command>(
    target: &TargetArgs,
    request: &C,
    to_text: impl FnOnce(&C::Answer) -> String,
) -> anyhow::Result<()> {
    print(target, &call(target, request)?, to_text)
}

/// Reads an answer into its type.
pub(crate) fn read<T: DeserializeOwned>(data: Value) -> anyhow::Result<T> {
    serde_json::from_value(data).with_context(|| {
        Diagnostic::new("failed to parse broker response").with_hint("use the same version of `primer` as the broker")
    })
}

/// Returns the exit code of a command that has worked: 3 if it has found the broker in trouble.
pub(crate) fn exit_code(is_degraded: bool) -> ExitCode {
    if is_degraded { ExitCode::from(3) } else { ExitCode::SUCCESS }
}

/// Prints the data as JSON with `--json`, and otherwise as the text that `to_text` returns.
pub(crate) fn print<T: Serialize>(
    target: &TargetArgs,
    data: &T,
    to_text: impl FnOnce(&T) -> String,
) -> anyhow::Result<()> {
    let text = if target.json { format!("{}\n", serde_json::to_value(data)?) } else { to_text(data) };
    write(text.as_bytes())
}

/// Returns a line about the nodes that an answer leaves out; empty if there are none.
pub(crate) fn missing_nodes(missing: &[String]) -> String {
    if missing.is_empty() { String::new() } else { format!("\nno response from {}\n", plain(&missing.join(", "))) }
}

/// Error of a write to a closed standard output.
#[derive(Debug)]
pub(crate) struct StdoutClosed;

impl fmt::Display for StdoutClosed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("standard output is closed")
    }
}

impl std::error::Error for StdoutClosed {}

/// Writes to standard output. Escapes control characters for a terminal; pipes and files get the exact bytes.
pub(crate) fn write(bytes: &[u8]) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    let escaped = io::IsTerminal::is_terminal(&out).then(|| primer_diagnostic::escape::multiline(bytes));
    let bytes = escaped.as_ref().map_or(bytes, String::as_bytes);
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(StdoutClosed.into()),
        result => Ok(result?),
    }
}

/// Returns a string of an answer; empty for other values.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
