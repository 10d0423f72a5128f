//! Source of messages for a dry run: the last messages of each rule in a broker, for the rule with the same identifier.

use anyhow::{Context, bail};
use primer_mapping::{
    Ruleset,
    commands::{GetHistory, ListRules},
    dry_run::{Given, To},
    record,
};

use crate::control::{Control, Target};

pub(super) fn feed(
    target: &Target,
    set: &Ruleset,
    only: Option<&str>,
    last: u64,
    take: &mut dyn FnMut(Given<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut control = Control::open(target)?;
    let known = control.call(&ListRules { node: None })?;
    let is_known = |id: &str| known.rules.iter().any(|rule| rule.id == id);
    let mut is_asked = false;
    for rule in set.rules().iter().filter(|rule| only.is_none_or(|only| only == rule.id())) {
        let id = rule.id();
        if !is_known(id) {
            eprintln!("primer: the broker has no rule {id:?}, and so no messages for it: try --live or --stdin");
            continue;
        }
        is_asked = true;
        let history = control.call(&GetHistory { rule: id.to_owned(), last: Some(usize::try_from(last)?) })?;
        for (number, value) in (1..).zip(&history.messages) {
            let message = record::from_json(value);
            let message = message.with_context(|| format!("message {number} of the broker's rule {id:?}"))?;
            take(Given { message, to: To::Rule(id) })?;
        }
    }
    control.end()?;
    if !is_asked {
        bail!("the broker has none of these rules: `primer rule ls` lists its rules");
    }
    Ok(())
}
