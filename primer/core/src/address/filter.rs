//! Filters that name queues or logs.
//!
//! ```text
//! $queue/NAME                consume in the default group
//! $share/GROUP/$queue/NAME   consume in a group
//! $dead/NAME                 consume the dead letters of a queue; with $share/GROUP/ as above
//! $browse/NAME               look into a queue, oldest message first
//! $browse/NAME/from/POSITION the same from a position on
//! $browse/NAME/from/TIME     the same, of what was published since (RFC 3339 in UTC: 2026-11-28T18:30:00Z)
//! $log/NAME                  read a log and follow it; with $share/GROUP/, consume it in a group
//! $log/NAME/from/START       the same from a `Start`
//! ```
//! `$queue/FILTER` is a shared subscription, as in EMQX 4, if the filter has a wildcard, or while no queue of
//! that name has been defined or used. In the second case, the subscription also consumes from the queue as soon
//! as the queue exists.

use std::borrow::Cow;

use super::{
    Address, BROWSE, DEAD, LOG, QUEUE, STREAM,
    start::{Start, unix_ms},
};
use crate::{
    queue::name::{self, DEFAULT_GROUP},
    topic,
};

/// Group of the shared subscriptions that `$queue/FILTER` stands for.
pub const EMQX_GROUP: &str = "$queue";

/// First message that a browsing client receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrowseStart {
    /// The first message at or behind this position.
    Position(u64),
    /// The first message that was published at or after this time, in milliseconds since 1970.
    Time(u64),
}

/// Queue that a filter names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FilterAddress<'a> {
    /// Consumes from a queue.
    Queue {
        /// Name of the queue.
        name: &'a str,
        /// Name of the consumer group.
        group: &'a str,
        /// True if the filter is a shared subscription while there is no such queue.
        may_be_shared: bool,
    },
    /// Shows the messages of a queue once.
    Browse {
        /// Name of the queue.
        name: &'a str,
        /// First message that is shown.
        from: BrowseStart,
    },
    /// Reads a log.
    Log {
        /// Name of the log.
        name: &'a str,
        /// Name of the consumer group, if any.
        group: Option<&'a str>,
        /// First record, if the filter names one.
        from: Option<Start>,
    },
    /// A shared subscription in the form of EMQX 4, without a queue.
    Shared,
    /// The prefix `$queue/`, `$dead/` or `$browse/` with a name that no queue can have.
    Invalid,
}

impl<'a> FilterAddress<'a> {
    /// Parses a filter as the client wrote it. Returns `None` for a filter of topics.
    #[must_use]
    pub fn of(whole: &'a str) -> Option<Self> {
        let (group, filter) = match topic::split_shared(whole) {
            Ok(Some((group, filter))) => (Some(group), filter),
            _ => (None, whole),
        };
        if !filter.starts_with('$') {
            return None;
        }
        if let Address::Log(rest) = Address::of(filter) {
            let (name, from) =
                rest.split_once("/from/").map_or((rest, None), |(name, from)| (name, Some(from.parse())));
            return Some(match (name::check(name).and(group.map_or(Ok(()), name::check_group)), from.transpose()) {
                (Ok(()), Ok(from)) => FilterAddress::Log { name, group, from },
                _ => FilterAddress::Invalid,
            });
        }
        if let Some(rest) = filter.strip_prefix(BROWSE) {
            return Some(if group.is_some() { FilterAddress::Invalid } else { browse(rest) });
        }
        let name = filter.strip_prefix(QUEUE).or_else(|| filter.starts_with(DEAD).then_some(filter))?;
        let may_be_shared = group.is_none() && filter.starts_with(QUEUE);
        Some(match name::check(name) {
            Ok(()) => FilterAddress::Queue { name, group: group.unwrap_or(DEFAULT_GROUP), may_be_shared },
            Err(_) if may_be_shared && topic::check_filter(name).is_ok() => FilterAddress::Shared,
            Err(_) => FilterAddress::Invalid,
        })
    }
}

fn browse(rest: &str) -> FilterAddress<'_> {
    let (name, from) = rest.rsplit_once("/from/").unwrap_or((rest, "0"));
    let start = from.parse().map(BrowseStart::Position).ok().or_else(|| unix_ms(from).map(BrowseStart::Time));
    match (name::check(name), start) {
        (Ok(()), Some(from)) => FilterAddress::Browse { name, from },
        _ => FilterAddress::Invalid,
    }
}

/// Returns the topic name to which access rules for publishing apply: `$queue/$dead/NAME` is `$dead/NAME`, and
/// `$stream/NAME` is `$log/NAME`.
#[must_use]
pub fn rule_topic(topic: &str) -> Cow<'_, str> {
    if let Some(name) = topic.strip_prefix(STREAM) {
        return format!("{LOG}{name}").into();
    }
    topic.strip_prefix(QUEUE).filter(|rest| rest.starts_with(DEAD)).unwrap_or(topic).into()
}

/// Returns the topic name to which access rules for consuming from a queue apply.
#[must_use]
pub fn queue_rule_topic(queue: &str) -> String {
    if queue.starts_with(DEAD) { queue.to_owned() } else { format!("{QUEUE}{queue}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_name_queues_groups_and_looks() {
        let queue = |name, group, may_be_shared| Some(FilterAddress::Queue { name, group, may_be_shared });
        for (filter, wanted) in [
            ("a/b", None),
            ("$SYS/#", None),
            ("$share/g/a", None),
            ("$queue/jobs", queue("jobs", "default", true)),
            ("$queue/a/b", queue("a/b", "default", true)),
            ("$share/g/$queue/jobs", queue("jobs", "g", false)),
            ("$dead/jobs", queue("$dead/jobs", "default", false)),
            ("$queue/$dead/jobs", queue("$dead/jobs", "default", true)),
            ("$share/g/$dead/jobs", queue("$dead/jobs", "g", false)),
            ("$queue/a/+", Some(FilterAddress::Shared)),
            ("$queue/#", Some(FilterAddress::Shared)),
            ("$queue//a", Some(FilterAddress::Shared)),
            ("$share/g/$queue/a/+", Some(FilterAddress::Invalid)),
            ("$queue/", Some(FilterAddress::Invalid)),
            ("$dead/a/#", Some(FilterAddress::Invalid)),
            ("$browse/jobs", Some(FilterAddress::Browse { name: "jobs", from: BrowseStart::Position(0) })),
            (
                "$browse/$dead/jobs/from/17",
                Some(FilterAddress::Browse { name: "$dead/jobs", from: BrowseStart::Position(17) }),
            ),
            ("$browse/jobs/from/x", Some(FilterAddress::Invalid)),
            ("$browse/+", Some(FilterAddress::Invalid)),
        ] {
            assert_eq!(FilterAddress::of(filter), wanted, "{filter}");
        }
    }

    #[test]
    fn a_queue_has_one_name_to_ask_for() {
        assert_eq!(rule_topic("$queue/$dead/jobs"), "$dead/jobs");
        for topic in ["$queue/jobs", "$dead/jobs", "a/$queue/$dead/x", "$queue/a/$dead/x"] {
            assert_eq!(rule_topic(topic), topic);
        }
        assert_eq!(
            (queue_rule_topic("a/b"), queue_rule_topic("$dead/a")),
            ("$queue/a/b".to_owned(), "$dead/a".to_owned())
        );
    }

    #[test]
    fn times_are_those_of_rfc_3339() {
        for (text, wanted) in [
            ("1970-01-01T00:00:00Z", Some(0)),
            ("2000-02-29T12:00:00.5Z", Some(951_825_600_500)),
            ("2024-02-29T23:59:59.999Z", Some(1_709_251_199_999)),
            ("2100-03-01T00:00:00Z", Some(4_107_542_400_000)),
            ("2026-11-28T18:30:00", None),
            ("2026-13-28T18:30:00Z", None),
            ("2026-11-28T24:30:00Z", None),
            ("yesterday", None),
        ] {
            assert_eq!(unix_ms(text), wanted, "{text}");
        }
        let wanted = Some(FilterAddress::Browse { name: "a/b", from: BrowseStart::Time(0) });
        assert_eq!(FilterAddress::of("$browse/a/b/from/1970-01-01T00:00:00Z"), wanted);
    }
}
