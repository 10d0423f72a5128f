//! Filters that name queues or logs.
//!
//! ```text
//! $queue/NAME                consume in the default group
//! $dead/NAME                 consume the dead letters of a queue; those of a log are $dead/$log/NAME
//! $log/NAME                  read a log and follow it
//! $log/NAME/from/START       the same from a `Start`
//! $browse/NAME               look into a queue, oldest message first
//! $browse/NAME/from/POSITION the same from a position on
//! $browse/NAME/from/TIME     the same, of what was published since (RFC 3339 in UTC: 2026-11-28T18:30:00Z)
//! ```
//! A filter can have three optional parts, as in `$share/GROUP/$ack/+/$queue/NAME/#`:
//!
//! - `$share/GROUP/` consumes as part of a group.
//! - `$ack/+/` requests explicit acknowledgments. In each delivery, the `+` is replaced by a token.
//! - `/#` appends the original topic to the topic of each delivery. For a log, any filter is accepted here.
//!
//! A delivery's topic always matches the filter [MQTT-3.3.2-3], except in [`FilterDialect::Emqx`].

use std::borrow::Cow;

use super::{
    ACK, Address, BROWSE, DEAD, LOG, QUEUE, STREAM,
    start::{ParseStartError, Start, unix_ms},
};
use crate::{
    queue::name::{self, DEFAULT_GROUP},
    topic,
};

/// Share group used when `$queue/FILTER` is treated as a shared subscription.
pub const EMQX_GROUP: &str = "$queue";

/// Prefix for filters that request explicit acknowledgments.
const EXPLICIT: &str = "$ack/+/";

/// How to interpret filters that have neither `$ack/+/` nor a suffix.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FilterDialect {
    /// `$queue/` always names a queue, and deliveries use the filter as their topic.
    #[default]
    Standard,
    /// As in EMQX: deliveries keep their original topics. `$queue/FILTER` is a shared subscription if the filter
    /// contains a wildcard, or as long as no queue with that name has been defined or used. In the latter case, the
    /// subscription also starts consuming from the queue once it exists.
    Emqx,
}

/// Determines the topics on which a subscription receives its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliveryForm<'a> {
    /// The part of the filter that names the queue or log.
    pub address: &'a str,
    /// Filter on the original topic. If present, the original topic is appended to the address.
    pub suffix: Option<&'a str>,
    /// True if the filter begins with `$ack/+/`.
    pub is_explicit: bool,
    /// True if deliveries use their original topics unchanged.
    pub keeps_topic: bool,
}

/// The first message that a browsing client receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrowseStart {
    /// The first message at or after this position.
    Position(u64),
    /// The first message published at or after this time, in milliseconds since the Unix epoch.
    Time(u64),
}

/// The queue or log that a filter refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FilterAddress<'a> {
    /// Consumes from a queue.
    Queue {
        /// Name of the queue.
        name: &'a str,
        /// Name of the consumer group.
        group: &'a str,
        /// True if the filter acts as a shared subscription as long as the queue does not exist.
        may_be_shared: bool,
        /// How delivery topics are formed.
        form: DeliveryForm<'a>,
    },
    /// Lists a queue's messages once, without consuming them.
    Browse {
        /// Name of the queue.
        name: &'a str,
        /// Where to start browsing.
        from: BrowseStart,
        /// How delivery topics are formed.
        form: DeliveryForm<'a>,
    },
    /// Reads a log.
    Log {
        /// Name of the log.
        name: &'a str,
        /// Name of the consumer group, if any.
        group: Option<&'a str>,
        /// Where to start reading, if the filter specifies it.
        from: Option<Start>,
        /// How delivery topics are formed. Only records that match the suffix are delivered.
        form: DeliveryForm<'a>,
    },
    /// An EMQX 4-style shared subscription, with no queue behind it.
    Shared,
    /// A malformed filter with one of the special prefixes. The string explains how to fix it.
    Invalid(&'static str),
}

impl<'a> FilterAddress<'a> {
    /// Parses a filter as the client wrote it. Returns `None` for an ordinary topic filter.
    #[must_use]
    pub fn of(whole: &'a str, dialect: FilterDialect) -> Option<Self> {
        let (group, filter) = match topic::split_shared(whole) {
            Ok(Some((group, filter))) => (Some(group), filter),
            _ => (None, whole),
        };
        if !filter.starts_with('$') {
            return None;
        }
        let address = filter.strip_prefix(EXPLICIT).unwrap_or(filter);
        let is_explicit = address.len() < filter.len();
        let form = DeliveryForm {
            address,
            suffix: None,
            is_explicit,
            keeps_topic: dialect == FilterDialect::Emqx && !is_explicit,
        };
        let is_rule_group = group.is_some_and(|group| group.starts_with(name::RULE_GROUP_PREFIX));
        let parsed = match Address::of(address) {
            Address::Log(_) | Address::Queue(_) if is_rule_group => {
                Err("group names that start with \"rule.\" are reserved for rules")
            }
            Address::Log(_) => log(form, group),
            Address::Queue(_) => queue(form, group),
            _ if filter.starts_with(super::DELAYED) => {
                Err("cannot subscribe to $delayed/ topics (hint: subscribe to the topic without $delayed/SECONDS/)")
            }
            _ if filter.starts_with(ACK) => Err("$ack/+/ must be followed by $queue/NAME, $dead/NAME or $log/NAME"),
            _ if filter.starts_with(BROWSE) && group.is_some() => Err("$browse/ cannot be combined with $share/"),
            _ if filter.starts_with(BROWSE) => browse(form),
            _ => return None,
        };
        Some(parsed.unwrap_or_else(Self::Invalid))
    }

    /// Returns the delivery form if the filter refers to a queue or log.
    #[must_use]
    pub const fn form(self) -> Option<DeliveryForm<'a>> {
        match self {
            Self::Queue { form, .. } | Self::Browse { form, .. } | Self::Log { form, .. } => Some(form),
            Self::Shared | Self::Invalid(_) => None,
        }
    }
}

impl DeliveryForm<'_> {
    /// Returns the topic for a delivery. `token` is its lease token, used only if the form is explicit.
    #[must_use]
    pub fn topic<'t>(&'t self, token: &str, original: &'t str) -> Cow<'t, str> {
        if self.keeps_topic {
            return original.into();
        }
        let mut topic = Cow::from(self.address);
        if self.is_explicit {
            topic = format!("{ACK}{token}/{topic}").into();
        }
        // `ADDRESS/#` also matches the bare address, which is enough for a message with no topic of its own.
        let is_redundant = self.suffix == Some("#") && original == self.address;
        let fits = topic.len() + 1 + original.len() <= usize::from(u16::MAX);
        if self.suffix.is_some() && !is_redundant && fits {
            topic = format!("{topic}/{original}").into();
        }
        topic
    }

    /// Splits off everything after the first `len` bytes of the address as the suffix.
    fn cut_at(self, len: usize) -> Self {
        match self.address.split_at_checked(len) {
            Some((address, rest)) if !rest.is_empty() => {
                Self { address, suffix: rest.get(1..), keeps_topic: false, ..self }
            }
            _ => self,
        }
    }

    /// Splits off a trailing `/#` as the suffix.
    fn split_wildcard_suffix(self) -> Self {
        self.cut_at(self.address.strip_suffix("/#").unwrap_or(self.address).len())
    }
}

fn queue<'a>(form: DeliveryForm<'a>, group: Option<&'a str>) -> Result<FilterAddress<'a>, &'static str> {
    let shorthand = form.address.strip_prefix(QUEUE).filter(|_| form.keeps_topic && group.is_none());
    if shorthand.is_some_and(|filter| name::check(filter).is_err() && topic::check_filter(filter).is_ok()) {
        return Ok(FilterAddress::Shared);
    }
    let form = form.split_wildcard_suffix();
    let name = form.address.strip_prefix(QUEUE).unwrap_or(form.address);
    name::check(name).map_err(|_| {
        "queue subscriptions must have the form $queue/NAME or $queue/NAME/#, with no wildcards in NAME (hint: for a \
         shared subscription, use $share/GROUP/FILTER or enable `mqtt.emqx_queues`)"
    })?;
    if name::is_for_operators(name) && !name.starts_with(DEAD) {
        return Err(
            "queues bridge/NAME and rules/ID are reserved for the broker (hint: use `primer queue browse QUEUE` or \
             `primer queue move QUEUE TO`)",
        );
    }
    Ok(FilterAddress::Queue { name, group: group.unwrap_or(DEFAULT_GROUP), may_be_shared: shorthand.is_some(), form })
}

fn log<'a>(form: DeliveryForm<'a>, group: Option<&'a str>) -> Result<FilterAddress<'a>, &'static str> {
    const FROM: &str = "/from/";
    let whole = form.address;
    // The name ends at `/from/` or the first wildcard, whichever comes first.
    let name_end = [FROM, "/+", "/#"].iter().filter_map(|end| whole.find(end)).min().unwrap_or(whole.len());
    let (named, rest) = whole.split_at(name_end);
    let start = rest.strip_prefix(FROM).map(|rest| rest.split_once('/').map_or(rest, |(start, _)| start));
    let form = form.cut_at(name_end + start.map_or(0, |start| FROM.len() + start.len()));
    let name = named.split_once('/').map_or("", |(_, name)| name);
    name::check(name).map_err(
        |_| "log subscriptions must have the form $log/NAME, $log/NAME/from/START or $log/NAME/from/START/FILTER",
    )?;
    group.map_or(Ok(()), name::check_group).map_err(|_| "group name must be at most 255 bytes long")?;
    form.suffix.map_or(Ok(()), topic::check_filter).map_err(|_| "topic filter after /from/START/ must not be empty")?;
    let from = start.map(str::parse).transpose().map_err(|_| ParseStartError::MESSAGE)?;
    if form.is_explicit && group.is_none() {
        return Err("explicit acknowledgments on a log require a consumer group (hint: subscribe to \
             $share/GROUP/$ack/+/$log/NAME)");
    }
    Ok(FilterAddress::Log { name, group, from, form })
}

fn browse(form: DeliveryForm<'_>) -> Result<FilterAddress<'_>, &'static str> {
    let form = form.split_wildcard_suffix();
    let rest = form.address.strip_prefix(BROWSE).unwrap_or_default();
    let (name, from) = rest.rsplit_once("/from/").unwrap_or((rest, "0"));
    let start = from.parse().map(BrowseStart::Position).ok().or_else(|| unix_ms(from).map(BrowseStart::Time));
    match (name::check(name), start) {
        (Ok(()), Some(from)) => Ok(FilterAddress::Browse { name, from, form }),
        _ => Err("browse filter must be $browse/NAME, $browse/NAME/from/POSITION or $browse/NAME/from/TIME"),
    }
}

/// Returns the topic name that publish ACL rules are checked against: `$queue/$dead/NAME` becomes `$dead/NAME`, and
/// `$stream/NAME` becomes `$log/NAME`.
#[must_use]
pub fn rule_topic(topic: &str) -> Cow<'_, str> {
    if let Some(name) = topic.strip_prefix(STREAM) {
        return format!("{LOG}{name}").into();
    }
    topic.strip_prefix(QUEUE).filter(|rest| rest.starts_with(DEAD)).unwrap_or(topic).into()
}

/// Returns the topic name that ACL rules are checked against when consuming from a queue.
#[must_use]
pub fn queue_rule_topic(queue: &str) -> String {
    if queue.starts_with(DEAD) { queue.to_owned() } else { format!("{QUEUE}{queue}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Describes how a filter is parsed.
    fn meaning(filter: &str, dialect: FilterDialect) -> String {
        match FilterAddress::of(filter, dialect) {
            None => "topics".to_owned(),
            Some(FilterAddress::Queue { name, group, may_be_shared: false, .. }) => format!("queue {name} in {group}"),
            Some(FilterAddress::Queue { name, .. }) => format!("queue {name} or shared"),
            Some(FilterAddress::Browse { name, from, .. }) => format!("browse {name} {from:?}"),
            Some(FilterAddress::Log { name, group, from, form }) => {
                format!("log {name} {group:?} {from:?} {:?}", form.suffix)
            }
            Some(FilterAddress::Shared) => "shared".to_owned(),
            Some(FilterAddress::Invalid(_)) => "invalid".to_owned(),
        }
    }

    #[test]
    fn parses_queue_log_and_browse_filters() {
        for (filter, wanted) in [
            ("a/b", "topics"),
            ("$SYS/#", "topics"),
            ("$share/g/a", "topics"),
            ("$queue/a/b", "queue a/b in default"),
            ("$queue/a/b/#", "queue a/b in default"),
            ("$share/g/$ack/+/$queue/jobs/#", "queue jobs in g"),
            ("$queue/$dead/jobs", "queue $dead/jobs in default"),
            ("$share/g/$dead/jobs/#", "queue $dead/jobs in g"),
            ("$dead/$log/plant", "queue $dead/$log/plant in default"),
            ("$browse/jobs/#", "browse jobs Position(0)"),
            ("$browse/$dead/jobs/from/17", "browse $dead/jobs Position(17)"),
            ("$browse/a/b/from/1970-01-01T00:00:00Z", "browse a/b Time(0)"),
            ("$log/a/b", "log a/b None None None"),
            ("$stream/a/+/from/x", r#"log a None None Some("+/from/x")"#),
            ("$log/a/from/7/plant/from/#", r#"log a None Some(Offset(7)) Some("plant/from/#")"#),
            ("$share/g/$ack/+/$log/a/#", r##"log a Some("g") None Some("#")"##),
        ] {
            assert_eq!(meaning(filter, FilterDialect::Standard), wanted, "{filter}");
        }
        for wrong in [
            "$queue/a/+",
            "$queue/#",
            "$queue/",
            "$browse/jobs/from/x",
            "$browse/+",
            "$ack/#",
            "$ack/+/a/b",
            "$ack/+/$browse/jobs",
            "$ack/+/$log/a",
            "$log/#",
            "$log/a/from/+",
            "$log/a/from/7/",
        ] {
            assert_eq!(meaning(wrong, FilterDialect::Standard), "invalid", "{wrong}");
        }
    }

    #[test]
    fn emqx_dialect_parses_shared_subscription_shorthand() {
        for (filter, wanted) in [
            ("$queue/jobs", "queue jobs or shared"),
            ("$queue/a/+", "shared"),
            ("$queue/a/#", "shared"),
            ("$queue//a", "shared"),
            ("$queue/", "invalid"),
            ("$share/g/$queue/a/+", "invalid"),
            ("$share/g/$queue/a/#", "queue a in g"),
            ("$ack/+/$queue/a", "queue a in default"),
        ] {
            assert_eq!(meaning(filter, FilterDialect::Emqx), wanted, "{filter}");
        }
    }

    /// Regression: deliveries kept their original topics, so Node-RED discarded them. [MQTT-3.3.2-3]
    #[test]
    fn delivery_topic_matches_filter() {
        let longest = "a".repeat(usize::from(u16::MAX));
        for (filter, original, wanted) in [
            ("$queue/alarms", "plant/7", "$queue/alarms"),
            ("$queue/alarms/#", "plant/7", "$queue/alarms/plant/7"),
            ("$queue/alarms/#", "$queue/alarms", "$queue/alarms"),
            ("$queue/alarms/#", &longest, "$queue/alarms"),
            ("$ack/+/$dead/alarms", "plant/7", "$ack/1f/$dead/alarms"),
            ("$ack/+/$queue/alarms/#", "plant/7", "$ack/1f/$queue/alarms/plant/7"),
            ("$stream/t/from/1h", "plant/7", "$stream/t/from/1h"),
            ("$log/t/from/1h/plant/+", "plant/7", "$log/t/from/1h/plant/7"),
            ("$log/t/+/t", "$log/t", "$log/t/$log/t"),
        ] {
            let form = FilterAddress::of(filter, FilterDialect::Standard).and_then(FilterAddress::form).unwrap();
            assert_eq!(form.topic("1f", original), wanted);
            assert!(topic::matches(filter, wanted), "{filter}");
        }
        let form = FilterAddress::of("$queue/alarms", FilterDialect::Emqx).and_then(FilterAddress::form).unwrap();
        assert_eq!(form.topic("1f", "plant/7"), "plant/7");
    }

    #[test]
    fn acl_topic_is_canonical_for_each_queue() {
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
    fn parses_rfc_3339_times() {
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
    }
}
