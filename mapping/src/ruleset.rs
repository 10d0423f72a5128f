//! An immutable set of all rules on a node. The files are compiled together and rejected together, and a new set
//! replaces the old one as a whole.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use primer_core::trie::Trie;
use primer_diagnostic::Diagnostic;
use rhai::Position;

use crate::{
    destinations::RuleDestination,
    host::Host,
    load_error::{LoadError, LoadErrors},
    message::RuleStage,
    rule::Rule,
    script::{self, CompiledRule},
};

/// The compiled rules from all files.
#[derive(Debug, Default)]
pub struct Ruleset {
    rules: Vec<Arc<Rule>>,
    /// The topic filters of `ingress` rules, with their indexes in `rules`.
    ingress: Trie<u32, ()>,
    /// Literal destinations by rule.
    pub(crate) destinations: BTreeMap<String, BTreeSet<RuleDestination>>,
    warnings: Vec<LoadError>,
}

impl Ruleset {
    /// Compiles files given as name and source pairs. Rules are ordered by file name, then by line.
    ///
    /// # Errors
    /// Returns every error found in any file.
    pub fn load<N: AsRef<str>, T: AsRef<str>>(host: &Host, files: &[(N, T)]) -> Result<Self, LoadErrors> {
        let mut files: Vec<(&str, &str)> = files.iter().map(|(name, text)| (name.as_ref(), text.as_ref())).collect();
        files.sort_unstable();
        let mut compiled = Vec::new();
        let mut errors = Vec::new();
        for (name, text) in &files {
            match script::compile(host, name, text) {
                Ok(rules) => compiled.extend(rules.into_iter().map(|rule| (*text, rule))),
                Err(wrong) => errors.extend(wrong),
            }
        }
        errors.extend(duplicates(&compiled));
        if errors.is_empty() {
            errors.extend(loops(&compiled));
        }
        if !errors.is_empty() {
            return Err(LoadErrors(errors));
        }
        let warnings = overlaps(&compiled);
        let destinations =
            compiled.iter().map(|(_, entry)| (entry.rule.id().to_owned(), entry.places.clone())).collect();
        let rules: Vec<Arc<Rule>> = compiled.into_iter().map(|(_, compiled)| Arc::new(compiled.rule)).collect();
        let mut ingress = Trie::new();
        for (index, rule) in rules.iter().enumerate().filter(|(_, rule)| rule.stage() == RuleStage::Ingress) {
            for filter in rule.source().filters() {
                ingress.insert(filter, None, index as u32, ()).map_err(|error| {
                    let at = Position::new(u16::try_from(rule.line()).unwrap_or(u16::MAX), 0);
                    LoadErrors(vec![LoadError::new(rule.file(), "", at, error.to_string())])
                })?;
            }
        }
        Ok(Self { rules, ingress, destinations, warnings })
    }

    /// Returns all rules, ordered by file and line.
    #[must_use]
    pub fn rules(&self) -> &[Arc<Rule>] {
        &self.rules
    }

    /// Returns the rule with this identifier.
    #[must_use]
    pub fn rule(&self, id: &str) -> Option<&Arc<Rule>> {
        self.rules.iter().find(|rule| rule.id() == id)
    }

    /// Returns warnings about `ingress` rules in different files that match the same messages.
    #[must_use]
    pub fn warnings(&self) -> &[LoadError] {
        &self.warnings
    }

    /// Returns true if there are any `ingress` rules.
    #[must_use]
    pub fn has_ingress(&self) -> bool {
        !self.ingress.is_empty()
    }

    /// Returns true if any `ingress` rule matches the topic.
    #[must_use]
    pub fn has_ingress_rule(&self, topic: &str) -> bool {
        let mut is_wanted = false;
        if !self.ingress.is_empty() {
            self.ingress.matching(topic, |_| is_wanted = true);
        }
        is_wanted
    }

    /// Returns the `ingress` rules for a topic, in execution order. Does not allocate if no rule matches.
    #[must_use]
    pub fn ingress(&self, topic: &str) -> Vec<&Arc<Rule>> {
        self.ingress_indexes(topic).into_iter().filter_map(|index| self.rules.get(index)).collect()
    }

    /// Returns the indexes into [`Ruleset::rules`] of the `ingress` rules for a topic.
    pub(crate) fn ingress_indexes(&self, topic: &str) -> Vec<usize> {
        let mut indexes: Vec<usize> = Vec::new();
        if !self.ingress.is_empty() {
            self.ingress.matching(topic, |rules| indexes.extend(rules.direct().map(|(index, ())| index as usize)));
            indexes.sort_unstable();
            indexes.dedup(); // several filters of one rule may match
        }
        indexes
    }
}

fn duplicates(compiled: &[(&str, CompiledRule)]) -> Vec<LoadError> {
    let mut seen: BTreeMap<&str, &Rule> = BTreeMap::new();
    let mut errors = Vec::new();
    for (text, entry) in compiled {
        let rule = &entry.rule;
        if let Some(first) = seen.get(rule.id()) {
            let message = format!("rule {:?} is already defined at {}:{}", rule.id(), first.file(), first.line());
            errors.push(LoadError::new(rule.file(), text, entry.at, message));
        } else {
            seen.insert(rule.id(), rule);
        }
    }
    errors
}

/// Returns an error for each cycle of rules without `may_loop`. `ingress` rules are never part of a cycle, because
/// messages published by rules bypass them.
fn loops(compiled: &[(&str, CompiledRule)]) -> Vec<LoadError> {
    let is_in = |index: usize| {
        let options = compiled[index].1.rule.options();
        options.stage == RuleStage::Queued && !options.may_loop
    };
    let next: Vec<Vec<usize>> = (0..compiled.len())
        .map(|from| {
            let reaches = |to: &usize| {
                let mut places = compiled[from].1.places.iter();
                is_in(from) && is_in(*to) && places.any(|place| place.reaches(compiled[*to].1.rule.source()))
            };
            (0..compiled.len()).filter(reaches).collect()
        })
        .collect();
    let mut errors = Vec::new();
    let mut is_reported = vec![false; compiled.len()];
    for start in 0..compiled.len() {
        if is_reported[start] {
            continue;
        }
        if let Some(cycle) = cycle_from(start, &next) {
            let names: Vec<&str> =
                cycle.iter().chain(cycle.first()).map(|index| compiled[*index].1.rule.id()).collect();
            for index in &cycle {
                is_reported[*index] = true;
            }
            let (text, first_rule) = &compiled[start];
            let message = Diagnostic::new(format!("rules form a message loop: {}", names.join(" -> ")))
                .with_hint("if this is intended, set `may_loop: true` on one of these rules");
            errors.push(LoadError::new(first_rule.rule.file(), text, first_rule.at, message));
        }
    }
    errors
}

/// Returns the shortest cycle that starts at a rule.
fn cycle_from(start: usize, next: &[Vec<usize>]) -> Option<Vec<usize>> {
    let mut from: Vec<Option<usize>> = vec![None; next.len()];
    let mut open = std::collections::VecDeque::from([start]);
    while let Some(at) = open.pop_front() {
        for to in &next[at] {
            if *to == start {
                let mut way = vec![at];
                while let Some(before) = way.last().and_then(|last| from[*last]) {
                    way.push(before);
                }
                way.reverse();
                return Some(way);
            }
            if from[*to].is_none() {
                from[*to] = Some(at);
                open.push_back(*to);
            }
        }
    }
    None
}

fn overlaps(compiled: &[(&str, CompiledRule)]) -> Vec<LoadError> {
    let mut warnings = Vec::new();
    let ingress: Vec<&(&str, CompiledRule)> =
        compiled.iter().filter(|(_, entry)| entry.rule.stage() == RuleStage::Ingress).collect();
    for (at, (text, later)) in ingress.iter().enumerate() {
        for (_, first) in &ingress[..at] {
            let overlaps_later =
                |filter: &String| later.rule.source().filters().iter().any(|other| overlap(filter, other));
            if first.rule.file != later.rule.file && first.rule.source().filters().iter().any(overlaps_later) {
                let message = format!(
                    "ingress rules {:?} and {:?} match the same topics; {:?} ({}) runs first",
                    later.rule.id(),
                    first.rule.id(),
                    first.rule.id(),
                    first.rule.file()
                );
                warnings.push(LoadError::new(later.rule.file(), text, later.at, message));
            }
        }
    }
    warnings
}

/// Returns true if some topic matches both filters.
fn overlap(first: &str, second: &str) -> bool {
    let starts_with_wildcard = |filter: &str| filter.starts_with(['+', '#']);
    if starts_with_wildcard(first) && second.starts_with('$') || starts_with_wildcard(second) && first.starts_with('$')
    {
        return false;
    }
    let first: Vec<&str> = first.split('/').collect();
    let second: Vec<&str> = second.split('/').collect();
    let mut at = 0;
    loop {
        match (first.get(at), second.get(at)) {
            (Some(&"#"), _) | (_, Some(&"#")) | (None, None) => return true,
            (Some(first), Some(second)) if first == second || *first == "+" || *second == "+" => at += 1,
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::overlap;

    #[test]
    fn filters_overlap_when_some_topic_matches_both() {
        for (first, other, is) in [
            ("a/+", "a/b", true),
            ("a/#", "a", true),
            ("a/#", "+/b/c", true),
            ("#", "$SYS/x", false),
            ("a/+", "a/b/c", false),
            ("a/b", "a/c", false),
            ("+/b", "a/+", true),
        ] {
            assert_eq!(overlap(first, other), is, "{first} {other}");
            assert_eq!(overlap(other, first), is, "{other} {first}");
        }
    }
}
