//! Checks the store against a linear search with [`topic::matches`], both in one call and incrementally with changes in
//! between.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::topic;

fn level() -> impl Strategy<Value = &'static str> {
    // Covers bytes that sort before and after `/`, levels that are prefixes of others, and strings that a skip lands
    // on.
    prop::sample::select(vec!["", "a", "b", "a-", "a.", "a b", "a0", "aa", "0", "$x", "%", "é", "\u{10FFFD}", "!"])
}

fn topic_name() -> impl Strategy<Value = String> {
    let topic = prop::collection::vec(level(), 1..5).prop_map(|levels| levels.join("/"));
    topic.prop_filter("a topic is not empty", |topic| topic::check_topic(topic).is_ok())
}

fn filter() -> impl Strategy<Value = String> {
    let single_level = prop_oneof![3 => level(), 2 => Just("+")];
    let filter = (prop::collection::vec(single_level, 0..5), any::<bool>()).prop_map(|(mut levels, multi)| {
        if multi || levels.is_empty() {
            levels.push("#");
        }
        levels.join("/")
    });
    filter.prop_filter("a filter is not empty", |filter| topic::check_filter(filter).is_ok())
}

fn store<'t>(topics: impl IntoIterator<Item = &'t str>) -> RetainedTopics<()> {
    let mut retained = RetainedTopics::new();
    for topic in topics {
        retained.set(topic, ());
    }
    retained
}

/// Returns all matches using `budget` steps per call, and the number of topics examined.
fn collect<V>(retained: &RetainedTopics<V>, filter: &str, budget: usize) -> (Vec<String>, usize) {
    let mut all = Vec::new();
    let mut after: Option<String> = None;
    let mut examined = 0;
    loop {
        let mut steps = budget;
        let step = retained.next_match(filter, after.as_deref(), &mut steps);
        examined += budget - steps;
        let next = match step {
            MatchStep::Match(topic, _) => {
                all.push(topic.to_owned());
                topic.to_owned()
            }
            MatchStep::Pause(next) => {
                assert_eq!(steps, 0, "a pause must exhaust the budget");
                next
            }
            MatchStep::End => return (all, examined),
        };
        assert!(after.as_deref() < Some(&next), "each call must make progress");
        after = Some(next);
    }
}

proptest! {
    #[test]
    fn next_match_agrees_with_linear_search(
        topics in prop::collection::btree_set(topic_name(), 0..60),
        filter in filter(),
        budget in 1_usize..8,
    ) {
        let retained = store(topics.iter().map(String::as_str));
        let naive: Vec<_> = topics.iter().filter(|topic| topic::matches(&filter, topic)).cloned().collect();
        let (found, examined) = collect(&retained, &filter, budget);
        prop_assert_eq!(&found, &naive);
        prop_assert!(examined <= topics.len() + 1, "{} of {}", examined, topics.len());
        prop_assert_eq!(collect(&retained, &filter, usize::MAX).0, naive);
    }

    /// If topics are added and removed between calls, those present throughout are found, and none is found twice.
    #[test]
    fn search_resumes_across_inserts_and_removals(
        topics in prop::collection::btree_set(topic_name(), 0..40),
        changes in prop::collection::vec((topic_name(), any::<bool>()), 0..40),
        filter in filter(),
        budget in 1_usize..4,
    ) {
        let mut retained = store(topics.iter().map(String::as_str));
        let mut steady = topics.clone();
        let mut ever: BTreeSet<_> = topics;
        let mut changes = changes.into_iter();
        let mut found: Vec<String> = Vec::new();
        let mut after: Option<String> = None;
        loop {
            let mut steps = budget;
            after = Some(match retained.next_match(&filter, after.as_deref(), &mut steps) {
                MatchStep::Match(topic, ()) => {
                    found.push(topic.to_owned());
                    topic.to_owned()
                }
                MatchStep::Pause(next) => next,
                MatchStep::End => break,
            });
            if let Some((topic, keep)) = changes.next() {
                if keep {
                    retained.set(&topic, ());
                    ever.insert(topic);
                } else {
                    retained.remove(&topic);
                    steady.remove(&topic);
                }
            }
        }
        prop_assert!(found.is_sorted_by(|a, b| a < b), "{:?}", found);
        for topic in &found {
            prop_assert!(ever.contains(topic) && topic::matches(&filter, topic), "{}", topic);
        }
        for topic in steady.iter().filter(|topic| topic::matches(&filter, topic)) {
            prop_assert!(found.contains(topic), "{} was missed", topic);
        }
    }

    /// A skip always moves forward and never passes over a match.
    #[test]
    fn seek_never_skips_matching_topic(filter in filter(), from in topic_name(), other in topic_name()) {
        let mut seek = String::new();
        let verdict = judge(&filter, &from, &mut seek);
        prop_assert_eq!(verdict == FilterComparison::Match, topic::matches(&filter, &from));
        let after = other > from && topic::matches(&filter, &other);
        match verdict {
            FilterComparison::Seek => {
                prop_assert!(seek > from);
                prop_assert!(!after || other >= seek, "{} skips over {}", seek, other);
            }
            FilterComparison::End => prop_assert!(!after, "{} was missed", other),
            FilterComparison::Match | FilterComparison::Next => {}
        }
    }

    #[test]
    fn arbitrary_strings_are_handled_safely(
        topics in prop::collection::vec("[a/+#$é-]{0,8}", 0..20),
        filter in "[a/+#$é-]{0,8}",
        after in prop::option::of("[a/+#$é-]{0,8}"),
    ) {
        let retained = store(topics.iter().map(String::as_str));
        let mut after = after;
        for _ in 0..=topics.len() * 2 + 2 {
            let mut steps = 1;
            after = match retained.next_match(&filter, after.as_deref(), &mut steps) {
                MatchStep::Match(topic, ()) => Some(topic.to_owned()),
                MatchStep::Pause(next) => Some(next),
                MatchStep::End => return Ok(()),
            };
        }
        prop_assert!(false, "the search does not terminate");
    }
}

#[test]
fn set_replaces_and_remove_deletes_values() {
    let mut retained = RetainedTopics::default();
    assert!(retained.is_empty());
    assert_eq!((retained.set("a", 1), retained.set("b", 2), retained.set("a", 3)), (None, None, Some(1)));
    assert_eq!(retained.iter().collect::<Vec<_>>(), [("a", &3), ("b", &2)]);
    assert_eq!((retained.remove("b"), retained.remove("b"), retained.len()), (Some(2), None, 1));
    assert_eq!((retained.get("a"), retained.get("b")), (Some(&3), None));
}

#[test]
fn literal_filter_takes_one_lookup() {
    let retained = store(["a", "a/b", "b"]);
    let mut steps = 1;
    assert_eq!(retained.next_match("a/b", None, &mut steps), MatchStep::Match("a/b", &()));
    assert_eq!(retained.next_match("a/b", Some("a/b"), &mut steps), MatchStep::End);
    assert_eq!(retained.next_match("a/b", Some("a"), &mut steps), MatchStep::Pause("a".to_owned()));
    assert_eq!(retained.next_match("a/c", None, &mut 1), MatchStep::End);
}

#[test]
fn zero_step_budget_pauses_in_place() {
    let retained = store(["a"]);
    assert_eq!(retained.next_match("#", None, &mut 0), MatchStep::Pause(String::new()));
    assert_eq!(retained.next_match("#", Some(""), &mut 1), MatchStep::Match("a", &()));
    assert_eq!(retained.next_match("#", Some("a"), &mut 0), MatchStep::Pause("a".to_owned()));
    assert_eq!(retained.next_match("#", Some("a"), &mut 1), MatchStep::End);
}

#[test]
fn matching_handles_siblings_that_sort_before_slash() {
    let retained = store(["a", "a b", "a-", "a.", "a/", "a/b", "a/b/c", "a0", "aa"]);
    assert_eq!(collect(&retained, "a/#", 1).0, ["a", "a/", "a/b", "a/b/c"]);
    assert_eq!(collect(&retained, "+", 1).0, ["a", "a b", "a-", "a.", "a0", "aa"]);
    assert_eq!(collect(&retained, "a/+", 1).0, ["a/", "a/b"]);
}

/// 200 devices with 200 topics each. Topics that a filter cannot match are skipped, regardless of the budget.
#[test]
fn seeks_bound_number_of_examined_topics() {
    let mut retained = RetainedTopics::new();
    for device in 0..200 {
        for sensor in 0..200 {
            retained.set(&format!("dev{device:03}/s{sensor:03}/value"), ());
        }
        retained.set(&format!("$SYS/{device:03}"), ());
    }
    for budget in [1, 2, 1000] {
        for (filter, matches, examined_max) in [
            ("+/s100/value", 200, 605),
            ("dev100/+/value", 200, 205),
            ("dev100/#", 200, 205),
            ("dev100/s1/+", 0, 5),
            ("+/s100", 0, 405),
            ("+", 0, 205),
            ("$SYS/+", 200, 205),
            ("nothing/+/x", 0, 3),
        ] {
            let (found, examined) = collect(&retained, filter, budget);
            assert_eq!(found.len(), matches, "{filter}");
            assert!(examined <= examined_max, "{filter} examined {examined} topics with a budget of {budget} per call");
        }
    }
}
