//! Mapping of topics between two brokers. One pure function for live, queued and retained messages.

use std::borrow::Cow;

use primer_core::{
    address::{DELAYED, QUEUE},
    queue::name::{OF_BRIDGES, OF_RULES},
    topic,
};
use primer_diagnostic::Diagnostic;

/// Beginnings of the names of dead letters, of outboxes, and of the queues of rules.
const OWN_QUEUES: [&str; 3] = ["$", OF_BRIDGES, OF_RULES];

/// A filter, and the pattern for the topics that the filter matches.
///
/// The wildcards of the pattern stand for the wildcards of the filter, in order. `{2}` stands for the second wildcard,
/// and can be part of a level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicMap {
    filter: String,
    /// Levels of the pattern; `None` if topics stay unchanged.
    to: Option<Vec<Vec<Piece>>>,
    /// Filter for the results, from the levels that the operator has written out.
    results: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Piece {
    Text(String),
    /// Match of the wildcard with this index.
    Match(usize),
}

impl TopicMap {
    /// Creates a map from a valid, unshared filter.
    ///
    /// # Errors
    /// The pattern is no topic, or names a wildcard that the filter lacks.
    pub(crate) fn new(filter: &str, to: Option<&str>) -> Result<Self, Diagnostic> {
        let results = results_of(to.unwrap_or(filter));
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
            "+" | "#" => Vec::from_iter(next.next().map(Piece::Match)),
            text => pieces(text),
        };
        let levels: Vec<Vec<Piece>> = to.split('/').map(level).collect();
        if levels.iter().flatten().any(|piece| matches!(piece, Piece::Match(index) if *index >= wildcards)) {
            return Err(format!("pattern {to:?} uses more wildcards than {filter:?}, which has {wildcards}").into());
        }
        Ok(Self { filter: filter.to_owned(), to: Some(levels), results })
    }

    /// Returns a filter that matches all results, and possibly more.
    pub(crate) fn results(&self) -> &str {
        &self.results
    }

    pub(crate) fn matches(&self, name: &str) -> bool {
        topic::matches(&self.filter, name)
    }

    /// Maps a topic that [matches](Self::matches). A `#` that has matched nothing leaves out its level. A topic whose
    /// result would be empty or too long stays as it is.
    pub(crate) fn apply<'t>(&self, name: &'t str) -> Cow<'t, str> {
        let Some(to) = &self.to else { return Cow::Borrowed(name) };
        let mut mapped = String::with_capacity(name.len() + 32);
        for level in to {
            if matches!(level[..], [Piece::Match(index)] if self.capture(name, index).is_none()) {
                continue;
            }
            for piece in level {
                mapped.push_str(match piece {
                    Piece::Text(text) => text,
                    Piece::Match(index) => self.capture(name, *index).unwrap_or_default(),
                });
            }
            mapped.push('/');
        }
        mapped.pop();
        if (1..=topic::TOPIC_BYTES_MAX).contains(&mapped.len()) { Cow::Owned(mapped) } else { Cow::Borrowed(name) }
    }

    /// Returns true if a result begins with a `$` that the mapping does not have, also behind a delay, or names one of
    /// the broker's own queues that the mapping does not. Such a topic would reach queues, logs, twins or outboxes that
    /// the operator has not named.
    pub(crate) fn is_escape(&self, mapped: &str) -> bool {
        let (topic, filter) = match undelayed(mapped) {
            Some(topic) if topic::matches(&self.results, mapped) => (topic, undelayed(&self.results).unwrap_or("#")),
            _ => (mapped, &*self.results),
        };
        let is_own_queue = |name: &str| {
            name.strip_prefix(QUEUE).is_some_and(|queue| OWN_QUEUES.iter().any(|prefix| queue.starts_with(prefix)))
        };
        topic.starts_with('$') && !topic::matches(filter, topic) || is_own_queue(topic) && !is_own_queue(filter)
    }

    /// Returns the text that a wildcard has matched.
    fn capture<'t>(&self, name: &'t str, index: usize) -> Option<&'t str> {
        let mut wildcards = self.filter.split('/').enumerate().filter(|(_, level)| matches!(*level, "+" | "#"));
        let (depth, wildcard) = wildcards.nth(index)?;
        if wildcard == "#" { name.splitn(depth + 1, '/').nth(depth) } else { name.split('/').nth(depth) }
    }
}

/// Returns a pattern with `#` in place of its first level with a wildcard, and of all later levels.
fn results_of(pattern: &str) -> String {
    let is_text = |level: &&str| {
        !matches!(*level, "+" | "#") && pieces(level).iter().all(|piece| matches!(piece, Piece::Text(_)))
    };
    pattern.split('/').take_while(is_text).chain(["#"]).collect::<Vec<_>>().join("/")
}

/// Returns what follows `$delayed/SECONDS/`.
fn undelayed(name: &str) -> Option<&str> {
    Some(name.strip_prefix(DELAYED)?.split_once('/')?.1)
}

/// Splits a level into texts and `{NUMBER}`.
fn pieces(mut level: &str) -> Vec<Piece> {
    let mut all = Vec::new();
    while let Some((before, rest)) = level.split_once('{') {
        let number = rest.split_once('}').and_then(|(number, rest)| Some((number.parse::<usize>().ok()?, rest)));
        all.extend((!before.is_empty()).then(|| Piece::Text(before.to_owned())));
        all.push(
            number.map_or_else(|| Piece::Text("{".to_owned()), |(number, _)| Piece::Match(number.wrapping_sub(1))),
        );
        level = number.map_or(rest, |(_, rest)| rest);
    }
    all.extend((!level.is_empty()).then(|| Piece::Text(level.to_owned())));
    all
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    #[test]
    fn wildcards_stand_for_their_matches() {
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
    fn only_the_mapping_can_give_a_result_its_dollar() {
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
            assert_eq!(map.is_escape(&map.apply(name)), is_escape, "{name} by {filter} to {to}");
        }
    }

    #[test]
    fn a_wrong_pattern_is_refused_with_its_reason() {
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
        fn in_undoes_out_and_each_result_is_a_topic(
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
