//! `primer rule state`: shows or deletes a rule's stored state.

use clap::Args;
use primer_mapping::commands::{GetState, ResetState, StateEntries};

use crate::{
    confirmation::DestructiveArgs,
    control::{TargetArgs, missing_nodes, show},
    table::{Align, TextTable, plain, terminal_width},
    units,
};

/// Options of `primer rule state`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct StateArgs {
    /// Rule ID.
    rule: String,
    /// Delete the state instead of showing it.
    #[arg(long)]
    reset: bool,
    /// Use one node instead of the whole cluster.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

pub(super) fn run(destructive: DestructiveArgs<StateArgs>) -> anyhow::Result<()> {
    let question = |args: &StateArgs| format!("Delete all state of rule {:?}?", args.rule);
    let args = if destructive.options.reset { destructive.confirm(question)? } else { destructive.options };
    let rule = args.rule.clone();
    let node = args.node.clone();
    if args.reset {
        return show(&args.target, &ResetState { rule, node }, |cleared| {
            let entries = match cleared.entries {
                1 => "1 entry".to_owned(),
                count => format!("{} entries", units::count(count as u64)),
            };
            format!("reset state of rule {:?} ({entries} deleted)\n{}", args.rule, missing_nodes(&cleared.missing))
        });
    }
    show(&args.target, &GetState { rule, node }, |state| {
        format!("{}{}{}", entries(state), skipped(state), missing_nodes(&state.missing))
    })
}

fn skipped(state: &StateEntries) -> String {
    match state.skipped {
        0 => String::new(),
        count => format!("entries omitted (response size limit): {count}\n"),
    }
}

fn entries(state: &StateEntries) -> String {
    if state.other_nodes.values().any(|entries| !entries.is_empty()) {
        return entries_by_node(state);
    }
    if state.entries.is_empty() && state.skipped == 0 {
        return "no stored state\n".to_owned();
    }
    let mut table = TextTable::new(&[("KEY", Align::Left), ("VALUE", Align::Left)]);
    for (key, value) in &state.entries {
        table.row(vec![plain(key), plain(&value.to_string())]);
    }
    table.print(terminal_width())
}

fn entries_by_node(state: &StateEntries) -> String {
    let mut table = TextTable::new(&[("NODE", Align::Left), ("KEY", Align::Left), ("VALUE", Align::Left)]);
    for (node, entries) in std::iter::once((&state.node, &state.entries)).chain(&state.other_nodes) {
        for (key, value) in entries {
            table.row(vec![plain(node), plain(key), plain(&value.to_string())]);
        }
    }
    table.print(terminal_width())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn oversized_entry_is_reported_as_omitted() {
        let state = serde_json::from_value(json!({"entries": {}, "left_out": 1, "bytes": 9})).unwrap();
        assert!(!entries(&state).contains("no stored state"));
        assert_eq!(skipped(&state), "entries omitted (response size limit): 1\n");
    }

    #[test]
    fn state_entries_are_formatted_as_table() {
        let state = |entries| serde_json::from_value(json!({"entries": entries, "left_out": 0, "bytes": 9})).unwrap();
        assert_eq!(entries(&state(json!({}))), "no stored state\n");
        let data = state(json!({"alarm/boiler": true, "n": {"a": 1}}));
        assert_eq!(entries(&data), "KEY           VALUE\nalarm/boiler  true\nn             {\"a\":1}\n");
    }
}
