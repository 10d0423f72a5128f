//! Compares two topic filters. To match a filter against a topic, use [`primer_core::topic::matches`]. In both cases, a
//! filter that starts with a wildcard does not match topics that start with `$`.
//!
//! The functions use loops instead of recursion, because client names can produce filters of any depth.

/// Returns true if `filter` begins with a wildcard and `other`, a filter or a topic, begins with `$`.
fn excludes_dollar_topic(filter: &str, other: &str) -> bool {
    filter.starts_with(['+', '#']) && other.starts_with('$')
}

/// Returns true if some topic matches both filters.
pub(crate) fn overlap(first: &str, second: &str) -> bool {
    if excludes_dollar_topic(first, second) || excludes_dollar_topic(second, first) {
        return false;
    }
    let mut first = first.split('/');
    let mut second = second.split('/');
    loop {
        match (first.next(), second.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some(a), Some(b)) if a == "+" || b == "+" || a == b => {}
            _ => return false,
        }
    }
}

/// Returns true if `rule` matches every topic that `filter` matches.
pub(crate) fn covers(rule: &str, filter: &str) -> bool {
    if excludes_dollar_topic(rule, filter) {
        return false;
    }
    let mut rule = rule.split('/');
    let mut filter = filter.split('/');
    loop {
        match (rule.next(), filter.next()) {
            (Some("#"), _) | (None, None) => return true,
            (Some(a), Some(b)) if a == b || (a == "+" && b != "#") => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_overlap_if_some_topic_matches_both() {
        for (filter, other) in [
            ("a", "a"),
            ("a/+", "+/b"),
            ("a/#", "a"),
            ("#", "a/b"),
            ("a/+/c", "a/b/#"),
            ("$SYS/#", "$SYS/+/x"),
            ("+/#", "#"),
        ] {
            assert!(overlap(filter, other) && overlap(other, filter), "{filter} {other}");
        }
        for (one, other) in
            [("a", "b"), ("a/+", "a"), ("a/b", "+"), ("#", "$SYS/x"), ("+/x", "$SYS/x"), ("a/b/#", "a/c/#")]
        {
            assert!(!overlap(one, other) && !overlap(other, one), "{one} {other}");
        }
    }

    #[test]
    fn rule_covers_equal_or_narrower_filters() {
        for (rule, filter) in [
            ("a", "a"),
            ("a/#", "a"),
            ("a/#", "a/#"),
            ("a/#", "a/+/b"),
            ("#", "+/a/#"),
            ("+/a", "+/a"),
            ("+", "a"),
            ("$SYS/#", "$SYS/#"),
        ] {
            assert!(covers(rule, filter), "{rule} {filter}");
        }
        for (rule, filter) in
            [("a", "+"), ("+", "#"), ("a/+", "a/#"), ("#", "$SYS/#"), ("a/b/#", "a/#"), ("+/b", "+/+"), ("a", "a/#")]
        {
            assert!(!covers(rule, filter), "{rule} {filter}");
        }
    }
}
