//! Maps topics between two brokers. The same pure function handles live, queued and retained messages.

use std::borrow::Cow;

use primer_core::{
    address::{DELAYED, QUEUE},
    queue::name::{BRIDGE_PREFIX, RULE_PREFIX},
    topic,
};
use primer_diagnostic::Diagnostic;

/// Name prefixes of dead-letter queues, outboxes and rule queues.
const OWN_QUEUES: [&str; 3] = ["$", BRIDGE_PREFIX, RULE_PREFIX];

/// A filter, and the pattern that its matching topics are mapped to.
///
/// The pattern's wildcards are replaced by the filter's wildcard matches, in order. `{2}` refers to the second wildcard
/// and can be part of a level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicMap {
    filter: String,
    /// The pattern's levels, or `None` if topics are left unchanged.
    to: Option<Vec<Vec<PatternPiece>>>,
    /// A filter that covers the mapped topics, built from the levels that the operator specified literally.
    results: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum PatternPiece {
    Text(String),
    /// The text matched by the wildcard at this index.
    Match(usize),
}

impl TopicMap {
    /// Creates a map from a valid, unshared filter.
    ///
    /// # Errors
    /// Returns an error if the pattern is not a valid topic, or refers to a wildcard that the filter doesn't have.
    pub(crate) fn new(filter: &str, to: Option<&str>) -> Result<Self, Diagnostic> {
        let results = covering_filter(to.unwrap_or(filter));
        let Some(to) = to.filter(|to| *to != filter) else {
            return Ok(Self { filter: filter.to_owned(), to: None, results });
        };
        let wildcards = filter.split('/').filter(|level| matches!(*level, "+" | "#")).count();
        let plain = to.split('/').map(|level| if matches!(level, "+" | "#") { "x" } else { level });
        topic::check_topic(&plain.collect::<Vec<_>>().join("/")).map_err(|error| match error {
            topic::TopicError::Wildcard => {
                Diagnostic::new(format!("invalid pattern {to:?}: a wildcard must occupy an entire level"))
                    .with_hint("use {1}, {2} and so on to insert a wildcard's match within a level")
            }
            error => format!("invalid pattern {to:?}: {error}").into(),
        })?;
        let mut next = 0..;
        let level = |level: &str| match level {
            "+" | "#" => Vec::from_iter(next.next().map(PatternPiece::Match)),
            text => pieces(text),
        };
        let levels: Vec<Vec<PatternPiece>> = to.split('/').map(level).collect();
        if levels.iter().flatten().any(|piece| matches!(piece, PatternPiece::Match(index) if *index >= wildcards)) {
            return Err(format!("pattern {to:?} uses more wildcards than {filter:?}, which has {wildcards}").into());
        }
        Ok(Self { filter: filter.to_owned(), to: Some(levels), results })
    }

    /// Returns a filter that matches all mapped topics, and possibly others.
    pub(crate) fn results(&self) -> &str {
        &self.results
    }

    pub(crate) fn matches(&self, name: &str) -> bool {
        topic::matches(&self.filter, name)
    }

    /// Maps a topic that [matches](Self::matches). If a `#` matched nothing, its level is omitted. The topic is left
    /// unchanged if the result would be empty or too long.
    pub(crate) fn apply<'t>(&self, name: &'t str) -> Cow<'t, str> {
        let Some(to) = &self.to else { return Cow::Borrowed(name) };
        let mut mapped = String::with_capacity(name.len() + 32);
        for level in to {
            if matches!(level[..], [PatternPiece::Match(index)] if self.capture(name, index).is_none()) {
                continue;
            }
            for piece in level {
                mapped.push_str(match piece {
                    PatternPiece::Text(text) => text,
                    PatternPiece::Match(index) => self.capture(name, *index).unwrap_or_default(),
                });
            }
            mapped.push('/');
        }
        mapped.pop();
        if (1..=topic::TOPIC_BYTES_MAX).contains(&mapped.len()) { Cow::Owned(mapped) } else { Cow::Borrowed(name) }
    }

    /// Returns true if a mapped topic starts with a `$` that doesn't come from the mapping itself (even after a delay
    /// prefix), or names an internal queue that the mapping does not. Such a topic could reach queues, logs, twins or
    /// outboxes that the operator never named.
    pub(crate) fn is_escape(&self, mapped: &str) -> bool {
        let (topic, filter) = match strip_delay_prefix(mapped) {
            Some(topic) if topic::matches(&self.results, mapped) => {
                (topic, strip_delay_prefix(&self.results).unwrap_or("#"))
            }
            _ => (mapped, &*self.results),
        };
        let is_own_queue = |name: &str| {
            name.strip_prefix(QUEUE).is_some_and(|queue| OWN_QUEUES.iter().any(|prefix| queue.starts_with(prefix)))
        };
        topic.starts_with('$') && !topic::matches(filter, topic) || is_own_queue(topic) && !is_own_queue(filter)
    }

    /// Returns the text matched by a wildcard.
    fn capture<'t>(&self, name: &'t str, index: usize) -> Option<&'t str> {
        let mut wildcards = self.filter.split('/').enumerate().filter(|(_, level)| matches!(*level, "+" | "#"));
        let (depth, wildcard) = wildcards.nth(index)?;
        if wildcard == "#" { name.splitn(depth + 1, '/').nth(depth) } else { name.split('/').nth(depth) }
    }
}

/// Replaces a pattern's first wildcard level, and all later levels, with `#`.
fn covering_filter(pattern: &str) -> String {
    let is_text = |level: &&str| {
        !matches!(*level, "+" | "#") && pieces(level).iter().all(|piece| matches!(piece, PatternPiece::Text(_)))
    };
    pattern.split('/').take_while(is_text).chain(["#"]).collect::<Vec<_>>().join("/")
}

/// Returns the part of a topic after `$delayed/SECONDS/`.
fn strip_delay_prefix(name: &str) -> Option<&str> {
    Some(name.strip_prefix(DELAYED)?.split_once('/')?.1)
}

/// Splits a level into literal text and `{NUMBER}` references.
fn pieces(mut level: &str) -> Vec<PatternPiece> {
    let mut all = Vec::new();
    while let Some((before, rest)) = level.split_once('{') {
        let number = rest.split_once('}').and_then(|(number, rest)| Some((number.parse::<usize>().ok()?, rest)));
        all.extend((!before.is_empty()).then(|| PatternPiece::Text(before.to_owned())));
        all.push(number.map_or_else(
            || PatternPiece::Text("{".to_owned()),
            |(number, _)| PatternPiece::Match(number.wrapping_sub(1)),
        ));
        level = number.map_or(rest, |(_, rest)| rest);
    }
    all.extend((!level.is_empty()).then(|| PatternPiece::Text(level.to_owned())));
    all
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    #[test]
    fn wildcards_are_replaced_by_their_matches() {
        for (filter, to, name, mapped) in [
            ("sensors/#", "vans/17/sensors/#", "sensors/a/b", "vans/17/sensors/a/b"),
            ("a/#", "b/#", "a", "b"),
            ("a/#", "b/#", "a/", "b/"),
            ("a/#", "#", "a", "a"),
            ("a/#", "x/{1}/y", "a", "x/y"),
            ("+/+/t", "{2}/site-{1}", "one/two/t", "two/site-one"),
            ("+/t", "/+//{t}", "/t", "///{t}"),
            ("do/#", "$queue/jobs", "do/x", "$queue/jobs"),
        ] {
            assert_eq!(TopicMap::new(filter, Some(to)).unwrap().apply(name), mapped, "{filter} to {to}");
        }
    }

    #[test]
    fn wildcard_cannot_introduce_dollar_prefix() {
        for (filter, to, name, is_escape) in [
            ("down/#", "#", "down/$queue/jobs", true),
            ("down/+/+", "{1}{2}/x", "down//$log", true),
            ("down/#", "$delayed/5/#", "down/$queue/jobs", true),
            ("down/#", "$delayed/#", "down/5/$queue/jobs", true),
            ("#", "#", "$aws/things/pump/shadow/update", true),
            ("down/#", "$queue/#", "down/bridge/other", true),
            ("down/#", "$queue/#", "down/$dead/jobs", true),
            ("down/#", "$queue/bridge/other", "down/x", false),
            ("down/#", "#", "down/a/$b", false),
            ("down/#", "$delayed/5/#", "down/lamp", false),
            ("down/+", "$queue/{1}", "down/jobs", false),
            ("down/#", "$delayed/5/$queue/jobs", "down/x", false),
            ("$SYS/#", "$SYS/#", "$SYS/broker/uptime", false),
        ] {
            let map = TopicMap::new(filter, Some(to)).unwrap();
            assert_eq!(map.is_escape(&map.apply(name)), is_escape, "{name} mapped from {filter} to {to}");
        }
    }

    #[test]
    fn invalid_pattern_is_rejected_with_reason() {
        for (to, words) in
            [("b/+/#", "more wildcards"), ("{0}", "more wildcards"), ("b#", "{1}"), ("", "must not be empty")]
        {
            assert!(
                primer_diagnostic::with_inline_hint(&TopicMap::new("a/#", Some(to)).unwrap_err()).contains(words),
                "{to}"
            );
        }
    }

    proptest! {
        #[test]
        fn mapping_round_trips_and_yields_valid_topics(
            prefixes in vec(vec("[ab]{0,2}", 1..3), 2),
            singles in vec("[ab]{0,2}", 0..3),
            rest in vec("[ab]{0,2}", 0..3),
        ) {
            let pattern = |prefix: &[String]| format!("x{}/{}#", prefix.join("/"), "+/".repeat(singles.len()));
            let here = pattern(&prefixes[0]);
            let there = pattern(&prefixes[1]);
            let name = format!("x{}", [&prefixes[0][..], &singles, &rest].concat().join("/"));
            let out = TopicMap::new(&here, Some(&there)).unwrap();
            let back = TopicMap::new(&there, Some(&here)).unwrap();
            let mapped = out.apply(&name);
            prop_assert!(out.matches(&name) && back.matches(&mapped) && topic::check_topic(&mapped).is_ok());
            prop_assert_eq!(back.apply(&mapped), &*name);
        }
    }
}
