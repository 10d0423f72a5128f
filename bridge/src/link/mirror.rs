//! The remote's retained messages, which each connection asks for again.
//!
//! A remote keeps no message at QoS 0 for an absent bridge, and only so many others. Its retained messages tell what
//! has changed meanwhile: the unchanged ones are dropped, and a topic that is missing has been deleted there.

use std::collections::BTreeSet;

use primer_mqtt::codec::packet::QoS;
use tokio::time::Instant;

use super::{Link, hash, replay::Replay};
use crate::{
    bridge::pause_after,
    cloud::Cloud,
    limits::{REPLAY_SMALL_MAX, REPLAY_TOPICS_MAX, REPLAY_UNQUEUED_MAX},
};

impl Link<'_> {
    /// Ends the replay once the remote has answered after the last retained message.
    pub(super) fn watch_replay(&mut self, now: Instant) {
        let Some(&Replay { until, is_closing, ref topics, .. }) = self.subscriptions.replay.as_ref() else { return };
        self.memory.refresh_at = pause_after(topics.len()).map(|pause| until + pause);
        if self.subscriptions.is_asking() || self.ping.is_some() || !self.is_time(now, until) {
            return;
        }
        if !is_closing {
            self.send_ping(now);
            self.subscriptions.replay.iter_mut().for_each(|replay| replay.is_closing = true);
        } else if let Some(replay) = self.subscriptions.replay.take() {
            if self.is_complete(&replay) {
                self.delete_missing(&replay);
            }
            self.store_filters();
        }
    }

    /// Returns true if a topic without a message in the replay has surely been deleted at the remote.
    fn is_complete(&self, replay: &Replay) -> bool {
        let terms = &self.terms;
        let mut mirrored = self.plan.inward.iter().filter(|route| route.mirrored().is_some());
        let has_all_filters = mirrored.all(|route| replay.filters.contains(&route.mapping.topic));
        // The clouds send no retained messages for a filter with wildcards.
        let replays = terms.cloud == Cloud::NONE && terms.retains;
        let topics_max = match terms.name.is_foreign() {
            false => REPLAY_TOPICS_MAX,
            true if self.plan.inward.iter().all(|route| route.qos == QoS::AtMostOnce) => REPLAY_SMALL_MAX,
            true => REPLAY_UNQUEUED_MAX,
        };
        let is_undisturbed = self.receiver.stall().is_none() && self.closing.is_none();
        // Without its session, the remote may have lost messages that nobody has deleted.
        has_all_filters && terms.is_resumed && replays && replay.topics.len() < topics_max && is_undisturbed
    }

    /// Deletes the retained messages that this bridge has brought, and that the remote no longer has. Those
    /// of a lost session stay, because they went with the session.
    fn delete_missing(&self, replay: &Replay) {
        let Self { bridge, plan, notify_topic, .. } = self;
        let filters: BTreeSet<&str> = plan.inward.iter().filter_map(|route| route.mirrored()).collect();
        let since_unix_s = bridge.session_lost_unix_s();
        let brought =
            filters.into_iter().flat_map(|filter| bridge.broker.retained_by(&bridge.identity, filter, since_unix_s));
        for topic in brought.filter(|topic| !replay.topics.contains(&hash(topic.as_str()))) {
            if notify_topic.as_ref() != Some(&topic) {
                bridge.broker.retain_as(&bridge.identity, &topic, "");
            }
        }
    }
}
