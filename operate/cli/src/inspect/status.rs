//! `primer status`: a one-screen summary of a site, with an exit code that reflects the alarms.

use std::process::ExitCode;

use primer_bridge::commands::ListBridges;
use primer_inspect::commands::GetOverview;
use serde_json::json;

use super::{hints, top_pages};
use crate::{
    bridge,
    control::{self, ControlConnection, TargetArgs},
};

/// Maximum number of queues to show, longest first.
const QUEUES_MAX: usize = 8;

pub(crate) fn run(target: &TargetArgs) -> anyhow::Result<ExitCode> {
    let mut control = ControlConnection::open(target)?;
    let mut all = control.call(&GetOverview { sort: None, filter: None, limit: Some(QUEUES_MAX), node: None })?;
    let bridges = control.call(&ListBridges { node: None })?.bridges;
    control.end()?;
    hints::add_address(&mut all.alarms, target);
    let is_healthy = all.alarms.is_empty() && all.missing.is_empty();
    let status = json!({
        "is_healthy": is_healthy,
        "alarms": all.alarms,
        "nodes": all.nodes,
        "missing": all.missing,
        "queues": all.queues,
        "bridges": bridges,
    });
    control::print(target, &status, |_| {
        let verdict = if is_healthy {
            "No active alarms.\n".to_owned()
        } else {
            all.alarms.iter().map(top_pages::alarm).collect()
        };
        let mut parts = vec![verdict, top_pages::summary(&all)];
        parts.extend(Some(top_pages::disks(&all)).filter(|lines| !lines.is_empty()));
        parts.extend((!all.queues.is_empty()).then(|| top_pages::queues(&all)));
        parts.extend((!bridges.is_empty()).then(|| bridge::show::list(&bridges)));
        parts.join("\n")
    })?;
    Ok(control::exit_code(!is_healthy))
}
