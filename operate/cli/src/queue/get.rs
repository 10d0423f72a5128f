//! `primer queue get`: consumes messages. Printed messages are acknowledged unless `--nack` or `--reject` is given.

use std::{
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::bail;
use base64::{Engine, engine::general_purpose::STANDARD};
use clap::Args;
use primer_mqtt::codec::properties::PropertiesBuf;
use primer_mqtt::{
    ReasonCode,
    codec::packet::{PacketId, QoS, SubscribeOptions},
};
use serde::Serialize;

use super::QueueNameArgs;
use crate::{
    control::{
        TargetArgs,
        client::{ControlClient, ReceivedMessage},
        write,
    },
    report, units,
};

/// Receive maximum with `--nack`, when the client holds all messages until the end. Below the usual window of brokers.
const NACKED_MAX: u64 = 500;

/// Options of `primer queue get`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    named: QueueNameArgs,
    /// Maximum number of messages to consume.
    #[arg(short = 'n', long = "count", value_name = "N", default_value_t = 1,
        value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// Consumer group, created if it does not exist. Each group receives every message.
    #[arg(short, long, default_value = "default")]
    group: String,
    /// How long to wait for each message, such as 500ms or 5m (plain numbers are seconds).
    #[arg(short, long, value_name = "TIME", value_parser = units::time, default_value = "1")]
    wait: Duration,
    /// Acknowledge the printed messages, which removes them from the queue for this group (default).
    #[arg(long, conflicts_with_all = ["nack", "reject"])]
    ack: bool,
    /// Return the printed messages to the queue for redelivery.
    #[arg(long, conflicts_with = "reject")]
    nack: bool,
    /// Reject the printed messages, which moves them to the dead-letter queue.
    #[arg(long)]
    reject: bool,
    /// Print the topic and headers before each payload.
    #[arg(short, long)]
    verbose: bool,
    #[command(flatten)]
    target: TargetArgs,
}

/// Message that has not been answered.
struct UnackedMessage {
    packet_id: Option<PacketId>,
    /// Topic for the answer, if the group acknowledges explicitly.
    answer_topic: Option<String>,
}

impl GetArgs {
    /// Returns the answer as the reason code of a PUBACK, and as the word of an explicit acknowledgement.
    const fn answer(&self) -> (ReasonCode, &'static str) {
        match (self.nack, self.reject) {
            (true, _) => (ReasonCode::UNSPECIFIED_ERROR, "nack"),
            (_, true) => (ReasonCode::PAYLOAD_FORMAT_INVALID, "reject"),
            _ => (ReasonCode::SUCCESS, "ack"),
        }
    }
}

pub(super) fn run(get: &GetArgs) -> anyhow::Result<ExitCode> {
    if get.nack && get.count > NACKED_MAX {
        bail!("`--count` must be at most {NACKED_MAX} with `--nack`, got {}", get.count);
    }
    // A message that is nacked immediately would be redelivered, so `--nack` holds them all until the end.
    let window = if get.nack { u16::try_from(get.count)? } else { 1 };
    let mut client = ControlClient::connect(&get.target, Some(window))?;
    let filter = format!("$share/{}/{}", get.group, address(&get.named.name()));
    client.subscribe(&filter, SubscribeOptions::from_qos(QoS::AtLeastOnce))?;
    let mut held: Vec<UnackedMessage> = Vec::new();
    let mut got = 0;
    while got < get.count {
        let Some(mut arrived) = client.next(Instant::now() + get.wait)? else { break };
        if let Some(original) = take_header(&mut arrived, "primer-topic") {
            arrived.topic = original;
        }
        held.push(UnackedMessage {
            packet_id: arrived.packet_id,
            answer_topic: take_header(&mut arrived, "primer-ack"),
        });
        got += 1;
        if get.target.json {
            let before = if got == 1 { '[' } else { ',' };
            write(format!("{before}{}", serde_json::to_string(&JsonMessage::of(&arrived))?).as_bytes())?;
        } else {
            write(&text(&arrived, get.verbose))?;
        }
        // Each acknowledgment lets the broker send another message. Hold back the last one to avoid receiving an extra
        // message.
        if !get.nack && got < get.count {
            answer(&mut client, get, &mut held)?;
        }
    }
    if get.target.json {
        write(if got == 0 { b"[]\n" } else { b"]\n" })?;
    }
    client.unsubscribe(&filter)?;
    answer(&mut client, get, &mut held)?;
    client.disconnect()?;
    if got == 0 {
        report::note(format!("no message received within {}", units::span(units::millis(get.wait))));
        return Ok(ExitCode::FAILURE);
    }
    Ok(ExitCode::SUCCESS)
}

/// Answers all held messages as the options say.
fn answer(client: &mut ControlClient, get: &GetArgs, held: &mut Vec<UnackedMessage>) -> anyhow::Result<()> {
    let (reason, word) = get.answer();
    for UnackedMessage { packet_id, answer_topic } in held.drain(..) {
        if let Some(id) = packet_id {
            client.acknowledge(id, if answer_topic.is_some() { ReasonCode::SUCCESS } else { reason })?;
        }
        if let Some(topic) = answer_topic {
            client.publish(&topic, &PropertiesBuf::new(), word.as_bytes())?;
        }
    }
    client.await_acks()
}

/// Removes a header that the broker has added, and returns the value.
fn take_header(arrived: &mut ReceivedMessage, name: &str) -> Option<String> {
    let index = arrived.headers.iter().position(|(known, _)| known == name)?;
    Some(arrived.headers.remove(index).1)
}

fn address(name: &str) -> String {
    if name.starts_with(super::DEAD) { name.to_owned() } else { format!("$queue/{name}") }
}

fn text(arrived: &ReceivedMessage, verbose: bool) -> Vec<u8> {
    let mut out = Vec::new();
    if verbose {
        let mut head = format!("{}\n", arrived.topic);
        if let Some(content_type) = &arrived.content_type {
            head.push_str(&format!("content-type: {content_type}\n"));
        }
        arrived.headers.iter().for_each(|(name, value)| head.push_str(&format!("{name}: {value}\n")));
        head.push('\n');
        out.extend_from_slice(head.as_bytes());
    }
    out.extend_from_slice(&arrived.payload);
    out.push(b'\n');
    out
}

/// Message as `--json` prints it.
#[derive(Serialize)]
struct JsonMessage<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    headers: &'a [(String, String)],
    payload: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<&'a str>,
    topic: &'a str,
}

impl<'a> JsonMessage<'a> {
    fn of(arrived: &'a ReceivedMessage) -> Self {
        Self {
            content_type: arrived.content_type.as_deref(),
            headers: &arrived.headers,
            payload: STANDARD.encode(&arrived.payload),
            text: std::str::from_utf8(&arrived.payload).ok(),
            topic: &arrived.topic,
        }
    }
}
