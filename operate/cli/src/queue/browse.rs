//! `primer queue browse`: shows the messages of a queue.

use std::{process::ExitCode, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use clap::{Args, builder::RangedU64ValueParser};
use primer::{
    BrowseFrom,
    frontend::command::queues::{BrowseQueue, BrowsedMessages, DeadLetterOrigin, HeaderFilter, QueuedMessage},
    info::Position,
};

use super::QueueNameArgs;
use crate::{
    control::{ControlConnection, TargetArgs, print},
    report,
    table::{Align, TextTable, cut, plain, terminal_width},
    units,
};

/// Number of messages in one request.
const PAGE: usize = 200;

/// Number of bytes of each payload to request for a table: the longest line of a terminal.
const PAYLOAD_SHOWN: usize = 512;

/// Maximum width of the ERROR column, in characters. `--full` prints the whole error.
const ERROR_SHOWN: usize = 80;

/// Options of `primer queue browse`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct BrowseArgs {
    #[command(flatten)]
    named: QueueNameArgs,
    /// Maximum number of messages to show.
    #[arg(short = 'n', long = "count", value_name = "N", default_value_t = 20,
        value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    count: usize,
    /// Where to start: `oldest`, `newest` (lists in reverse order), or a position.
    #[arg(long, value_name = "WHERE", default_value = "oldest", value_parser = from)]
    from: BrowseFrom,
    /// Only show messages whose topic matches this filter.
    #[arg(short, long, value_name = "FILTER")]
    topic: Option<String>,
    /// Only show messages newer than this age, such as 30s, 5m or 2h.
    #[arg(long, value_name = "TIME", value_parser = units::time)]
    since: Option<Duration>,
    /// Only show messages older than this age.
    #[arg(long, value_name = "TIME", value_parser = units::time)]
    until: Option<Duration>,
    /// Only show messages that have this header, optionally with this value.
    #[arg(long, value_name = "NAME[=VALUE]")]
    header: Option<String>,
    /// Print full messages (up to 64 KiB of each payload) instead of a table.
    #[arg(long)]
    full: bool,
    #[command(flatten)]
    target: TargetArgs,
}

fn from(text: &str) -> Result<BrowseFrom, &'static str> {
    match (text, text.parse()) {
        ("oldest", _) => Ok(BrowseFrom::Oldest),
        ("newest", _) => Ok(BrowseFrom::Newest),
        (_, Ok(position)) => Ok(BrowseFrom::Position(Position(position))),
        _ => Err("must be `oldest`, `newest` or a numeric position"),
    }
}

pub(super) fn run(args: &BrowseArgs) -> anyhow::Result<ExitCode> {
    let ago = |time| units::now_unix_ms().saturating_sub(units::millis(time));
    let header = args.header.as_ref().map(|text| match text.split_once('=') {
        Some((name, value)) => HeaderFilter { name: name.to_owned(), value: Some(value.to_owned()) },
        None => HeaderFilter { name: text.clone(), value: None },
    });
    let mut request = BrowseQueue {
        name: args.named.name(),
        from: Some(args.from),
        max: Some(PAGE.min(args.count)),
        topic: args.topic.clone(),
        since_unix_ms: args.since.map(ago),
        until_unix_ms: args.until.map(ago),
        header,
        payload_max: (!args.full && !args.target.json).then_some(PAYLOAD_SHOWN),
    };
    let mut control = ControlConnection::open(&args.target)?;
    let mut all = control.call(&request)?;
    while all.next.is_some() && all.messages.len() < args.count {
        request.from = all.next;
        request.max = Some(PAGE.min(args.count - all.messages.len()));
        let BrowsedMessages { messages, next, unreadable, is_partial, .. } = control.call(&request)?;
        all.messages.extend(messages);
        all.next = next;
        all.unreadable += unreadable;
        all.is_partial |= is_partial;
    }
    control.end()?;
    if all.is_partial {
        report::warning("no replica of the queue is reachable; showing only the messages on this node");
    }
    if all.messages.is_empty() {
        report::note(format!("no matching messages in queue {:?}", all.name));
    }
    print(&args.target, &all, |all| format_messages(&all.messages, args.full))?;
    if all.unreadable > 0 && !args.target.json {
        let unreadable = units::count_of(all.unreadable, "message");
        report::warning(format!("failed to read {unreadable} due to corrupt records or a disk error"));
    }
    Ok(if all.messages.is_empty() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn format_messages(messages: &[QueuedMessage], full: bool) -> String {
    if full {
        return messages.iter().map(message_details).collect();
    }
    if messages.is_empty() {
        return String::new();
    }
    let mut columns = vec![
        ("POSITION", Align::Right),
        ("AGE", Align::Right),
        ("PRIORITY", Align::Right),
        ("STATE", Align::Left),
        ("TOPIC", Align::Left),
        ("PAYLOAD", Align::Left),
    ];
    let has_errors = messages.iter().any(|message| error(message).is_some());
    if has_errors {
        columns.insert(columns.len() - 1, ("ERROR", Align::Left));
    }
    let mut table = TextTable::new(&columns);
    for message in messages {
        let mut row = vec![
            message.position.to_string(),
            units::age(Some(message.time_unix_ms)),
            message.priority.to_string(),
            state(message),
            plain(&message.topic),
        ];
        row.extend(has_errors.then(|| cut(&plain(error(message).unwrap_or("-")), ERROR_SHOWN)));
        row.push(payload(message));
        table.row(row);
    }
    table.print(terminal_width())
}

/// Returns the explanation that a rule, a worker or a bridge attached to a dead letter.
fn error(message: &QueuedMessage) -> Option<&str> {
    message.dead.as_ref()?;
    message.headers.iter().rfind(|[name, _]| name == "primer-reason").map(|[_, value]| value.as_str())
}

/// Returns the state of a message, or the reason why it is a dead letter.
fn state(message: &QueuedMessage) -> String {
    match (&message.dead, message.due_unix_ms) {
        (Some(dead), _) => dead.reason.clone(),
        (None, Some(due)) => format!("due in {}", units::span(due.saturating_sub(units::now_unix_ms()))),
        (None, None) => message.state.clone(),
    }
}

/// Returns the payload for one line of the table.
fn payload(message: &QueuedMessage) -> String {
    let Some(shown) = &message.text else {
        return format!("({}, binary)", units::bytes(message.bytes));
    };
    let more = if (shown.len() as u64) < message.bytes { "…" } else { "" };
    format!("{}{more}", plain(shown))
}

/// Returns all details of a message.
fn message_details(message: &QueuedMessage) -> String {
    let mut shown = String::new();
    let mut line = |name: &str, value: String| shown.push_str(&format!("{name}: {value}\n"));
    line("position", message.position.to_string());
    line("age", units::age(Some(message.time_unix_ms)));
    line("priority", message.priority.to_string());
    line("state", state(message));
    line("topic", plain(&message.topic));
    for (name, value) in [
        ("key", &message.key),
        ("id", &message.id),
        ("publisher", &message.publisher),
        ("content_type", &message.content_type),
        ("response_topic", &message.response_topic),
    ] {
        value.iter().for_each(|value| line(name, plain(value)));
    }
    if let Some(DeadLetterOrigin { queue, group, reason, deliveries, .. }) = &message.dead {
        line(
            "dead",
            format!("{reason} in group {:?} of queue {:?}, delivered {deliveries}x", plain(group), plain(queue)),
        );
    }
    for [name, value] in &message.headers {
        line(&format!("header {}", plain(name)), plain(value));
    }
    line("bytes", message.bytes.to_string());
    let body = message.text.clone().unwrap_or_else(|| {
        let bytes = STANDARD.decode(&message.payload).unwrap_or_default();
        bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ")
    });
    format!("{shown}\n{body}\n\n")
}
