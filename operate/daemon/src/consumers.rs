//! Command-line options for the consumers of a queue or a log, as parts of a definition.

use clap::Args;
use serde_json::{Map, Value, json};

/// Options for the MQTT consumers of all groups, or of one.
#[derive(Debug, Args)]
pub(crate) struct Consumers {
    /// Number of unacknowledged messages at each consumer, or `auto` (default) for about a second of its work.
    #[arg(long, value_name = "N", value_parser = prefetch)]
    prefetch: Option<Value>,
    /// Consumers answer `ack`, `nack`, `reject` or `extend` with a publish, and PUBACK only means "received" (default
    /// false).
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    explicit_ack: Option<bool>,
    /// Apply --prefetch and --explicit-ack to this group only.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
}

impl Consumers {
    /// Returns the fields of a definition that the options set.
    pub(crate) fn fields(&self) -> anyhow::Result<Map<String, Value>> {
        let mut given = Map::new();
        given.extend(self.prefetch.clone().map(|prefetch| ("prefetch".to_owned(), prefetch)));
        given.extend(self.explicit_ack.map(|is_on| ("explicit_ack".to_owned(), is_on.into())));
        let Some(group) = &self.group else { return Ok(given) };
        anyhow::ensure!(!given.is_empty(), "--group needs --prefetch or --explicit-ack");
        Ok(Map::from_iter([("groups".to_owned(), json!({ group: given }))]))
    }
}

fn prefetch(text: &str) -> Result<Value, String> {
    match text.parse::<u32>() {
        Ok(number @ 1..) => Ok(number.into()),
        _ if text == "auto" => Ok(Value::Null),
        _ => Err("give a number from 1, or `auto`".to_owned()),
    }
}
