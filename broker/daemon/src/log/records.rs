//! `primer log append`, `read` and `follow`.

use std::io::{BufRead, BufReader, stdin};

use base64::{Engine, engine::general_purpose::STANDARD};
use clap::Args;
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
pub(super) struct Append {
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
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(super) struct Read {
    /// Name of the log.
    name: String,
    /// First record: earliest, latest, an offset, a time in UTC such as 2026-12-01, or an age such as 1h [default:
    /// earliest; for `follow`, latest].
    #[arg(long, value_name = "START")]
    from: Option<String>,
    /// Stop before this record.
    #[arg(long, value_name = "START")]
    to: Option<String>,
    /// Stop after this many records.
    #[arg(short = 'n', long, value_name = "N")]
    max: Option<u64>,
    /// Print only the payloads, as they are, each on a line.
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    #[command(flatten)]
    target: Target,
}

impl Append {
    pub(super) fn run(&self, channel: &Channel) -> anyhow::Result<()> {
        let (mut control, mut sequence) = (Control::connect(&self.target, channel)?, self.seq);
        let mut append = |payloads: Vec<String>| {
            let Self { name, topic, producer, .. } = self;
            let fields =
                json!({"name": name, "payloads": payloads, "topic": topic, "producer": producer, "sequence": sequence});
            sequence = sequence.map(|number| number.saturating_add(payloads.len() as u64));
            control::print(&self.target, &control.ask("append", &fields)?, |data| {
                show::rows(&data["offsets"])
                    .map(|offset| if offset.is_null() { "duplicate\n".to_owned() } else { format!("{offset}\n") })
                    .collect()
            })
        };
        let mut payloads: Vec<String> =
            self.payloads.iter().chain(&self.message).map(|one| STANDARD.encode(one)).collect();
        let (mut input, mut line, reads) =
            (BufReader::with_capacity(INPUT_BYTES, stdin()), Vec::new(), payloads.is_empty());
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
        let (mut control, mut left) = (Control::connect(&self.target, channel)?, self.max.unwrap_or(u64::MAX));
        let from = self.from.as_deref().unwrap_or(if follows { "latest" } else { "earliest" });
        let mut fields = json!({"name": self.name, "from": from, "to": self.to, "wait": follows});
        while left > 0 {
            fields["max"] = left.min(1_000).into();
            let (page, mut out) = (control.ask("read", &fields)?, Vec::new());
            match page["skipped"].as_u64() {
                Some(0) => eprintln!("primer: the offsets jump where an operator has accepted a loss"),
                Some(count) => eprintln!("primer: {count} records are gone, by retention or damage"),
                None => {}
            }
            for record in show::rows(&page["records"]) {
                out.extend(self.line(record)?.into_iter().chain(*b"\n"));
                left = left.saturating_sub(1);
            }
            control::write(&out)?;
            fields["from"] = page["next"].clone();
            if !follows {
                fields["to"] = page["end"].clone();
                if page["next"].as_u64() >= page["end"].as_u64() || out.is_empty() {
                    break;
                }
            }
        }
        control.end()
    }

    fn line(&self, record: &Value) -> anyhow::Result<Vec<u8>> {
        if self.raw {
            return Ok(STANDARD.decode(text(&record["payload"]))?);
        }
        if self.target.json {
            return Ok(record.to_string().into());
        }
        let payload = record["text"].as_str().map_or_else(|| format!("base64:{}", text(&record["payload"])), plain);
        let (time, topic) = (show::time(&record["time_unix_ms"]), plain(text(&record["topic"])));
        Ok(format!("{} {time} {topic} {payload}", record["offset"]).into())
    }
}
