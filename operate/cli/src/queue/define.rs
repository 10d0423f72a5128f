//! Command-line options for the definition of a queue.

use std::time::Duration;

use anyhow::Context;
use clap::{Args, ValueEnum};
use primer::{Copies, KeyOf, frontend::DefinitionChanges};
use primer_core::quantity::size;
use serde::Serialize;

use crate::{
    consumers::Consumers,
    units::{self, Span, key, time_or_never},
};

/// Policy for new messages when a queue is at its high watermark.
#[derive(Debug, Clone, Copy, ValueEnum, Serialize)]
#[serde(rename_all = "snake_case")]
enum Overflow {
    /// Refuse a push, but drop the oldest messages for one that comes by a binding or a rule on topics.
    Auto,
    /// Refuse new messages with an error for the publisher.
    Reject,
    /// Drop the oldest messages, lowest priority first, and count them.
    DropOldest,
    /// Move the oldest messages to the dead letters, lowest priority first.
    DeadLetter,
}

/// Moment at which a queue has accepted a message.
#[derive(Debug, Clone, Copy, ValueEnum, Serialize)]
#[serde(rename_all = "snake_case")]
enum Sync {
    /// At once. The message is in memory only and is lost when the broker ends.
    Memory,
    /// At once. The message is written to the disk soon after.
    Never,
    /// Once the message is on the disk.
    Group,
}

/// Options for the definition of a queue.
#[derive(Debug, Args)]
pub(super) struct Define {
    /// Maximum number of messages in the queue (default: as many as the disk has room for).
    #[arg(long, value_name = "N")]
    max_messages: Option<u64>,
    /// Maximum size of all messages in the queue (default: no limit but the disk's).
    #[arg(long, value_name = "SIZE", value_parser = size)]
    max_bytes: Option<u64>,
    /// Policy for new messages when the queue is full (default auto).
    #[arg(long, value_enum)]
    overflow: Option<Overflow>,
    /// Time after which a message expires, or `never` (default).
    #[arg(long, value_name = "TIME", value_parser = time_or_never)]
    ttl: Option<Span>,
    /// Time for which a consumer may work on a message before another consumer gets it, or `never` (default) for as
    /// long as the consumer is connected.
    #[arg(long, value_name = "TIME", value_parser = time_or_never)]
    lease: Option<Span>,
    /// Number of failed deliveries to one group after which a message goes to the dead letters; 0 for no limit (default
    /// 20).
    #[arg(long, value_name = "N")]
    max_deliveries: Option<u32>,
    #[command(flatten)]
    consumers: Consumers,
    /// Delay before a failed message is delivered again, or `auto` (default) for one that doubles up to 10m.
    #[arg(long, value_name = "TIME", value_parser = units::time_or_auto)]
    retry_delay: Option<Span>,
    /// Time for which duplicates are detected by their message identifiers; 0 for no detection (default 0).
    #[arg(long, value_name = "TIME", value_parser = units::time)]
    dedupe_window: Option<Duration>,
    /// Time after which a group without consumers is deleted, or `never` (default 30d).
    #[arg(long, value_name = "TIME", value_parser = time_or_never)]
    group_expiry: Option<Span>,
    /// Priority of messages that set none, 0 to 9 (default 4).
    #[arg(long, value_name = "N")]
    default_priority: Option<u8>,
    /// Deliver each message to a group at most once, instead of at least once (default false).
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    at_most_once: Option<bool>,
    /// Deliver messages with the same key in order, to one consumer of a group (default false).
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    by_key: Option<bool>,
    /// Key of messages that set none: `nothing` (default), `topic`, `publisher`, or `property:NAME` for a header.
    #[arg(long, value_name = "KEY", value_parser = key)]
    key_of: Option<KeyOf>,
    /// Moment at which a broker with a data directory has accepted a message (default group).
    #[arg(long, value_enum)]
    sync: Option<Sync>,
    /// Topic filter whose messages the queue also receives; may be given several times. `update` replaces all filters
    /// of the queue; --definition '{"bind":[]}' removes them.
    #[arg(long, value_name = "FILTER")]
    bind: Vec<String>,
    /// In a cluster, keep a separate queue at each node, without copies (default false).
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    local: Option<bool>,
    /// Number of nodes that hold the queue, or `all` (default: as the cluster).
    #[arg(long, value_name = "N", value_parser = copies)]
    copies: Option<Copies>,
    /// Policy while too few nodes answer for the copies (default: as the cluster).
    #[arg(long, value_name = "POLICY", value_parser = ["accept", "wait", "reject"])]
    short: Option<String>,
    /// Moment at which a copy counts: in memory, or after a group commit (default: as the cluster).
    #[arg(long, value_name = "WHEN", value_parser = ["never", "group"])]
    copy_sync: Option<String>,
    /// Definition as JSON, such as '{"messages_max": 1000}'. The other options take precedence.
    #[arg(long, value_name = "JSON")]
    definition: Option<String>,
}

fn copies(text: &str) -> Result<Copies, &'static str> {
    match text {
        "all" => Ok(Copies::All),
        _ => text.parse().map(Copies::Nodes).map_err(|_| "expected a number of nodes, or `all`"),
    }
}

impl Define {
    /// Returns the fields of the definition that the options give.
    pub(super) fn changes(self) -> anyhow::Result<DefinitionChanges> {
        let json = self.definition.as_deref().unwrap_or("{}");
        let mut changes: DefinitionChanges = serde_json::from_str(json).context("--definition takes a JSON object")?;
        self.consumers.add_to(&mut changes)?;
        changes.set("messages_max", self.max_messages);
        changes.set("bytes_max", self.max_bytes);
        changes.set("overflow", self.overflow);
        changes.set("ttl_ms", self.ttl);
        changes.set("lease_ms", self.lease);
        changes.set("deliveries_max", self.max_deliveries);
        changes.set("retry_delay_ms", self.retry_delay);
        changes.set("dedupe_window_ms", self.dedupe_window.map(units::millis));
        changes.set("group_expiry_ms", self.group_expiry);
        changes.set("priority", self.default_priority);
        changes.set("at_most_once", self.at_most_once);
        changes.set("by_key", self.by_key);
        changes.set("key", self.key_of);
        changes.set("local", self.local);
        changes.set("copies", self.copies);
        changes.set("short", self.short);
        changes.set("copy_sync", self.copy_sync);
        changes.set("sync", self.sync);
        changes.set("bind", (!self.bind.is_empty()).then_some(self.bind));
        Ok(changes)
    }
}
