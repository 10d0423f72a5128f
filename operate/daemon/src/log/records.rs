//! `primer log append`, `read`, `follow` and `last`.

use std::io::{BufRead, BufReader, stdin};

use base64::{Engine, engine::general_purpose::STANDARD};
use clap::Args;
use primer_admin::CsvExport;
use serde_json::{Value, json};

use super::show;
use crate::{
    control::{self, Channel, Control, Target, text},
    table::plain,
};

/// Bytes of standard input that are read at a time, and so share a commit.
const INPUT_BYTES: usize = 16 << 10;

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Append {
    /// Name of the log.
    name: String,
    /// Payloads. Without any, each line of standard input is a record.
    #[arg(value_name = "PAYLOAD")]
    payloads: Vec<String>,
    /// One payload, as for `primer pub`.
    #[arg(short, long, conflicts_with = "payloads")]
    message: Option<String>,
    /// Topic that readers see [default: $log/NAME].
    #[arg(short, long)]
    topic: Option<String>,
    /// Name under which repeated records are stored once.
    #[arg(long, requires = "seq")]
    producer: Option<String>,
    /// Number of the producer's first record.
    #[arg(long, requires = "producer", value_name = "N")]
    seq: Option<u64>,
    /// Any text that is new whenever the producer counts from the start again.
    #[arg(long, requires = "producer", value_name = "TEXT")]
    epoch: Option<String>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Read {
    /// First record: earliest, latest, an offset, a time in UTC such as 2026-12-01, or an age such as 1h. `last` begins
    /// with the last record of each topic [default: earliest; for `follow`, latest].
    #[arg(long, value_name = "START")]
    from: Option<String>,
    /// Stop before this record.
    #[arg(long, value_name = "START")]
    to: Option<String>,
    #[command(flatten)]
    listing: Last,
}

/// Options of `primer log last`, which `read` and `follow` have too.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Last {
    /// Name of the log.
    name: String,
    /// Only the records whose topics match this filter.
    #[arg(short, long, value_name = "FILTER")]
    topic: Option<String>,
    /// Stop after this many records.
    #[arg(short = 'n', long, value_name = "N")]
    max: Option<u64>,
    /// Print only the payloads, as they are, each on a line.
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    /// Print CSV, with a column for each field of the JSON payloads. `follow` takes the columns from the first records.
    #[arg(long, conflicts_with_all = ["json", "raw"])]
    csv: bool,
    #[command(flatten)]
    target: Target,
}

/// Records to read.
#[derive(Debug, Clone)]
struct Range {
    /// True if the last record of each topic comes first.
    has_last: bool,
    /// First record and end, as the command `read` takes them; `None` for only the last records.
    between: Option<(Value, Value)>,
    follows: bool,
    /// True if the range has no end, and so also has the records that wait in the outbox.
    is_open: bool,
}

/// Connection that reads pages of records.
struct Pages<'l> {
    control: Control,
    listing: &'l Last,
    /// Number of records that are still wanted.
    left: u64,
    /// Number of records that the user may not read.
    hidden: u64,
}

impl Append {
    pub(super) fn run(&self, channel: &Channel) -> anyhow::Result<()> {
        let mut control = Control::connect(&self.target, channel)?;
        let mut sequence = self.seq;
        let mut append = |payloads: Vec<String>| {
            let Self { name, topic, producer, epoch, .. } = self;
            let fields = json!({
                "name": name, "payloads": payloads, "topic": topic,
                "producer": producer, "sequence": sequence, "epoch": epoch,
            });
            sequence = sequence.map(|number| number.saturating_add(payloads.len() as u64));
            control::print(&self.target, &control.ask("append", &fields)?, |data| {
                show::rows(&data["offsets"])
                    .map(|offset| if offset.is_null() { "duplicate\n".to_owned() } else { format!("{offset}\n") })
                    .collect()
            })
        };
        let mut payloads: Vec<String> =
            self.payloads.iter().chain(&self.message).map(|one| STANDARD.encode(one)).collect();
        let mut input = BufReader::with_capacity(INPUT_BYTES, stdin());
        let mut line = Vec::new();
        let reads = payloads.is_empty();
        while reads && input.read_until(b'\n', &mut line)? > 0 {
            payloads.push(STANDARD.encode(line.strip_suffix(b"\n").unwrap_or(&line)));
            line.clear();
            if !input.buffer().contains(&b'\n') {
                append(std::mem::take(&mut payloads))?;
            }
        }
        if !reads {
            append(payloads)?;
        }
        control.end()
    }
}

impl Read {
    pub(super) fn run(&self, channel: &Channel, follows: bool) -> anyhow::Result<()> {
        anyhow::ensure!(!follows || self.to.is_none(), "`follow` has no end: use `read` with --to");
        let from = self.from.as_deref().unwrap_or(if follows { "latest" } else { "earliest" });
        let has_last = from == "last";
        anyhow::ensure!(!has_last || self.to.is_none(), "--from last shows the present state: leave out --to");
        let from = if has_last { "latest" } else { from };
        let between = (follows || !has_last).then(|| (json!(from), json!(self.to)));
        self.listing.print(channel, Range { has_last, between, follows, is_open: self.to.is_none() })
    }
}

impl Pages<'_> {
    /// Calls `each` with each page of records. Replaces the ends of the range with their offsets, so that a second call
    /// reads the same records.
    fn read(&mut self, range: &mut Range, mut each: impl FnMut(&Value) -> anyhow::Result<()>) -> anyhow::Result<()> {
        self.left = self.listing.max.unwrap_or(u64::MAX);
        self.hidden = 0;
        // Place among the provisional records. The field is left out until there are any: older brokers refuse it.
        let mut provisional = None;
        if let Some((from, _)) = &mut range.between {
            // An empty range, whose answer has the offset of the start.
            let mut page = self.ask("read", json!({"from": from, "to": 0}))?;
            provisional = (range.is_open && page["has_provisional"] == true && *from == "latest").then(|| from.clone());
            *from = page["next"].take();
        }
        let mut after = Value::Null;
        while range.has_last && self.left > 0 {
            let mut page = self.ask("readLast", json!({"after": after}))?;
            each(&page)?;
            if page["is_complete"] == true {
                break;
            }
            after = page["after"].take();
        }
        let Some((from, to)) = &mut range.between else { return Ok(()) };
        let mut next = from.clone();
        while self.left > 0 {
            let mut fields = json!({"from": next, "to": to, "wait": range.follows});
            if let Some(place) = &provisional {
                fields["provisional"] = place.clone();
            }
            let mut page = self.ask("read", fields)?;
            each(&page)?;
            next = page["next"].take();
            let place = match page["provisional"].take() {
                Value::Null => (range.is_open && page["has_provisional"] == true).then(|| json!("earliest")),
                place => Some(place),
            };
            let has_moved = place != provisional;
            provisional = place;
            if !range.follows {
                *to = page["end"].take();
                if next.as_u64() >= to.as_u64() && !has_moved {
                    break;
                }
            }
        }
        Ok(())
    }

    fn ask(&mut self, command: &str, mut fields: Value) -> anyhow::Result<Value> {
        fields["name"] = json!(self.listing.name);
        fields["topic"] = json!(self.listing.topic);
        fields["max"] = self.left.clamp(1, 1_000).into();
        let page = self.control.ask(command, &fields)?;
        self.left = self.left.saturating_sub(show::rows(&page["records"]).count() as u64);
        self.hidden += page["hidden"].as_u64().unwrap_or(0);
        Ok(page)
    }
}

impl Last {
    pub(super) fn run(&self, channel: &Channel) -> anyhow::Result<()> {
        self.print(channel, Range { has_last: true, between: None, follows: false, is_open: false })
    }

    fn print(&self, channel: &Channel, mut range: Range) -> anyhow::Result<()> {
        let mut pages = Pages { control: Control::connect(&self.target, channel)?, listing: self, left: 0, hidden: 0 };
        let mut csv = CsvExport::default();
        let mut has_header = !self.csv;
        if self.csv && !range.follows {
            pages.read(&mut range, |page| add_columns(&mut csv, page))?;
            control::write(&csv.header())?;
            has_header = true;
        }
        pages.read(&mut range, |page| {
            tell_gap(page);
            let mut out = Vec::new();
            if !has_header && page["records"].get(0).is_some() {
                add_columns(&mut csv, page)?;
                out = csv.header();
                has_header = true;
            }
            for record in show::rows(&page["records"]) {
                out.extend(if self.csv { row(&csv, record)? } else { [self.line(record)?, b"\n".into()].concat() });
            }
            control::write(&out)
        })?;
        if pages.hidden > 0 {
            eprintln!(
                "primer: {} records are not shown, because the ACL does not let you read their topics",
                pages.hidden
            );
        }
        pages.control.end()
    }

    fn line(&self, record: &Value) -> anyhow::Result<Vec<u8>> {
        if self.raw {
            return payload(record);
        }
        if self.target.json {
            return Ok(record.to_string().into());
        }
        let payload = record["text"].as_str().map_or_else(|| format!("base64:{}", text(&record["payload"])), plain);
        let time = show::time(&record["time_unix_ms"]);
        let topic = plain(text(&record["topic"]));
        let offset = record["offset"].as_u64().map_or_else(|| "provisional".to_owned(), |offset| offset.to_string());
        Ok(format!("{offset} {time} {topic} {payload}").into())
    }
}

fn payload(record: &Value) -> anyhow::Result<Vec<u8>> {
    Ok(STANDARD.decode(text(&record["payload"]))?)
}

fn add_columns(csv: &mut CsvExport, page: &Value) -> anyhow::Result<()> {
    show::rows(&page["records"]).try_for_each(|record| payload(record).map(|payload| csv.add_columns(&payload)))
}

fn row(csv: &CsvExport, record: &Value) -> anyhow::Result<Vec<u8>> {
    let unix_ms = record["time_unix_ms"].as_u64().unwrap_or(0);
    Ok(csv.row(record["offset"].as_u64(), unix_ms, text(&record["topic"]), &payload(record)?))
}

fn tell_gap(page: &Value) {
    match page["skipped"].as_u64() {
        Some(0) => eprintln!("primer: the offsets jump where the log has gone on without a lost disk"),
        Some(count) => eprintln!("primer: {count} records are missing: removed, damaged, or at a node out of reach"),
        None => {}
    }
}
