//! `primer store check | stats`.

use std::{
    path::PathBuf,
    process::ExitCode,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use clap::{Args, Subcommand, ValueEnum};
use primer::{
    frontend::storage::Folder,
    offline::{self, CheckReport, FileCheck},
};
use primer_dump::StoreSurvey;
use serde_json::{Value, json};

use crate::{report, table::plain, units::count_of};

/// Exit code of a check that could not be completed.
const NOT_CHECKED: u8 = 2;

/// Commands for a data directory.
#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// Verify every record and report any corruption, without modifying the store. Exits with status 0 if the store is
    /// intact, 1 if it is corrupt, and 2 if the check could not be completed.
    Check(StoreArgs),
    /// Show store statistics and the largest queues and tables, without modifying the store.
    Stats {
        #[command(flatten)]
        place: StoreArgs,
        /// Number of queues and tables to list.
        #[arg(long, default_value_t = 10)]
        top: usize,
        /// Sort order for queues and tables. For tables, `messages` sorts by entry count.
        #[arg(long, value_enum, default_value_t = QueueOrder::Bytes)]
        by: QueueOrder,
    },
}

/// Options of all store commands.
#[derive(Debug, Args)]
pub(crate) struct StoreArgs {
    /// Data directory.
    #[arg(long = "data", value_name = "DIR", env = "PRIMER_DATA")]
    directory: PathBuf,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Order of queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum QueueOrder {
    /// Size in bytes.
    Bytes,
    /// Number of messages.
    Messages,
}

pub(crate) fn run(what: StoreCommand) -> anyhow::Result<ExitCode> {
    match what {
        StoreCommand::Check(place) => Ok(match check(&place) {
            Ok(code) => code,
            Err(error) => {
                report::error(&report::diagnose(&error));
                ExitCode::from(NOT_CHECKED)
            }
        }),
        StoreCommand::Stats { place, top, by } => stats(&place, top, by),
    }
}

fn check(place: &StoreArgs) -> anyhow::Result<ExitCode> {
    let StoreArgs { directory, json } = place;
    primer_dump::check_store_exists(directory)?;
    let folder = Folder::take_for_reading(directory)?;
    let checked = offline::check(Arc::new(folder))?;
    // A record that passes the store's checks may still be invalid for the broker.
    let mut reading = primer_dump::open(directory)?;
    let survey = primer_dump::survey(directory, &mut reading, 0, false).ok();
    let is_intact = checked.is_intact() && survey.as_ref().is_some_and(|survey| survey.records_damaged == 0);
    if *json {
        println!("{}", check_json(&checked, survey.as_ref(), is_intact));
    } else {
        print_check(&checked, survey.as_ref(), is_intact);
    }
    Ok(if is_intact { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn check_json(checked: &CheckReport, survey: Option<&StoreSurvey>, is_intact: bool) -> Value {
    let file = |file: &FileCheck| {
        json!({
            "name": file.name, "bytes": file.bytes, "rows": file.rows, "messages": file.messages,
            "problems": file.problems, "descriptions": file.descriptions,
        })
    };
    json!({
        "is_intact": is_intact,
        "files": checked.files.iter().map(file).collect::<Vec<_>>(),
        "records_damaged": survey.map(|survey| survey.records_damaged),
        "sessions": survey.map(|survey| survey.sessions),
        "messages": survey.map(|survey| survey.messages),
        "was_closed": survey.map(|survey| survey.was_closed),
        "set_aside": checked.set_aside,
        "missing": checked.missing,
        "unfinished": checked.unfinished,
    })
}

fn print_check(checked: &CheckReport, survey: Option<&StoreSurvey>, is_intact: bool) {
    for file in &checked.files {
        let FileCheck { name, bytes, rows, messages, problems, descriptions } = file;
        let message =
            if *problems == 0 { "ok".to_owned() } else { format!("CORRUPT, {}", count_of(problems, "problem")) };
        println!(
            "{name}  {}, {}, {}: {message}",
            count_of(bytes, "byte"),
            count_of(rows, "row"),
            count_of(messages, "message")
        );
        descriptions.iter().for_each(|problem| println!("  {problem}"));
        if *problems > descriptions.len() as u64 {
            println!("  and {} more", problems - descriptions.len() as u64);
        }
    }
    checked.missing.iter().for_each(|name| println!("{name}  MISSING: not deleted by the broker"));
    checked
        .set_aside
        .iter()
        .for_each(|name| println!("{name}  corrupt file that was set aside earlier; safe to delete"));
    checked.unfinished.iter().for_each(|name| println!("{name}  incomplete file; safe to delete"));
    if let Some(survey) = survey {
        println!("{}, {}", count_of(survey.sessions, "session"), count_of(survey.messages, "live message"));
    }
    let damaged = survey.map_or(0, |survey| survey.records_damaged);
    match (is_intact, damaged) {
        (true, _) => println!("ok"),
        (false, 0) => println!("CORRUPT"),
        (false, records) => println!("CORRUPT: {}", count_of(records, "unreadable record")),
    }
}

fn stats(place: &StoreArgs, top: usize, by: QueueOrder) -> anyhow::Result<ExitCode> {
    let StoreArgs { directory, json } = place;
    let mut reading = primer_dump::open(directory)?;
    let survey = primer_dump::survey(directory, &mut reading, top, by == QueueOrder::Messages)?;
    if *json {
        println!("{}", serde_json::to_string(&survey)?);
        return Ok(ExitCode::SUCCESS);
    }
    let closed =
        if survey.was_closed { "closed cleanly" } else { "not closed cleanly (will be recovered on next start)" };
    println!("format {}, incarnation {}, {closed}", survey.format, survey.incarnation);
    println!(
        "files          {:>14}  {}, {} live",
        survey.files.len(),
        count_of(survey.file_bytes, "byte"),
        survey.live_bytes
    );
    for file in &survey.files {
        let primer_dump::SegmentSurvey { name, bytes, live_bytes, live_records } = file;
        println!("  {name}  {}, {live_bytes} live, in {}", count_of(bytes, "byte"), count_of(live_records, "record"));
    }
    println!("sessions       {:>14}  {}", survey.sessions, count_of(survey.subscriptions, "subscription"));
    println!("queues         {:>14}", survey.named_queues);
    let entries = count_of(survey.in_named_tables, "entry");
    let bytes = count_of(survey.table_bytes, "byte");
    println!("tables         {:>14}  {entries}, {bytes}", survey.named_tables);
    println!("rows           {:>14}", survey.rows);
    println!("messages       {:>14}", survey.messages);
    println!("  in sessions  {:>14}  {} in flight", survey.queued, survey.in_flight);
    println!("  in queues    {:>14}", survey.in_named_queues);
    println!("  retained     {:>14}", survey.retained);
    if let Some(oldest) = &survey.oldest {
        println!("oldest message {:>14}  {}, in {}", oldest.sequence, plain(&oldest.topic), plain(&oldest.queue));
    }
    if !survey.queues.is_empty() {
        println!("largest              messages           bytes");
    }
    for queue in &survey.queues {
        let more = queue.groups.map_or_else(String::new, |groups| more(groups, queue.oldest_unix_ms));
        println!("  {:>25}  {:>14}  {}{more}", queue.messages, queue.bytes, plain(&queue.name));
    }
    if !survey.tables.is_empty() || !survey.keyed_tables.is_empty() {
        println!("largest               entries           bytes");
    }
    for (kind, tables) in [("table", &survey.tables), ("keyed table", &survey.keyed_tables)] {
        for primer_dump::TableSurvey { name, entries, bytes } in tables {
            println!("  {entries:>25}  {bytes:>14}  {kind} {name}");
        }
    }
    if survey.files_damaged > 0 || survey.records_damaged > 0 {
        let files = count_of(survey.files_damaged, "file");
        let records = count_of(survey.records_damaged, "record");
        println!("CORRUPT: {files}, {records}; run `primer store check --data DIR` for details");
    }
    Ok(ExitCode::SUCCESS)
}

/// Describes the groups and the oldest message of a queue.
fn more(groups: u64, oldest_unix_ms: Option<u64>) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    let oldest = oldest_unix_ms.map(|unix_ms| now.saturating_sub(Duration::from_millis(unix_ms)).as_secs());
    let oldest = oldest.map_or_else(String::new, |seconds| format!(", oldest message {seconds} s old"));
    format!("  {groups} groups{oldest}")
}
