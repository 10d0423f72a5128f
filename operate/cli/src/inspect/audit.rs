//! `primer audit`: shows a running broker's audit trail.

use std::{collections::BTreeSet, process::ExitCode};

use clap::Args;
use primer_broker::diagnostics::model::{AuditEntry, AuditKind};
use primer_inspect::commands::ListAudit;
use serde::Deserialize;
use serde_json::json;

use crate::{
    control::{ControlConnection, TargetArgs, print},
    report,
    table::{Align, TextTable},
};

/// Number of entries that one command asks for.
const PAGE: usize = 500;

/// Options of `primer audit`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct AuditArgs {
    /// Only show entries of this kind.
    #[arg(long, value_parser = ["change", "sign_in", "refusal"])]
    kind: Option<String>,
    /// Only show entries for this user or API key.
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    /// Only include this node instead of the whole cluster.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Number of most recent entries to show.
    #[arg(short = 'n', long = "count", value_name = "N", default_value_t = 50)]
    limit: usize,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(audit: &AuditArgs) -> anyhow::Result<ExitCode> {
    let mut control = ControlConnection::open(&audit.target)?;
    let kind = Option::<AuditKind>::deserialize(json!(audit.kind))?;
    let mut entries = Vec::new();
    let mut missing = BTreeSet::new();
    for skip in (0..audit.limit).step_by(PAGE) {
        let limit = Some(PAGE.min(audit.limit - skip));
        let page = control.call(&ListAudit {
            kind,
            user: audit.by.clone(),
            node: audit.node.clone(),
            skip: Some(skip),
            limit,
        })?;
        missing.extend(page.missing);
        if page.entries.is_empty() {
            break;
        }
        entries.extend(page.entries);
    }
    print(&audit.target, &json!({"entries": entries, "missing": missing}), |_| text(&entries))?;
    for node in &missing {
        report::warning(format!("no response from node {node:?}; its sign-ins and denied requests are not shown"));
    }
    control.end()?;
    Ok(ExitCode::SUCCESS)
}

/// Returns a table with the newest entry at its end.
fn text(entries: &[AuditEntry]) -> String {
    let mut table =
        TextTable::new(&["TIME", "NODE", "KIND", "USER", "ADDRESS", "EVENT"].map(|title| (title, Align::Left)));
    for AuditEntry { unix_ms, kind, node, user, client, from, what, count } in entries.iter().rev() {
        let time = jiff::Timestamp::from_second((unix_ms / 1_000).cast_signed()).unwrap_or_default();
        let kind = json!(kind).as_str().unwrap_or_default().to_owned();
        let who = user.clone().unwrap_or_else(|| format!("client {client}"));
        let times = if *count > 1 { format!("{count} × ") } else { String::new() };
        table.row(vec![time.to_string(), node.clone(), kind, who, from.to_string(), format!("{times}{what}")]);
    }
    table.print(None)
}
