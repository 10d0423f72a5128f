//! Dry-run message source: each broker rule's most recent messages, replayed to the local rule with the same ID.

use anyhow::{Context, bail};
use primer_diagnostic::Diagnostic;
use primer_mapping::{
    Ruleset,
    commands::{GetHistory, ListRules},
    dry_run::{DryRunInput, DryRunTarget},
    record,
};

use crate::control::{ControlConnection, TargetArgs};

pub(super) fn feed(
    target: &TargetArgs,
    set: &Ruleset,
    only: Option<&str>,
    last: u64,
    take: &mut dyn FnMut(DryRunInput<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut control = ControlConnection::open(target)?;
    let known = control.call(&ListRules { node: None })?;
    let is_known = |id: &str| known.rules.iter().any(|rule| rule.id == id);
    let mut is_asked = false;
    for rule in set.rules().iter().filter(|rule| only.is_none_or(|only| only == rule.id())) {
        let id = rule.id();
        if !is_known(id) {
            let warning = Diagnostic::new(format!("rule {id:?} not found on the broker; skipping it"));
            crate::report::warning(warning.with_hint("use `--live` or `--stdin` to test a new rule"));
            continue;
        }
        is_asked = true;
        let history = control.call(&GetHistory { rule: id.to_owned(), last: Some(usize::try_from(last)?) })?;
        for (number, value) in (1..).zip(&history.messages) {
            let message = record::from_json(value);
            let message = message.with_context(|| format!("invalid message {number} in the history of rule {id:?}"))?;
            take(DryRunInput { message, to: DryRunTarget::Rule(id) })?;
        }
    }
    control.end()?;
    if !is_asked {
        bail!(Diagnostic::new("none of these rules exist on the broker").with_hint("list rules with `primer rule ls`"));
    }
    Ok(())
}
