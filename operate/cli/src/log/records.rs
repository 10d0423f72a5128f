//! `primer log append`, `read`, `follow` and `last`.

use std::io::{BufRead, BufReader, stdin};

use base64::{Engine, engine::general_purpose::STANDARD};
use clap::Args;
use primer::frontend::command::logs::{
    AppendRecords, LogPosition, LogRecord, LogRecords, ReadLastRecords, ReadRecords,
};
use primer_diagnostic::Diagnostic;
use primer_dump::CsvExport;

use super::show;
use crate::{
    control::{self, ControlConnection, TargetArgs},
    report,
    table::plain,
};

/// Bytes of standard input that are read at a time, and so share a commit.
const INPUT_BYTES: usize = 16 << 10;

/// Maximum number of records in one request.
const PAGE: usize = 1_000;

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct AppendArgs {
    /// Log name.
    name: String,
    /// Payloads to append. If omitted, each line of standard input becomes a record.
    #[arg(value_name = "PAYLOAD", allow_negative_numbers = true)]
    payloads: Vec<String>,
    /// Payload to append, as in `primer pub`.
    #[arg(short, long, conflicts_with = "payloads")]
    message: Option<String>,
    /// Topic of the records [default: $log/NAME].
    #[arg(short, long)]
    topic: Option<String>,
    /// Producer name, used to deduplicate retried records.
    #[arg(long, requires = "seq")]
    producer: Option<String>,
    /// Sequence number of the first record.
    #[arg(long, requires = "producer", value_name = "N")]
    seq: Option<u64>,
    /// Producer epoch. Use a new value whenever the sequence numbers restart.
    #[arg(long, requires = "producer", value_name = "TEXT")]
    epoch: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ReadArgs {
    /// Where to start: `earliest`, `latest`, an offset, a UTC timestamp such as 2026-12-01, or an age such as 1h.
    /// `last` starts with the latest record for each topic [default: earliest for `read`, latest for `follow`].
    #[arg(long, value_name = "START")]
    from: Option<String>,
    /// Stop before this record.
    #[arg(long, value_name = "START")]
    to: Option<String>,
    #[command(flatten)]
    listing: LastArgs,
}

/// Options of `primer log last`, which `read` and `follow` have too.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct LastArgs {
    /// Log name.
    name: String,
    /// Only print records whose topic matches this filter.
    #[arg(short, long, value_name = "FILTER")]
    topic: Option<String>,
    /// Stop after this many records.
    #[arg(short = 'n', long = "count", value_name = "N")]
    max: Option<usize>,
    /// Print only the raw payloads, one per line.
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    /// Print CSV with one column per JSON payload field. `follow` infers the columns from the first records.
    #[arg(long, conflicts_with_all = ["json", "raw"])]
    csv: bool,
    #[command(flatten)]
    target: TargetArgs,
}

/// Records to read.
#[derive(Debug, Clone)]
struct Range {
    /// True if the last record of each topic comes first.
    has_last: bool,
    /// First record and end, as the command `read` takes them; `None` for only the last records.
    between: Option<(LogPosition, Option<LogPosition>)>,
    follows: bool,
    /// True if the range has no end, and so also has the records that wait in the outbox.
    is_open: bool,
}

/// Connection that reads pages of records.
struct RecordPager<'l> {
    control: ControlConnection,
    listing: &'l LastArgs,
    /// Number of records that are still wanted.
    left: usize,
    /// Number of records that the user may not read.
    hidden: u64,
    /// Time range of the first page in milliseconds since 1970, which offsets alone cannot express.
    since_unix_ms: Option<u64>,
    until_unix_ms: Option<u64>,
}

impl AppendArgs {
    pub(super) fn run(self) -> anyhow::Result<()> {
        let Self { name, payloads, message, topic, producer, seq: sequence, epoch, target } = self;
        let mut control = ControlConnection::open(&target)?;
        let mut request = AppendRecords { name, payloads: Vec::new(), topic, producer, sequence, epoch };
        let mut append = |payloads: Vec<String>| {
            request.payloads = payloads;
            let appended = control.call(&request)?;
            request.sequence = request.sequence.map(|number| number.saturating_add(request.payloads.len() as u64));
            let line = |offset: &Option<u64>| offset.map_or("duplicate\n".to_owned(), |offset| format!("{offset}\n"));
            control::print(&target, &appended, |appended| appended.offsets.iter().map(line).collect())
        };
        let mut payloads: Vec<String> =
            payloads.iter().chain(&message).map(|payload| STANDARD.encode(payload)).collect();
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

impl ReadArgs {
    pub(super) fn run(&self, follows: bool) -> anyhow::Result<()> {
        anyhow::ensure!(
            !follows || self.to.is_none(),
            Diagnostic::new("`--to` cannot be used with `follow`")
                .with_hint("use `primer log read` to read a fixed range")
        );
        let from = self.from.as_deref().unwrap_or(if follows { "latest" } else { "earliest" });
        let has_last = from == "last";
        anyhow::ensure!(!has_last || self.to.is_none(), "`--to` cannot be used with `--from last`");
        let from = if has_last { "latest" } else { from };
        let to = self.to.clone().map(LogPosition::Text);
        let between = (follows || !has_last).then(|| (LogPosition::Text(from.to_owned()), to));
        self.listing.print(Range { has_last, between, follows, is_open: self.to.is_none() })
    }
}

impl RecordPager<'_> {
    /// Calls `each` with the records of each page, and with the size of a gap that the page has crossed. Replaces the
    /// ends of the range with their offsets, so that a second call reads the same records.
    fn read(
        &mut self,
        range: &mut Range,
        mut each: impl FnMut(&[LogRecord], Option<u64>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.left = self.listing.max.unwrap_or(usize::MAX);
        self.hidden = 0;
        // Cursor into the provisional records, or `None` until there are any.
        let mut provisional = None;
        if let Some((from, _)) = &mut range.between {
            // Request an empty range to resolve the start position to an offset.
            let page = self.page(from.clone(), Some(LogPosition::Offset(0)), false, None)?;
            let is_latest = matches!(from, LogPosition::Text(text) if text == "latest");
            provisional = (range.is_open && page.has_provisional && is_latest).then(|| "latest".to_owned());
            *from = LogPosition::Offset(page.next);
        }
        let mut after = None;
        while range.has_last && self.left > 0 {
            let LastArgs { name, topic, .. } = self.listing;
            let max = Some(self.left.min(PAGE));
            let request = ReadLastRecords { name: name.clone(), topic: topic.clone(), after, max, payload_max: None };
            let page = self.control.call(&request)?;
            self.count(&page.records, page.hidden);
            each(&page.records, None)?;
            if page.is_complete {
                break;
            }
            after = page.after;
        }
        let Some((from, to)) = &mut range.between else { return Ok(()) };
        let mut next = from.clone();
        while self.left > 0 {
            let page = self.page(next, to.clone(), range.follows, provisional.clone())?;
            each(&page.records, page.skipped)?;
            next = LogPosition::Offset(page.next);
            let first_place = (range.is_open && page.has_provisional).then(|| "earliest".to_owned());
            let place = page.provisional.or(first_place);
            let has_moved = place != provisional;
            provisional = place;
            if !range.follows {
                *to = Some(LogPosition::Offset(page.end));
                if page.next >= page.end && !has_moved {
                    break;
                }
            }
        }
        Ok(())
    }

    fn page(
        &mut self,
        from: LogPosition,
        to: Option<LogPosition>,
        wait: bool,
        provisional: Option<String>,
    ) -> anyhow::Result<LogRecords> {
        let page = self.control.call(&ReadRecords {
            name: self.listing.name.clone(),
            topic: self.listing.topic.clone(),
            from: Some(from),
            to,
            since_unix_ms: self.since_unix_ms,
            until_unix_ms: self.until_unix_ms,
            max: Some(self.left.clamp(1, PAGE)),
            wait,
            provisional,
            ..ReadRecords::default()
        })?;
        self.count(&page.records, page.hidden);
        (self.since_unix_ms, self.until_unix_ms) = (page.since_unix_ms, page.until_unix_ms);
        Ok(page)
    }

    const fn count(&mut self, shown: &[LogRecord], hidden: u64) {
        self.left = self.left.saturating_sub(shown.len());
        self.hidden += hidden;
    }
}

impl LastArgs {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        self.print(Range { has_last: true, between: None, follows: false, is_open: false })
    }

    fn print(&self, mut range: Range) -> anyhow::Result<()> {
        let mut pages = RecordPager {
            control: ControlConnection::open(&self.target)?,
            listing: self,
            left: 0,
            hidden: 0,
            since_unix_ms: None,
            until_unix_ms: None,
        };
        let mut csv = CsvExport::default();
        let mut has_header = !self.csv;
        if self.csv && !range.follows {
            pages.read(&mut range, |records, _| add_columns(&mut csv, records))?;
            control::write(&csv.header())?;
            has_header = true;
        }
        pages.read(&mut range, |records, skipped| {
            report_gap(skipped);
            let mut out = Vec::new();
            if !has_header && !records.is_empty() {
                add_columns(&mut csv, records)?;
                out = csv.header();
                has_header = true;
            }
            for record in records {
                out.extend(if self.csv { row(&csv, record)? } else { [self.line(record)?, b"\n".into()].concat() });
            }
            control::write(&out)
        })?;
        if pages.hidden > 0 {
            report::note(format!(
                "{} hidden because you do not have read access to the topic",
                crate::units::count_of(pages.hidden, "record")
            ));
        }
        pages.control.end()
    }

    fn line(&self, record: &LogRecord) -> anyhow::Result<Vec<u8>> {
        if self.raw {
            return payload(record);
        }
        if self.target.json {
            return Ok(serde_json::to_value(record)?.to_string().into());
        }
        let payload = record.text.as_deref().map_or_else(|| format!("base64:{}", record.payload), plain);
        let offset = record.offset.map_or_else(|| "provisional".to_owned(), |offset| offset.to_string());
        Ok(format!("{offset} {} {} {payload}", show::time(record.time_unix_ms), plain(&record.topic)).into())
    }
}

fn payload(record: &LogRecord) -> anyhow::Result<Vec<u8>> {
    Ok(STANDARD.decode(&record.payload)?)
}

fn add_columns(csv: &mut CsvExport, records: &[LogRecord]) -> anyhow::Result<()> {
    records.iter().try_for_each(|record| payload(record).map(|payload| csv.add_columns(&payload)))
}

fn row(csv: &CsvExport, record: &LogRecord) -> anyhow::Result<Vec<u8>> {
    Ok(csv.row(record.offset, record.time_unix_ms, &record.topic, &payload(record)?))
}

fn report_gap(skipped: Option<u64>) {
    match skipped {
        Some(0) => report::note("offsets skip ahead here because the log resumed after a disk was lost"),
        Some(count) => {
            let records = crate::units::count_of(count, "record");
            report::warning(format!("skipped {records} (deleted, corrupt or on an unreachable node)"));
        }
        None => {}
    }
}
