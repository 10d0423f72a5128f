//! Dry run of a new text beside the active version of a script. Both begin with empty state, and carry out nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use primer::face::Fields;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    Shared,
    active::{Candidate, Wish},
    folder, history,
    library::From,
    trace::Traced,
    view,
};
use crate::{
    Msg, Rule, Ruleset,
    dry_run::{DryRun, Given, To},
    record,
};

/// Time after which a dry run takes no further messages.
const PATIENCE: Duration = Duration::from_secs(5);

/// Maximum number of differing calls of a rule in an answer.
const CASES_MAX: usize = 5;

/// Maximum number of outcomes of a rule in an answer.
const OUTCOMES_MAX: usize = 50;

/// Request for a dry run.
pub(super) struct Trial {
    name: String,
    text: String,
    last: usize,
    /// Messages for a rule without matching messages in any history.
    spare: Vec<Msg>,
}

impl Trial {
    pub(super) fn read(mut fields: Fields) -> Result<Self, String> {
        let name = folder::name(&fields.text("name")?)?;
        let text = fields.text("text")?;
        let last = fields.count("last", 500, history::MESSAGES_MAX)?;
        let given = fields.any("messages").unwrap_or(json!([]));
        let spare = given
            .as_array()
            .ok_or("`messages` is to be a list")?
            .iter()
            .map(record::from_json)
            .collect::<Result<_, _>>()
            .map_err(|error| format!("`messages`: {error}"))?;
        fields.finish()?;
        Ok(Self { name, text, last, spare })
    }

    pub(super) fn run(&self, shared: &Shared) -> Result<Value, String> {
        let active = shared.active.lock();
        let candidate = Candidate { name: self.name.clone(), wish: Wish::Text(self.text.clone(), From::Applied) };
        let old = Arc::clone(&active.ruleset);
        let new = active.check(shared, &[candidate]).map_err(|errors| errors.to_string())?;
        drop(active);
        let end = Instant::now() + PATIENCE;
        let mut seen = BTreeSet::new();
        let rules =
            old.rules().iter().chain(new.rules()).filter(|rule| rule.file() == self.name && seen.insert(rule.id()));
        let rules: Vec<Value> =
            rules.map(|rule| compare(rule.id(), [&old, &new], self.messages(shared, rule), end)).collect();
        Ok(json!({"rules": rules, "is_complete": Instant::now() < end}))
    }

    /// Returns the history of a rule. A new rule gets the largest other source of matching messages.
    fn messages(&self, shared: &Shared, rule: &Rule) -> Vec<Msg> {
        let own = shared.member(rule.id()).map(|member| member.history.lock().last(self.last)).unwrap_or_default();
        if !own.is_empty() {
            return own;
        }
        let sources = shared
            .members()
            .into_iter()
            .map(|member| member.history.lock().last(self.last))
            .chain([self.spare.clone()]);
        sources
            .map(|all| all.into_iter().filter(|one| rule.is_match(one)).take(self.last).collect())
            .max_by_key(Vec::len)
            .unwrap_or_default()
    }
}

fn compare(id: &str, sets: [&Ruleset; 2], messages: Vec<Msg>, end: Instant) -> Value {
    let mut runs = sets.map(|set| DryRun::new(set, Some(id)));
    let mut outcomes = BTreeMap::<String, [u64; 2]>::new();
    let mut cases = Vec::new();
    let mut tried = 0;
    let mut differing = 0;
    for message in messages.into_iter().take_while(|_| Instant::now() < end) {
        let given = Given { message, to: To::Rule(id) };
        let mut calls = [Vec::new(), Vec::new()];
        for side in (0..2).filter(|side| sets[*side].rule(id).is_some_and(|rule| rule.is_match(&given.message))) {
            runs[side].is_traced = cases.len() < CASES_MAX;
            runs[side].take(&given, &mut |_, message, called| {
                let call = view::call(&Traced {
                    rule: id.into(),
                    message,
                    called,
                    trace: called.trace.clone(),
                    took: Duration::ZERO,
                });
                names_of(&call).for_each(|name| outcomes.entry(name).or_default()[side] += 1);
                calls[side].push(call);
            });
        }
        let effects = |calls: &[Value]| {
            calls
                .iter()
                .map(|call| ["verdict", "changed", "outputs"].map(|name| call[name].clone()))
                .collect::<Vec<_>>()
        };
        tried += 1;
        if effects(&calls[0]) != effects(&calls[1]) {
            differing += 1;
            cases.extend(
                (differing <= CASES_MAX)
                    .then(|| json!({"message": view::message(&given.message), "before": calls[0], "after": calls[1]})),
            );
        }
    }
    let mut outcomes = Vec::from_iter(outcomes);
    outcomes.sort_by_key(|(_, [before, after])| std::cmp::Reverse(before.abs_diff(*after)));
    let outcomes: Vec<Value> = outcomes
        .iter()
        .take(OUTCOMES_MAX)
        .map(|(name, [before, after])| json!({"name": name, "before": before, "after": after}))
        .collect();
    json!({"id": id, "messages": tried, "differing": differing, "outcomes": outcomes, "cases": cases})
}

/// Returns the verdict and the targets of a call, as the rest of a sentence about messages.
fn names_of(call: &Value) -> impl Iterator<Item = String> {
    let verdict = call["verdict"].as_str().and_then(|text| text.split([' ', ':']).next());
    let targets = call["outputs"].as_array().into_iter().flatten().filter_map(|output| output["to"].as_str());
    targets.map(|to| format!("go to {to}")).chain(verdict.map(|verdict| format!("end as {verdict}")))
}
