//! Queues and consumer groups for `queued` rules.

use std::time::Duration;

use primer::{ConsumeOptions, Consumer, Definition, Full, GroupOptions, KeyOf, Mode, Node, Queue, error::QueueError};
use primer_core::queue::{Overflow, name::RULE_GROUP_PREFIX};
use primer_diagnostic::Diagnostic;

use super::{OWN_QUEUES, log_source::LogSource, queued::BATCH_MAX, view};
use crate::{
    options::{DeliveryGuarantee, KeyBy, QueueStart},
    rule::Rule,
    source::RuleSource,
};

/// Name of the consumer group on a rule's own queue.
const OWN_GROUP: &str = "rule";

/// A rule's queue and consumer group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RuleQueue {
    pub(crate) queue: String,
    pub(crate) group: String,
    mode: Mode,
    /// True if a new group skips the messages already in the queue.
    from_now: bool,
    /// Definition of the rule's own queue, or `None` if the rule reads from another queue.
    definition: Option<Definition>,
    /// The log consumer group that feeds the queue.
    pub(crate) feed: Option<LogSource>,
}

impl RuleQueue {
    /// Returns a rule's queue and group, or `None` for an `ingress` rule.
    pub(crate) fn of(rule: &Rule) -> Option<Self> {
        let options = rule.options();
        let queue = view::queue_of(rule)?;
        let mode = match options.mode {
            DeliveryGuarantee::AtLeastOnce => Mode::AtLeastOnce,
            DeliveryGuarantee::AtMostOnce => Mode::AtMostOnce,
        };
        let from_now = options.from == QueueStart::Now;
        Some(match rule.source() {
            RuleSource::Topics(_) => {
                let definition = definition(rule);
                Self { queue, group: OWN_GROUP.to_owned(), mode, from_now, definition: Some(definition), feed: None }
            }
            source if source.log().is_some() => {
                let feed = source.log().map(|log| LogSource {
                    log: log.to_owned(),
                    group: format!("{RULE_GROUP_PREFIX}{}", rule.id()),
                    mode,
                    from_now,
                });
                let definition = Some(Definition { overflow: Full::Reject, by_key: false, ..definition(rule) });
                Self { queue, group: OWN_GROUP.to_owned(), mode, from_now: false, definition, feed }
            }
            RuleSource::Queue(_) => Self {
                queue,
                group: format!("{RULE_GROUP_PREFIX}{}", rule.id()),
                mode,
                from_now,
                definition: None,
                feed: None,
            },
        })
    }

    /// Returns true if the queue, group and mode are the same, so that a running rule can continue.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        (&self.queue, &self.group, self.mode) == (&other.queue, &other.group, other.mode)
            && self.feed.as_ref().map(|feed| &feed.log) == other.feed.as_ref().map(|feed| &feed.log)
    }

    /// Checks that the rule can use the queue and the group.
    ///
    /// # Errors
    /// Fails if the definition is invalid or the group exists with a different mode. The hint suggests a fix.
    pub(crate) fn check(&self, node: &Node) -> Result<(), Diagnostic> {
        if let Some(definition) = &self.definition {
            definition.check().map_err(|error| error.to_string())?;
        }
        let Some(queue) = node.find_queue(&self.queue) else { return Ok(()) };
        let groups = queue.info().groups;
        match groups.iter().find(|group| group.name == self.group) {
            Some(group) if group.options.mode != self.mode => Err(Diagnostic::new(format!(
                "cannot change the mode of existing group {:?} on queue {:?}",
                self.group, self.queue
            ))
            .with_hint("use a different rule ID, or remove the rule first")),
            _ => Ok(()),
        }
    }

    /// Returns the number of messages that the rule has yet to finish, excluding delayed ones. For a rule on a log,
    /// this includes the records that have not reached its queue yet.
    pub(crate) fn deliverable(&self, node: &Node) -> usize {
        // Count the log first, so that records that move to the queue in the meantime are not missed.
        let in_log = self.feed.as_ref().map_or(0, |feed| feed.backlog(node));
        let group = node.find_queue(&self.queue).and_then(|queue| queue.group(&self.group).ok()?.info());
        let queued = group.map_or(0, |group| group.stats.pending.saturating_sub(group.stats.waiting));
        in_log + queued
    }

    /// Creates the queue and group if necessary, and starts consuming.
    ///
    /// # Errors
    /// Fails if the node does not allow the queue or the group.
    pub(crate) fn take(&self, node: &Node) -> Result<Consumer, QueueError> {
        let queue = self.prepare(node)?;
        let options = GroupOptions { mode: self.mode, ..GroupOptions::default() };
        let group = queue.group_with(&self.group, options, self.from_now)?;
        let prefetch = u32::try_from(BATCH_MAX).unwrap_or(u32::MAX);
        group.consume_with(ConsumeOptions {
            keeps_leases: true,
            is_exclusive: true,
            ..ConsumeOptions::prefetch(prefetch)
        })
    }

    /// Returns the queue. If it is the rule's own, it is created or updated to match the rule's current definition.
    pub(crate) fn prepare(&self, node: &Node) -> Result<Queue, QueueError> {
        let Some(definition) = &self.definition else { return node.queue(&self.queue) };
        match node.find_queue(&self.queue) {
            Some(queue) if *queue.definition() == *definition => Ok(queue),
            Some(queue) => {
                queue.redefine(definition.clone())?;
                Ok(queue)
            }
            None => node.create_queue(&self.queue, definition.clone()),
        }
    }

    /// Releases the queue after the rule has stopped. The rule's own queue is deleted if it is empty, and otherwise
    /// kept for inspection. On any other queue, the rule's group is removed.
    pub(crate) fn leave(&self, node: &Node) {
        let Some(queue) = node.find_queue(&self.queue) else { return };
        match &self.definition {
            Some(_) => unbind(node, &queue),
            None => {
                if let Ok(group) = queue.group(&self.group) {
                    group.remove();
                }
            }
        }
    }
}

fn definition(rule: &Rule) -> Definition {
    let options = rule.options();
    let default = Definition::default();
    let messages_max = options.max_messages.map(|max| usize::try_from(max).unwrap_or(usize::MAX));
    Definition {
        max_messages: messages_max.unwrap_or(default.max_messages),
        max_bytes: options.max_bytes.unwrap_or(default.max_bytes),
        overflow: match options.overflow {
            Some(Overflow::DeadLetter) => Full::DeadLetter,
            None | Some(Overflow::DropOldest) => Full::DropOldest,
            Some(Overflow::Reject) => Full::Reject,
        },
        max_deliveries: 0, // the rule's `on_error` handles messages that fail
        retry_delay: Some(Duration::ZERO),
        at_most_once: options.mode == DeliveryGuarantee::AtMostOnce,
        by_key: true,
        key: match &options.key {
            KeyBy::Topic => KeyOf::Topic,
            KeyBy::Publisher => KeyOf::Publisher,
            KeyBy::None => KeyOf::Nothing,
            KeyBy::Header(name) => KeyOf::Property(name.clone()),
        },
        bind: rule.source().filters().to_vec(),
        ..default
    }
}

fn unbind(node: &Node, queue: &Queue) {
    let definition = queue.definition();
    if !definition.bind.is_empty() {
        let unbound = Definition { bind: Vec::new(), ..Definition::clone(&definition) };
        if let Err(error) = queue.redefine(unbound) {
            tracing::error!(queue = queue.name(), %error, "failed to unbind queue of removed rule; queue stays bound");
            return;
        }
    }
    if queue.is_known_empty()
        && let Err(error) = node.delete_queue(queue.name())
    {
        tracing::debug!(queue = queue.name(), %error, "failed to delete queue of removed rule");
    }
}

/// Removes the queues and groups of rules that were removed while the node was down.
pub(crate) fn tidy(node: &Node, places: &[&RuleQueue]) {
    let stays = |queue: &str, group: Option<&str>| {
        places.iter().any(|place| place.queue == queue && group.is_none_or(|group| place.group == group))
    };
    for info in node.infos() {
        if info.name.starts_with(OWN_QUEUES) {
            if !stays(&info.name, None)
                && let Some(queue) = node.find_queue(&info.name)
            {
                unbind(node, &queue);
            }
            continue;
        }
        for group in info.groups.iter().filter(|group| group.name.starts_with(RULE_GROUP_PREFIX)) {
            if !stays(&info.name, Some(&group.name))
                && let Some(group) = node.find_queue(&info.name).and_then(|queue| queue.group(&group.name).ok())
            {
                group.remove();
            }
        }
    }
}
