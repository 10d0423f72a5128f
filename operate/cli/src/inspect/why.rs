//! `primer why`: prints a one-sentence answer, followed by the individual checks and recent incidents.

use std::{process::ExitCode, time::Duration};

use clap::Args;
use primer_broker::diagnostics::model::Severity;
use primer_inspect::{commands::AskWhy, model};

use super::trace::TraceReader;
use crate::{
    control::{ControlConnection, TargetArgs, print},
    table::plain,
    units,
};

/// Options of `primer why`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct WhyArgs {
    /// Client ID or user name.
    client: String,
    /// Topic that the client should receive.
    topic: Option<String>,
    /// Check that the client can publish the topic, instead of receiving it.
    #[arg(long, requires = "topic")]
    publish: bool,
    /// After the checks, trace messages on the topic from their publishers to the client.
    #[arg(long, requires = "topic", conflicts_with = "publish")]
    follow: bool,
    /// How long to follow, such as 30s or 5m.
    #[arg(long = "for", value_name = "TIME", value_parser = units::time, default_value = "10m")]
    duration: Duration,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(why: &WhyArgs) -> anyhow::Result<ExitCode> {
    let mut control = ControlConnection::open(&why.target)?;
    let topic = why.topic.as_deref();
    let answer =
        control.call(&AskWhy { client: why.client.clone(), topic: why.topic.clone(), publish: Some(why.publish) })?;
    print(&why.target, &answer, |_| text(topic, &answer))?;
    if why.follow {
        TraceReader::new(&answer.client, topic).print(&mut control, &why.target, why.duration)?;
    }
    control.end()?;
    Ok(if answer.is_ok { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

pub(crate) fn text(topic: Option<&str>, why: &model::Why) -> String {
    let subject = format!("{}{}", why.client, topic.map(|topic| format!(" on {topic}")).unwrap_or_default());
    let sentence = match why.steps.iter().max_by_key(|step| step.severity).map(|step| (step.severity, &step.text)) {
        Some((Severity::Fault, text)) => format!("{subject}: {text}"),
        Some((Severity::Warning, _)) => format!("{subject}: no errors found, but see the notes below"),
        _ => format!("{subject}: no problems found"),
    };
    let mut lines = vec![sentence, String::new()];
    for step in &why.steps {
        let mark = match step.severity {
            Severity::Fine => "ok",
            Severity::Warning => "note",
            Severity::Fault => "FAIL",
        };
        lines.push(format!("  {mark:4}  {}", step.text));
        lines.extend((!step.hint.is_empty()).then(|| format!("        hint: {}", step.hint)));
    }
    if !why.missing.is_empty() {
        lines.push(format!("  note  no response from {}", why.missing.join(", ")));
    }
    if !why.drops.is_empty() || !why.incidents.is_empty() {
        lines.push(String::new());
    }
    lines
        .extend(why.drops.iter().map(|(reason, count)| format!("  dropped so far: {} {reason}", units::count(*count))));
    for incident in &why.incidents {
        let who = format!("{} {}", incident.client, incident.topic);
        lines.push(format!(
            "  {} ago, {}x {}: {}",
            units::age(Some(incident.unix_ms)),
            incident.count,
            who.trim_end(),
            incident.detail
        ));
    }
    lines.iter().map(|line| plain(line) + "\n").collect()
}
