//! `primer trace`: shows a client's packets for a limited time.

use std::{
    process::ExitCode,
    time::{Duration, Instant},
};

use clap::Args;
use primer_diagnostic::Diagnostic;
use primer_inspect::{commands, model::TraceOutput};
use serde_json::json;

use crate::{
    control::{ControlConnection, TargetArgs, print},
    report,
    table::plain,
    units,
};

/// Pause between two requests for lines.
const PAUSE: Duration = Duration::from_millis(200);

/// Options of `primer trace`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct TraceArgs {
    /// Client ID. The client does not have to be connected yet.
    client: String,
    /// How long to trace, such as 30s or 5m.
    #[arg(long = "for", value_name = "TIME", value_parser = units::time, default_value = "10m")]
    duration: Duration,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(trace: &TraceArgs) -> anyhow::Result<ExitCode> {
    let mut control = ControlConnection::open(&trace.target)?;
    warn_if_unknown_client(&mut control, &trace.client)?;
    TraceReader::new(&trace.client, None).print(&mut control, &trace.target, trace.duration)?;
    control.end().map(|()| ExitCode::SUCCESS)
}

/// Prints a note if no client has this ID, because the trace stays empty until such a client connects.
fn warn_if_unknown_client(control: &mut ControlConnection, name: &str) -> anyhow::Result<()> {
    let why = control.call(&commands::AskWhy { client: name.to_owned(), topic: None, publish: None })?;
    let hint = if !why.user_clients.is_empty() {
        format!("{name:?} is a user name; pass the ID of one of its clients: {}", plain(&why.user_clients.join(", ")))
    } else if why.steps.iter().any(|step| step.name == "session") {
        "pass a client ID, not a user name; run `primer client ls` to list the clients".to_owned()
    } else {
        return Ok(());
    };
    report::note(Diagnostic::new(format!("no client has the ID {name:?}; waiting for it to connect")).with_hint(hint));
    Ok(())
}

/// Reader of a trace.
#[derive(Debug)]
pub(super) struct TraceReader {
    client: String,
    topic: Option<String>,
    number: Option<u64>,
    similar: Vec<String>,
}

impl TraceReader {
    pub(super) fn new(client: &str, topic: Option<&str>) -> Self {
        Self { client: client.to_owned(), topic: topic.map(str::to_owned), number: None, similar: Vec::new() }
    }

    /// Returns the new lines, each with its time in milliseconds since 1970.
    pub(super) fn poll(&mut self, control: &mut ControlConnection) -> anyhow::Result<Vec<(u64, String)>> {
        let request = commands::Trace { client: self.client.clone(), topic: self.topic.clone(), trace: self.number };
        let TraceOutput { trace, mut lines, skipped, similar } = control.call(&request)?;
        let mut add_note = |text| lines.push((units::now_unix_ms(), text));
        if self.number.replace(trace).is_none() {
            add_note(format!("     tracing {}", self.client));
        }
        if skipped > 0 {
            add_note(format!("     {} skipped", units::count_of(skipped, "line")));
        }
        if !similar.is_empty() && similar != self.similar {
            add_note(format!("     no messages on this topic yet; similar topics: {similar:?}"));
            self.similar = similar;
        }
        Ok(lines)
    }

    pub(super) fn print(
        mut self,
        control: &mut ControlConnection,
        target: &TargetArgs,
        duration: Duration,
    ) -> anyhow::Result<()> {
        let started = Instant::now();
        loop {
            for entry in self.poll(control)? {
                print(target, &json!({"unix_ms": entry.0, "text": entry.1}), |_| line(&entry))?;
            }
            let Some(left) = duration.checked_sub(started.elapsed()) else { return Ok(()) };
            #[expect(clippy::disallowed_methods, reason = "this command has no async runtime")]
            std::thread::sleep(left.min(PAUSE));
        }
    }
}

pub(super) fn line((unix_ms, text): &(u64, String)) -> String {
    let second = unix_ms / 1_000;
    format!(
        "{:02}:{:02}:{:02}.{:03}Z {}\n",
        second / 3_600 % 24,
        second / 60 % 60,
        second % 60,
        unix_ms % 1_000,
        plain(text)
    )
}
