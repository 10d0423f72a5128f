//! Dry-runs an edited script side by side with the active version. Both start with empty state and have no side
//! effects.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use primer::frontend::command::within;
use primer_diagnostic::Diagnostic;
use tokio::time::Instant;

use super::{
    MappingState,
    active::{ScriptCandidate, ScriptRequest},
    cluster_history, directory, history,
    library::VersionSource,
    view,
};
use crate::{
    Msg, Rule, Ruleset,
    commands::{Difference, DifferingCase, Outcome, RuleCall, RuleDifference, TryScript},
    dry_run::{DryRun, DryRunInput, DryRunTarget},
    record,
};

/// A dry run stops processing messages after this long.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of differing calls reported per rule.
const CASES_MAX: usize = 5;

/// Maximum number of outcomes reported per rule.
const OUTCOMES_MAX: usize = 50;

/// A dry run request.
pub(super) struct ScriptComparison {
    name: String,
    text: String,
    last: usize,
    /// Recent messages for each of the script's active rules, by identifier.
    histories: BTreeMap<String, Vec<Msg>>,
    /// Fallback messages for rules that match nothing in any history.
    spare: Vec<Msg>,
    /// A user-supplied message that replaces all others.
    typed: Option<Msg>,
}

impl ScriptComparison {
    pub(super) fn new(request: TryScript) -> Result<Self, Diagnostic> {
        let spare: Result<_, _> = request.messages.iter().flatten().map(record::from_json).collect();
        let typed = request.message.as_ref().map(record::from_json).transpose();
        Ok(Self {
            typed: typed.map_err(|error| format!("invalid `message`: {error}"))?,
            name: directory::name(&request.name)?,
            text: request.text,
            last: within("last", request.last, 500, 1..=history::MESSAGES_MAX)?,
            histories: BTreeMap::new(),
            spare: spare.map_err(|error| format!("invalid `messages`: {error}"))?,
        })
    }

    /// Fetches the recent messages for the script's rules from all nodes.
    pub(super) async fn gather(&mut self, shared: &MappingState) {
        let end = Instant::now() + TIMEOUT;
        for instance in shared.instances() {
            if self.typed.is_none() && instance.rule().file() == self.name && Instant::now() < end {
                let messages = cluster_history::collect_from_nodes(shared, &instance.id, self.last).await;
                self.histories.insert(instance.id.to_string(), messages);
            }
        }
    }

    pub(super) fn run(&self, shared: &MappingState) -> Result<Difference, Diagnostic> {
        let active = shared.active.lock();
        let candidate = ScriptCandidate {
            name: self.name.clone(),
            request: ScriptRequest::Text(self.text.clone(), VersionSource::Applied),
        };
        let old = Arc::clone(&active.ruleset);
        let new = active.check(shared, &[candidate]).map_err(|errors| errors.to_string())?;
        drop(active);
        let end = Instant::now() + TIMEOUT;
        let mut seen = BTreeSet::new();
        let rules =
            old.rules().iter().chain(new.rules()).filter(|rule| rule.file() == self.name && seen.insert(rule.id()));
        let rules = rules.map(|rule| self.compare(rule.id(), [&old, &new], self.messages(shared, rule), end)).collect();
        Ok(Difference { rules, is_complete: Instant::now() < end })
    }

    /// Returns a rule's history. A new rule uses whichever other source has the most matching messages.
    fn messages(&self, shared: &MappingState, rule: &Rule) -> Vec<Msg> {
        if let Some(typed) = &self.typed {
            return vec![typed.clone()];
        }
        if let Some(own) = self.histories.get(rule.id()).filter(|own| !own.is_empty()) {
            return own.clone();
        }
        let sources = shared
            .instances()
            .into_iter()
            .map(|instance| instance.history.lock().last(self.last))
            .chain(self.histories.values().cloned())
            .chain([self.spare.clone()]);
        sources
            .map(|all| all.into_iter().filter(|message| rule.is_match(message)).take(self.last).collect())
            .max_by_key(Vec::len)
            .unwrap_or_default()
    }

    fn compare(&self, id: &str, sets: [&Ruleset; 2], messages: Vec<Msg>, end: Instant) -> RuleDifference {
        let mut runs = sets.map(|set| DryRun::new(set, Some(id)));
        let mut outcomes = BTreeMap::<String, [u64; 2]>::new();
        let mut cases = Vec::new();
        let mut tried = 0;
        let mut differing = 0;
        for message in messages.into_iter().take_while(|_| Instant::now() < end) {
            let given = DryRunInput { message, to: DryRunTarget::Rule(id) };
            let mut calls = [Vec::new(), Vec::new()];
            for side in (0..2).filter(|side| sets[*side].rule(id).is_some_and(|rule| rule.is_match(&given.message))) {
                runs[side].is_traced = cases.len() < CASES_MAX;
                runs[side].take(&given, &mut |_, message, called| {
                    let call = view::call(id, message, called, called.trace.as_ref(), Duration::ZERO, view::message);
                    outcome_labels(&call).for_each(|name| outcomes.entry(name).or_default()[side] += 1);
                    calls[side].push(call);
                });
            }
            tried += 1;
            let [before, after] = calls;
            let differs = before.len() != after.len() || !before.iter().zip(&after).all(has_same_effects);
            differing += usize::from(differs);
            if (differs || self.typed.is_some()) && cases.len() < CASES_MAX {
                cases.push(DifferingCase { message: view::message(&given.message), before, after });
            }
        }
        let mut outcomes =
            Vec::from_iter(outcomes.into_iter().map(|(name, [before, after])| Outcome { name, before, after }));
        outcomes.sort_by_key(|outcome| std::cmp::Reverse(outcome.before.abs_diff(outcome.after)));
        outcomes.truncate(OUTCOMES_MAX);
        RuleDifference { id: id.to_owned(), messages: tried, differing, outcomes, cases }
    }
}

fn has_same_effects((one, other): (&RuleCall, &RuleCall)) -> bool {
    one.verdict == other.verdict && one.changed == other.changed && one.outputs == other.outputs
}

/// Returns a call's verdict and targets as labels.
fn outcome_labels(call: &RuleCall) -> impl Iterator<Item = String> {
    let verdict = call.verdict.split([' ', ':']).next().map(|verdict| format!("Result {verdict:?}"));
    call.outputs.iter().map(|output| format!("Output to {}", output.to)).chain(verdict)
}
