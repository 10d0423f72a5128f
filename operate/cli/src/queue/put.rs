//! `primer queue put`: publishes messages to a queue at QoS 1. Every acknowledged message is in the queue.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read},
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context, bail};
use clap::Args;
use primer_core::topic::check_topic;
use primer_diagnostic::Diagnostic;
use primer_mqtt::codec::properties::{PropertiesBuf, Property};
use serde::Serialize;

use super::show;
use crate::{
    control::{TargetArgs, client::ControlClient, print},
    units,
};

/// Options of `primer queue put`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct PutArgs {
    /// Queue name. The queue is created if it does not exist.
    #[arg(value_name = "QUEUE")]
    name: String,
    /// Payloads to send, one message each.
    #[arg(value_name = "PAYLOAD", conflicts_with_all = ["messages", "file", "lines"], allow_negative_numbers = true)]
    payloads: Vec<String>,
    /// Payload to send, as in `primer pub`. Can be repeated.
    #[arg(short, long = "message", value_name = "TEXT", conflicts_with_all = ["file", "lines"])]
    messages: Vec<String>,
    /// Send the contents of a file as one message, or of standard input with `-`.
    #[arg(short, long, value_name = "FILE", conflicts_with = "lines")]
    file: Option<PathBuf>,
    /// Send each line of standard input as a separate message.
    #[arg(short, long)]
    lines: bool,
    /// Priority from 0 to 9. Higher priorities are delivered first.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=9))]
    priority: Option<u8>,
    /// Ordering key, for groups that deliver messages with the same key in order.
    #[arg(long, value_name = "TEXT")]
    key: Option<String>,
    /// Message ID, used for deduplication if the queue has a --dedupe-window.
    #[arg(long, value_name = "TEXT", conflicts_with = "lines")]
    id: Option<String>,
    /// Delay before the message is delivered, such as 500ms, 5m or 2h (plain numbers are seconds).
    #[arg(long, value_name = "TIME", value_parser = units::time)]
    delay: Option<Duration>,
    /// Time after which the message expires, rounded up to whole seconds.
    #[arg(long, value_name = "TIME", value_parser = units::time)]
    ttl: Option<Duration>,
    /// Message header (MQTT user property). Can be repeated.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = header)]
    headers: Vec<(String, String)>,
    /// Content type of the payload, such as application/json.
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// Topic shown to consumers [default: $queue/QUEUE].
    #[arg(short, long, value_name = "TOPIC")]
    topic: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

fn header(text: &str) -> Result<(String, String), String> {
    let (name, value) =
        text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("must have the form NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Publisher of the messages, one after another.
struct QueuePublisher {
    client: ControlClient,
    topic: String,
    properties: PropertiesBuf,
    sent: usize,
}

/// Result of the command.
#[derive(Serialize)]
struct PutResult<'p> {
    name: &'p str,
    messages: u64,
}

pub(super) fn run(put: &PutArgs) -> anyhow::Result<()> {
    let properties = properties(put)?;
    let client = ControlClient::connect(&put.target, None)?;
    let topic = format!("$queue/{}", put.name);
    let mut putting = QueuePublisher { client, topic, properties, sent: 0 };
    let result = send(put, &mut putting).and_then(|()| putting.client.await_acks());
    let taken = putting.sent - putting.client.pending_publishes();
    if let Err(error) = result {
        let before = if putting.sent > 1 { format!(" ({taken} already accepted)") } else { String::new() };
        return Err(error.context(format!("failed to add message to queue {:?}{before}", put.name)));
    }
    putting.client.disconnect()?;
    print(&put.target, &PutResult { name: &put.name, messages: taken as u64 }, |taken| {
        format!("added {} to queue {:?}\n", show::messages(taken.messages), taken.name)
    })
}

fn send(put: &PutArgs, putting: &mut QueuePublisher) -> anyhow::Result<()> {
    let given = [&put.payloads[..], &put.messages].concat();
    if !given.is_empty() {
        return given.iter().try_for_each(|message| putting.publish(message.as_bytes()));
    }
    if put.lines {
        let mut input = BufReader::new(io::stdin().lock());
        let mut line = Vec::new();
        while input.read_until(b'\n', &mut line).context("failed to read standard input")? > 0 {
            let end = line.strip_suffix(b"\n").unwrap_or(&line);
            putting.publish(end.strip_suffix(b"\r").unwrap_or(end))?;
            line.clear();
        }
        return Ok(());
    }
    let mut payload = Vec::new();
    match put.file.as_ref().filter(|file| file.as_os_str() != "-") {
        Some(path) => {
            let file = File::open(path).and_then(|mut file| file.read_to_end(&mut payload));
            file.with_context(|| format!("failed to read {}", path.display()))?;
        }
        None => {
            io::stdin().lock().read_to_end(&mut payload).context("failed to read standard input")?;
        }
    }
    putting.publish(&payload)
}

impl QueuePublisher {
    fn publish(&mut self, payload: &[u8]) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.client.has_acks(),
            Diagnostic::new("broker cannot acknowledge messages because `mqtt.max_qos` is 0")
                .with_hint("raise `mqtt.max_qos`, or use `primer pub` instead")
        );
        self.client.publish(&self.topic, &self.properties, payload)?;
        self.sent += 1;
        Ok(())
    }
}

fn properties(put: &PutArgs) -> anyhow::Result<PropertiesBuf> {
    let mut all = PropertiesBuf::new();
    let mut all_added = true;
    let mut add = |property: Property<'_>| all_added &= all.push(&property);
    if let Some(ttl) = put.ttl {
        let seconds = u32::try_from(ttl.as_millis().div_ceil(1000)).unwrap_or(u32::MAX);
        if seconds == 0 {
            bail!("`--ttl` must be at least 1 second");
        }
        add(Property::MessageExpiry(seconds));
    }
    if let Some(topic) = &put.topic
        && let Err(why) = check_topic(topic)
    {
        bail!("invalid value {topic:?} for `--topic`: {why}");
    }
    if let Some(content_type) = &put.content_type {
        add(Property::ContentType(content_type));
    }
    let priority = put.priority.map(|priority| priority.to_string());
    let delay = put.delay.map(|delay| units::millis(delay).to_string());
    for (name, value) in [
        ("primer-topic", &put.topic),
        ("primer-priority", &priority),
        ("primer-key", &put.key),
        ("primer-id", &put.id),
        ("primer-delay-ms", &delay),
    ] {
        if let Some(value) = value {
            add(Property::UserProperty(name, value));
        }
    }
    put.headers.iter().for_each(|(name, value)| add(Property::UserProperty(name, value)));
    if !all_added {
        bail!("headers, key, ID and content type must each be at most 65,535 bytes");
    }
    Ok(all)
}
