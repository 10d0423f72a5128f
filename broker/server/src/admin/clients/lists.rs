//! One node's rows in the lists of clients, subscriptions and subscribed topics.

use std::{collections::BTreeSet, hash::BuildHasher};

use primer_core::topic;

use crate::{
    admin::{
        console::{Console, SessionInfo, SubscriptionInfo},
        listing::{RowCollector, SessionList},
    },
    commands::client::{
        ClientDetails, ListClients, ListSubscribedTopics, ListSubscriptions, SubscribedTopic, SubscriptionDetails,
    },
    limits::listed_name,
};

impl SessionList for ListClients {
    const CHANNEL: &'static str = "$cluster/client/clients";
    type Row = ClientDetails;

    fn offer_rows(&self, console: &Console, leader: &str, rows: &mut RowCollector<ClientDetails>) {
        let own = console.node_name();
        let is_wanted = |session: &SessionInfo| {
            session.leader.as_deref().unwrap_or(&own) == leader
                && self.after.as_ref().is_none_or(|after| (leader, session.number) > (&*after.node, after.number))
                && client_matches(self, session)
        };
        for session in console.sessions().filter(is_wanted) {
            rows.offer(|| client_details(console, session));
        }
    }
}

fn client_matches(request: &ListClients, session: &SessionInfo) -> bool {
    let identity = session.identity.as_deref();
    let user = identity.and_then(|identity| identity.username.as_deref()).unwrap_or_default();
    let connected_unix_ms = session.connected_unix_ms.unwrap_or(0);
    request.client.as_deref().is_none_or(|id| *id == *session.id)
        && request.user.as_deref().is_none_or(|name| name == user)
        && request.client_contains.as_deref().is_none_or(|part| session.id.contains(part))
        && request.user_contains.as_deref().is_none_or(|part| user.contains(part))
        && request.ip_address.is_none_or(|ip| identity.is_some_and(|identity| identity.peer.ip() == ip))
        && request.connected.is_none_or(|connected| connected == session.is_connected)
        && request.protocol_level.is_none_or(|level| Some(level) == session.level)
        && request.clean_start.is_none_or(|clean_start| clean_start == session.clean_start)
        && request.since_unix_ms.is_none_or(|since| connected_unix_ms >= since)
        && request.until_unix_ms.is_none_or(|until| connected_unix_ms <= until)
}

pub(super) fn client_details(console: &Console, session: SessionInfo) -> ClientDetails {
    let identity = session.identity.as_deref();
    ClientDetails {
        client: listed_name(&session.id).to_owned(),
        user: identity.and_then(|identity| identity.username.as_deref()).map(|name| listed_name(name).to_owned()),
        node: session.leader.unwrap_or_else(|| console.node_name()),
        number: session.number,
        connected: session.is_connected,
        connected_unix_ms: session.connected_unix_ms,
        disconnected_unix_ms: session.disconnected_unix_ms,
        address: identity.map(|identity| identity.peer),
        protocol_level: session.level,
        keep_alive_s: session.keep_alive_s,
        clean_start: session.clean_start,
        expiry_s: session.expiry_s,
        durable: session.is_durable,
        subscriptions: session.subscriptions,
        queued: session.waiting,
        queued_max: console.options().queue.messages_max as u64,
        in_flight: session.in_flight,
        in_flight_max: session.window,
        received: session.received,
        sent: session.sent,
        dropped: session.dropped,
    }
}

impl SessionList for ListSubscriptions {
    const CHANNEL: &'static str = "$cluster/client/subscriptions";
    type Row = SubscriptionDetails;

    fn offer_rows(&self, console: &Console, leader: &str, rows: &mut RowCollector<SubscriptionDetails>) {
        console.visit_subscriptions(leader, self.client.as_deref(), |subscription| {
            if subscription_matches(self, subscription) {
                rows.offer(|| subscription_details(leader, subscription));
            }
        });
    }
}

fn subscription_matches(request: &ListSubscriptions, subscription: SubscriptionInfo<'_>) -> bool {
    let SubscriptionInfo { filter, options, .. } = subscription;
    let (group, plain) = topic::split_shared(filter).ok().flatten().unwrap_or(("", filter));
    request.qos.is_none_or(|qos| qos == options.qos as u8)
        && request.share_group.as_deref().is_none_or(|name| name == group)
        && request.topic.as_deref().is_none_or(|exact| [filter, plain].contains(&exact))
        && request.match_topic.as_deref().is_none_or(|name| topic::matches(plain, name))
}

pub(super) fn subscription_details(node: &str, subscription: SubscriptionInfo<'_>) -> SubscriptionDetails {
    let SubscriptionInfo { client, filter, options } = subscription;
    SubscriptionDetails {
        node: node.to_owned(),
        client: listed_name(client).to_owned(),
        topic: listed_name(filter).to_owned(),
        qos: options.qos as u8,
        no_local: options.no_local,
        retain_as_published: options.retain_as_published,
        retain_handling: options.retain_handling as u8,
    }
}

impl SessionList for ListSubscribedTopics {
    const CHANNEL: &'static str = "$cluster/client/topics";
    type Row = SubscribedTopic;

    fn offer_rows(&self, console: &Console, leader: &str, rows: &mut RowCollector<SubscribedTopic>) {
        // Filters can be 64 KiB long, so only their hashes are kept.
        let mut seen = BTreeSet::new();
        let hasher = &console.hub().hasher;
        console.visit_subscriptions(leader, None, |SubscriptionInfo { filter, .. }| {
            let is_wanted = self.topic.as_deref().is_none_or(|exact| exact == filter);
            if is_wanted && seen.insert(hasher.hash_one(filter)) {
                rows.offer(|| SubscribedTopic { topic: listed_name(filter).to_owned(), node: leader.to_owned() });
            }
        });
    }
}
