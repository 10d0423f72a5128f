//! Addresses: the meaning of topic names and filters that begin with `$`.
//!
//! | topic name | a publish goes to |
//! |---|---|
//! | `$queue/NAME`, `$dead/NAME` | the queue NAME, the dead letters of the queue NAME |
//! | `$log/NAME`, `$stream/NAME` | the log NAME |
//! | `$reply/ID` | the program that waits for this answer |
//! | `$ack/TOKEN/...` | the lease of a message that the publisher has received: the payload is a worker's answer |
//! | `$CONTROL/NAME/v1` | the commands of the node |
//! | `$delayed/SECONDS/TOPIC` | the destination of TOPIC, after the delay |
//! | any other, `$SYS/...` included | subscribers, the retained store, and queues that are bound to the topic |
//!
//! Every publish from a client, will, application or rule goes through [`TopicTarget::parse`], so adding a kind of
//! destination means adding a variant to [`Address`]. Filters have their own address type, [`FilterAddress`].

mod filter;
mod start;

pub use self::{
    filter::{BrowseStart, DeliveryForm, EMQX_GROUP, FilterAddress, FilterDialect, queue_rule_topic, rule_topic},
    start::{ParseStartError, Start},
};
pub use crate::queue::name::DEAD;

/// Prefix for topics that name a queue.
pub const QUEUE: &str = "$queue/";
/// Prefix for topics that name a log.
pub const LOG: &str = "$log/";
/// EMQX-compatible alias for [`LOG`].
pub const STREAM: &str = "$stream/";
/// Prefix for filters that browse a queue.
pub const BROWSE: &str = "$browse/";
/// Prefix for topics that carry replies to applications.
pub const REPLY: &str = "$reply/";
/// Prefix for topics on which workers settle their deliveries.
pub const ACK: &str = "$ack/";
/// Prefix for command topics.
pub const CONTROL: &str = "$CONTROL/";
/// Prefix for delayed publishes.
pub const DELAYED: &str = "$delayed/";
/// Prefix for shared subscriptions (MQTT 5.0, 4.8.2).
pub const SHARE: &str = "$share/";
/// Prefix for topics that the node itself publishes to.
pub const SYS: &str = "$SYS/";
/// Prefix for device presence topics.
pub const DEVICE: &str = "$device/";
/// Prefix for device shadow topics, as in AWS IoT.
pub const SHADOW: &str = "$aws/things/";
/// Topic on which a new device requests credentials, as in ThingsBoard.
pub const PROVISION_REQUEST: &str = "/provision/request";
/// Topic for responses to [`PROVISION_REQUEST`].
pub const PROVISION_RESPONSE: &str = "/provision/response";

/// Returns true if a queue can be bound to this topic or filter. Only some `$` topics carry ordinary publishes.
#[must_use]
pub fn is_bindable(topic: &str) -> bool {
    !topic.starts_with('$') || [SYS, DEVICE, SHADOW].iter().any(|prefix| topic.starts_with(prefix))
}

/// The destination that a topic name refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Address<'a> {
    /// The topic's subscribers, its retained message, and the queues bound to it.
    Topic,
    /// The queue with this name, which may be `$dead/NAME`.
    Queue(&'a str),
    /// The log with this name.
    Log(&'a str),
    /// An application that is waiting for a reply.
    Reply,
    /// The node's command handlers.
    Control,
    /// The lease with this token.
    Lease(&'a str),
}

impl<'a> Address<'a> {
    /// Returns the destination of a topic name that has no delay prefix.
    #[must_use]
    pub fn of(topic: &'a str) -> Self {
        if !topic.starts_with('$') {
            return Self::Topic;
        }
        if let Some(name) = topic.strip_prefix(QUEUE) {
            return Self::Queue(name);
        }
        if let Some(name) = topic.strip_prefix(LOG).or_else(|| topic.strip_prefix(STREAM)) {
            return Self::Log(name);
        }
        if let Some(rest) = topic.strip_prefix(ACK) {
            return Self::Lease(rest.split_once('/').map_or(rest, |(token, _)| token));
        }
        match topic {
            _ if topic.starts_with(DEAD) => Self::Queue(topic),
            _ if topic.starts_with(REPLY) => Self::Reply,
            _ if topic.starts_with(CONTROL) => Self::Control,
            _ => Self::Topic,
        }
    }

    /// Returns true for a queue that no client may publish to, regardless of its permissions.
    #[must_use]
    pub fn is_for_operators(self) -> bool {
        matches!(self, Self::Queue(name) if crate::queue::name::is_for_operators(name))
    }

    /// Returns true if publishing here is only meaningful on a client's connection. Wills, rules, bridges and delayed
    /// messages cannot use such a topic.
    #[must_use]
    pub const fn needs_connection(self) -> bool {
        matches!(self, Self::Control | Self::Lease(_))
    }
}

/// The destination of a publish, and an optional delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicTarget<'a> {
    /// Topic name without the delay prefix.
    pub topic: &'a str,
    /// Destination of `topic`.
    pub address: Address<'a>,
    /// Delay in seconds, or `None` if the publish takes effect immediately.
    pub delay_s: Option<u32>,
}

/// Error for a topic name that cannot be published to: a shared subscription, or a delayed publish with an invalid
/// delay or topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("publishing to this topic is not allowed")]
pub struct TargetError;

impl<'a> TopicTarget<'a> {
    /// Parses a publish topic. `delay_s_max` is the longest accepted delay.
    ///
    /// # Errors
    /// Returns an error if the topic name has no valid destination.
    pub fn parse(topic: &'a str, delay_s_max: u32) -> Result<Self, TargetError> {
        let Some(rest) = topic.strip_prefix(DELAYED) else {
            let is_shared = topic.starts_with(SHARE);
            let target = Self { topic, address: Address::of(topic), delay_s: None };
            return if is_shared { Err(TargetError) } else { Ok(target) };
        };
        let (seconds, topic) = rest.split_once('/').ok_or(TargetError)?;
        let delay_s = seconds.parse().ok().filter(|seconds| *seconds <= delay_s_max).ok_or(TargetError)?;
        if topic.is_empty() || [DELAYED, SHARE, CONTROL, ACK].iter().any(|prefix| topic.starts_with(prefix)) {
            return Err(TargetError);
        }
        Ok(Self { topic, address: Address::of(topic), delay_s: Some(delay_s) })
    }
}

/// Returns the topic name for publishing to a queue. `$log/NAME` is returned unchanged.
#[must_use]
pub fn queue_topic(queue: &str) -> String {
    if queue.starts_with(LOG) { queue.to_owned() } else { format!("{QUEUE}{queue}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_names_resolve_to_addresses() {
        for (topic, address) in [
            ("a/$queue/b", Address::Topic),
            ("$SYS/broker/uptime", Address::Topic),
            ("$queue", Address::Topic),
            ("$queue/a/b", Address::Queue("a/b")),
            ("$queue/$dead/a", Address::Queue("$dead/a")),
            ("$dead/a", Address::Queue("$dead/a")),
            ("$log/a/b", Address::Log("a/b")),
            ("$stream/a", Address::Log("a")),
            ("$reply/7", Address::Reply),
            ("$CONTROL/queue/v1", Address::Control),
            ("$ack/7f", Address::Lease("7f")),
            ("$ack/7f/$queue/jobs", Address::Lease("7f")),
            ("$browse/a", Address::Topic),
        ] {
            assert_eq!(Address::of(topic), address, "{topic}");
            assert_eq!(TopicTarget::parse(topic, 9), Ok(TopicTarget { topic, address, delay_s: None }), "{topic}");
        }
        assert_eq!(Address::of(&queue_topic("jobs")), Address::Queue("jobs"));
    }

    #[test]
    fn delayed_prefix_requires_valid_delay_and_target() {
        let target = TopicTarget { topic: "$queue/a", address: Address::Queue("a"), delay_s: Some(9) };
        assert_eq!(TopicTarget::parse("$delayed/9/$queue/a", 9), Ok(target));
        assert_eq!(
            TopicTarget::parse("$delayed/0/a/b", 9).map(|target| (target.topic, target.delay_s)),
            Ok(("a/b", Some(0)))
        );
        for wrong in [
            "$share/g/a",
            "$delayed/",
            "$delayed/9",
            "$delayed/9/",
            "$delayed/10/a",
            "$delayed/x/a",
            "$delayed/-1/a",
            "$delayed/1/$delayed/1/a",
            "$delayed/1/$share/g/a",
            "$delayed/1/$CONTROL/queue/v1",
            "$delayed/1/$ack/7f",
        ] {
            assert_eq!(TopicTarget::parse(wrong, 9), Err(TargetError), "{wrong}");
        }
    }
}
