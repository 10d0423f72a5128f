//! Queue and group names, and the patterns that assign definitions to queues.
//!
//! A name has levels, like a topic: `jobs`, `plant/7/alarms`. Names are case-sensitive and consist of 1 to 255 bytes of
//! UTF-8. A name must be usable in both a topic and a filter, so it cannot contain `+`, `#`, NUL, control characters or
//! empty levels. Names that start with `$` are reserved for the node, except for the dead-letter queues of queues
//! (`$dead/NAME`) and logs (`$dead/$log/NAME`).
//!
//! A pattern is a name in which `+` matches one level and a trailing `#` matches any number of levels. If several
//! patterns match a name, the most specific one applies. This is decided by the first level at which they differ: a
//! literal beats `+`, and `+` beats `#`.

use crate::limits::NAME_BYTES_MAX;

/// Prefix for dead-letter queues.
pub const DEAD: &str = "$dead/";

/// Prefix for the dead-letter queues of logs.
pub const LOG_DEAD_LETTER_PREFIX: &str = "$dead/$log/";

/// The queue that holds delayed publishes. Clients and applications cannot use this name.
pub const DELAYED: &str = "$delayed";

/// Prefix for the queues in which a node buffers records while their log is unreachable.
pub const OUTBOX: &str = "$outbox/";

/// Prefix for bridge outboxes.
pub const BRIDGE_PREFIX: &str = "bridge/";

/// Prefix for the queues in which messages wait for a rule.
pub const RULE_PREFIX: &str = "rules/";

/// Prefix for the groups that rules use to consume from logs and other queues. Clients cannot join these groups.
pub const RULE_GROUP_PREFIX: &str = "rule.";

/// The name of the group that consumers join if they do not specify one.
pub const DEFAULT_GROUP: &str = "default";

/// The reason a name is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NameError {
    /// The name is empty.
    #[error("name must not be empty")]
    Empty,
    /// The name is too long. Contains its length in bytes.
    #[error("name must be at most {NAME_BYTES_MAX} bytes long, got {0}")]
    TooLong(usize),
    /// The name contains a character that is not allowed.
    #[error("name must not contain wildcards or control characters, got {0:?}")]
    Character(char),
    /// The name has an empty level, caused by a leading, trailing or repeated `/`.
    #[error("name must not start or end with '/' or contain \"//\"")]
    EmptyLevel,
    /// The name starts with `$`, which is reserved for system use.
    #[error("names that start with '$' are reserved")]
    Reserved,
    /// The name refers to the dead-letter queue of a dead-letter queue.
    #[error("a dead-letter queue cannot have its own dead-letter queue")]
    DeadOfDead,
    /// A wildcard does not occupy an entire level, or `#` is not the last level.
    #[error("wildcards must occupy an entire level, and '#' must be last")]
    Wildcard,
}

/// Validates a queue name.
///
/// # Errors
/// Returns a [`NameError`] if the name is invalid; see the module documentation.
pub fn check(name: &str) -> Result<(), NameError> {
    let plain = name.strip_prefix(LOG_DEAD_LETTER_PREFIX).or_else(|| name.strip_prefix(DEAD)).unwrap_or(name);
    if plain.starts_with(DEAD) {
        return Err(NameError::DeadOfDead);
    }
    check_group(plain)?;
    if plain.starts_with('$') {
        return Err(NameError::Reserved);
    }
    if plain.split('/').any(str::is_empty) {
        return Err(NameError::EmptyLevel);
    }
    Ok(())
}

/// Validates a group name, which can be any string of 1 to 255 bytes without wildcards or control characters.
///
/// # Errors
/// Returns a [`NameError`] if the name is invalid.
pub fn check_group(name: &str) -> Result<(), NameError> {
    if name.is_empty() {
        return Err(NameError::Empty);
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(NameError::TooLong(name.len()));
    }
    let is_wrong = |c: &char| matches!(c, '+' | '#') || c.is_control();
    name.chars().find(is_wrong).map_or(Ok(()), |wrong| Err(NameError::Character(wrong)))
}

/// Validates a pattern.
///
/// # Errors
/// Returns a [`NameError`] if the pattern is invalid.
pub fn check_pattern(pattern: &str) -> Result<(), NameError> {
    let levels: Vec<&str> = pattern.split('/').collect();
    for (at, level) in levels.iter().enumerate() {
        match *level {
            "#" if at + 1 < levels.len() => return Err(NameError::Wildcard),
            "+" | "#" => {}
            level if level.contains(['+', '#']) => return Err(NameError::Wildcard),
            _ => {}
        }
    }
    check(&pattern.replace(['+', '#'], "x"))
}

/// Returns true if a pattern matches a name. `#` also matches the parent level, so `a/#` matches `a`.
#[must_use]
pub fn matches(pattern: &str, name: &str) -> bool {
    let mut levels = name.split('/');
    for wanted in pattern.split('/') {
        match (wanted, levels.next()) {
            ("#", _) => return true,
            ("+", Some(_)) => {}
            (wanted, Some(level)) if wanted == level => {}
            _ => return false,
        }
    }
    levels.next().is_none()
}

/// Returns true if a name or pattern contains a wildcard.
#[must_use]
pub fn is_pattern(name: &str) -> bool {
    name.contains(['+', '#'])
}

/// Returns the most specific pattern that matches a name.
pub fn closest<'p>(patterns: impl Iterator<Item = &'p str>, name: &str) -> Option<&'p str> {
    let kind = |level: &str| match level {
        "#" => 2_u8,
        "+" => 1,
        _ => 0,
    };
    let rank = |pattern: &str| pattern.split('/').map(kind).collect::<Vec<u8>>();
    patterns.filter(|pattern| matches(pattern, name)).min_by_key(|pattern| rank(pattern))
}

/// Returns true if only the node itself pushes to and consumes from this queue.
#[must_use]
pub fn is_internal(name: &str) -> bool {
    name == DELAYED || name.starts_with(OUTBOX)
}

/// Returns true for bridge outboxes, rule queues and their dead-letter queues. These contain messages from all users,
/// so only operators can access them.
#[must_use]
pub fn is_for_operators(name: &str) -> bool {
    let plain = name.strip_prefix(DEAD).unwrap_or(name);
    plain.starts_with(BRIDGE_PREFIX) || plain.starts_with(RULE_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_report_specific_error() {
        for good in ["jobs", "plant/7/alarms", "Ünïcode", "a b", "$dead/jobs", "$dead/$log/a", "x$"] {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        let long = "x".repeat(256);
        let cases = [
            ("", NameError::Empty),
            (&*long, NameError::TooLong(256)),
            ("a+", NameError::Character('+')),
            ("a/#", NameError::Character('#')),
            ("a\0", NameError::Character('\0')),
            ("a\u{7f}", NameError::Character('\u{7f}')),
            ("/a", NameError::EmptyLevel),
            ("a//b", NameError::EmptyLevel),
            ("a/", NameError::EmptyLevel),
            ("$SYS/x", NameError::Reserved),
            ("$dead/", NameError::Empty),
            ("$dead/$dead/x", NameError::DeadOfDead),
        ];
        for (bad, why) in cases {
            assert_eq!(check(bad), Err(why), "{bad:?}");
        }
        assert_eq!(check_pattern("jobs/+/x/#"), Ok(()));
        assert_eq!(check_pattern("#"), Ok(()));
        assert_eq!(check_pattern("a/#/b"), Err(NameError::Wildcard));
        assert_eq!(check_pattern("a+/b"), Err(NameError::Wildcard));
    }

    #[test]
    fn most_specific_pattern_wins() {
        let patterns = ["#", "jobs/#", "jobs/+", "jobs/+/urgent", "jobs/print", "+/print"];
        let closest = |name| closest(patterns.into_iter(), name);
        assert_eq!(closest("jobs/print"), Some("jobs/print"));
        assert_eq!(closest("jobs/scan"), Some("jobs/+"));
        assert_eq!(closest("jobs/scan/urgent"), Some("jobs/+/urgent"));
        assert_eq!(closest("jobs/scan/later"), Some("jobs/#"));
        assert_eq!(closest("jobs"), Some("jobs/#"));
        assert_eq!(closest("other/print"), Some("+/print"));
        assert_eq!(closest("other"), Some("#"));
        assert_eq!(super::closest(std::iter::empty(), "x"), None);
    }
}
