//! Where a message on a topic would go now, and the retained messages.

use std::sync::Arc;

use primer::{Queue, frontend::routing::RetainedMessage};
use primer_mqtt::codec::packet::{QoS, SubscribeOptions};

use super::{BrokerView, SessionView, TopicList};
use crate::{diagnostics::topics, limits::SCANNED_MAX};

/// Maximum number of subscribers examined for each matching filter. Each one needs a session lock.
const SUBSCRIBERS_MAX: usize = SCANNED_MAX / 10;

/// Some of the subscribers to a topic. A name appears once for each of its matching filters.
#[derive(Debug, Default)]
pub struct TopicSubscribers {
    /// Clients that subscribe directly and that this node serves.
    pub clients: Vec<Arc<str>>,
    /// True if a filter has too many direct subscribers to list.
    pub is_truncated: bool,
    /// Names of the share groups.
    pub share_groups: Vec<String>,
    /// True if one of the examined subscribers would store the message on disk.
    pub is_stored: bool,
}

/// One session's subscriptions that match a topic.
#[derive(Debug, Default)]
pub struct MatchingSubscriptions {
    /// The options of each subscription that is not shared.
    pub direct: Vec<SubscribeOptions>,
    /// One of the shared subscriptions.
    pub shared: Option<ShareMembership>,
}

/// A session's place in a share group.
#[derive(Debug)]
pub struct ShareMembership {
    /// Name of the group.
    pub group: String,
    /// The options of the session's own subscription.
    pub options: SubscribeOptions,
    /// Client IDs of the other members, or of some of them if the group is large.
    pub other_members: Vec<Arc<str>>,
}

/// # Routing and retained messages
impl BrokerView {
    /// Returns true if a subscription on this node matches the topic.
    #[must_use]
    pub fn has_subscribers(&self, topic: &str) -> bool {
        self.hub.has_subscribers(topic)
    }

    /// Returns the subscribers that would receive a message published at `qos`, with up to `groups_max` share groups
    /// for each matching filter.
    #[must_use]
    pub fn subscribers(&self, topic: &str, qos: QoS, groups_max: usize) -> TopicSubscribers {
        let plane = &self.hub.plane;
        let is_standalone = plane.node.cluster().is_none();
        let mut all = TopicSubscribers::default();
        plane.routes.read().matching(topic, |found| {
            all.share_groups.extend(found.groups().take(groups_max).map(|(name, _)| name.to_owned()));
            let direct = found.direct().take(SUBSCRIBERS_MAX);
            let served = direct.filter(|(_, subscriber)| is_standalone || subscriber.session.lock().is_served_here());
            all.clients.extend(served.map(|(_, subscriber)| Arc::clone(&subscriber.session.client_id)));
            all.is_truncated |= found.direct_len() > SUBSCRIBERS_MAX;
            let members = found.groups().flat_map(|(_, group)| group.members().values());
            let mut first = found.direct().map(|(_, subscriber)| subscriber).chain(members).take(SUBSCRIBERS_MAX);
            all.is_stored |= first.any(|subscriber| {
                subscriber.options.qos.min(qos) != QoS::AtMostOnce && subscriber.session.lock().is_durable(plane)
            });
        });
        all
    }

    /// Returns the subscriptions through which a session would receive a message on the topic.
    #[must_use]
    pub fn matching_subscriptions(&self, session: &SessionView, topic: &str) -> MatchingSubscriptions {
        let own_key = session.key();
        let mut all = MatchingSubscriptions::default();
        self.hub.plane.routes.read().matching(topic, |found| {
            all.direct
                .extend(found.direct().find(|(key, _)| *key == own_key).map(|(_, subscriber)| subscriber.options));
            for (name, group) in found.groups() {
                let Some(own) = group.members().get(&own_key) else { continue };
                let others = group.members().iter().filter(|(key, _)| **key != own_key).take(SUBSCRIBERS_MAX);
                all.shared = Some(ShareMembership {
                    group: name.to_owned(),
                    options: own.options,
                    other_members: others.map(|(_, member)| Arc::clone(&member.session.client_id)).collect(),
                });
            }
        });
        all
    }

    /// Returns the outboxes of the bridges that forward the topic.
    #[must_use]
    pub fn outboxes(&self, topic: &str) -> Vec<Queue> {
        self.hub.outlets.all().iter().filter_map(|outlet| Some(outlet.route_of(topic)?.queue.clone())).collect()
    }

    /// Returns a topic's retained message.
    #[must_use]
    pub fn retained(&self, topic: &str) -> Option<RetainedMessage> {
        self.hub.plane.retained.get(topic)
    }

    /// Returns all retained messages that match a valid filter, in topic order.
    #[must_use]
    pub fn retained_matching(&self, filter: &str) -> Vec<RetainedMessage> {
        let mut all = Vec::new();
        self.hub.plane.retained.for_each_match(filter, self.clock().now_ms(), |retained| all.push(retained.clone()));
        all
    }

    /// Returns the retained topics outside `$SYS` that contain `filter`, which must be lowercase. This blocks.
    #[must_use]
    pub fn retained_topics(&self, filter: &str) -> TopicList {
        topics::retained(&self.hub.plane.retained, self.clock(), filter)
    }
}
