//! Command-line options for the consumers of a queue or a log, as parts of a definition.

use std::collections::BTreeMap;

use clap::Args;
use primer::frontend::DefinitionChanges;
use serde::Serialize;

/// Options for the MQTT consumers of all groups, or of one.
#[derive(Debug, Args)]
pub(crate) struct Consumers {
    /// Number of unacknowledged messages at each consumer, or `auto` (default) for about a second of its work, and
    /// one message with explicit acknowledgements.
    #[arg(long, value_name = "N", value_parser = prefetch)]
    prefetch: Option<Prefetch>,
    /// Consumers answer `ack`, `nack`, `reject` or `extend` with a publish, and PUBACK only means "received" (default
    /// false).
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    explicit_ack: Option<bool>,
    /// Apply --prefetch and --explicit-ack to this group only.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
}

/// Number of messages; `None` for `auto`.
#[derive(Debug, Clone, Copy, Serialize)]
struct Prefetch(Option<u32>);

impl Consumers {
    /// Sets the fields of a definition that the options give.
    pub(crate) fn add_to(&self, changes: &mut DefinitionChanges) -> anyhow::Result<()> {
        let mut of_group = DefinitionChanges::default();
        let given = if self.group.is_some() { &mut of_group } else { &mut *changes };
        given.set("prefetch", self.prefetch);
        given.set("explicit_ack", self.explicit_ack);
        if let Some(group) = &self.group {
            anyhow::ensure!(!of_group.is_empty(), "--group needs --prefetch or --explicit-ack");
            changes.set("groups", Some(BTreeMap::from([(group, of_group)])));
        }
        Ok(())
    }
}

fn prefetch(text: &str) -> Result<Prefetch, String> {
    match text.parse::<u32>() {
        Ok(number @ 1..) => Ok(Prefetch(Some(number))),
        _ if text == "auto" => Ok(Prefetch(None)),
        _ => Err("give a number from 1, or `auto`".to_owned()),
    }
}
