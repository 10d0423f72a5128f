//! Detects a user whose subscriptions make messages expensive to route.
//!
//! No quota can bound this, because a fleet that shares one login may have any number of sessions. A broadcast to
//! connected devices is normal, so only *idle* matches count: those that don't reach another connected client.

use std::collections::BTreeMap;

use primer::frontend::routing::SubscriberKey;
use primer_core::trie::Subscribers;

use crate::{
    diagnostics::model::{Finding, Severity, cut},
    limits::IDLE_MATCHES_MIN,
    session::{RoutedSubscription, SharedSession, hub::Hub},
};

type FilterSubscribers = Subscribers<SubscriberKey, RoutedSubscription>;

/// One user's matching subscriptions.
#[derive(Default)]
struct MatchTally<'n> {
    idle: usize,
    connected_clients: usize,
    sessions: usize,
    /// The session with the most idle matches, and how many it has.
    worst: Option<(&'n SharedSession, usize)>,
}

/// Raises the `subscription_load` alarm if `topic` has too many idle matches. Checks at most one topic per second.
#[inline]
pub(super) fn sample<'n>(
    hub: &Hub,
    now_ms: u64,
    topic: &str,
    nodes: impl Iterator<Item = &'n FilterSubscribers> + Clone,
) {
    let members = |node: &FilterSubscribers| node.groups().map(|(_, group)| group.members().len()).sum::<usize>();
    let matches: usize = nodes.clone().map(|node| node.direct_len() + members(node)).sum();
    if matches >= IDLE_MATCHES_MIN
        && hub.diagnostics.subscription_load.try_start_sample(now_ms)
        && let Some(alarm) = inspect(hub, topic, nodes)
    {
        hub.diagnostics.subscription_load.raise(now_ms, alarm);
    }
}

#[cold]
fn inspect<'n>(hub: &Hub, topic: &str, nodes: impl Iterator<Item = &'n FilterSubscribers>) -> Option<Finding> {
    // The flag marks the subscriptions that get a copy: every direct one, and one member of each share group.
    let mut matches: Vec<(&SharedSession, bool)> = Vec::new();
    for node in nodes {
        matches.extend(node.direct().map(|(_, subscription)| (&*subscription.session, true)));
        for (_, group) in node.groups() {
            let members = || group.members().values().map(|member| &*member.session);
            let receiver = members().position(SharedSession::is_online).unwrap_or(0);
            matches.extend(members().enumerate().map(|(index, session)| (session, index == receiver)));
        }
    }
    matches.sort_unstable_by_key(|(session, _)| session.key);
    let mut by_user = BTreeMap::<_, MatchTally<'_>>::new();
    for session_matches in matches.chunk_by(|a, b| a.0.key == b.0.key) {
        let session = session_matches[0].0;
        let state = session.lock();
        let Some(user) = state.memory.account().tenant_name() else { continue };
        let is_connected =
            state.is_connected() || state.replica.as_ref().is_some_and(|replica| replica.ownership.is_connected());
        let copies = session_matches.iter().filter(|(_, gets_copy)| *gets_copy).count();
        let (idle, reached) = if state.takes(&hub.access, topic) {
            let reached = usize::from(is_connected && copies > 0);
            (copies - reached, reached)
        } else {
            (session_matches.len(), 0)
        };
        let tally = by_user.entry(user.clone()).or_default();
        tally.idle += idle;
        tally.connected_clients += reached;
        tally.sessions += usize::from(idle > 0);
        if tally.worst.is_none_or(|(_, most)| idle > most) {
            tally.worst = Some((session, idle));
        }
    }
    let (user, tally) = by_user
        .into_iter()
        .filter(|(_, tally)| tally.idle >= IDLE_MATCHES_MIN && tally.idle > tally.connected_clients)
        .max_by_key(|(_, tally)| tally.idle)?;
    let client = cut(&tally.worst?.0.client_id);
    let sessions = match tally.sessions {
        1 => format!("session {client:?}"),
        count => format!("{count} sessions, such as {client:?}"),
    };
    let text = format!(
        "subscriptions of {user} are slowing down routing: each message to {:?} matches {} offline, redundant or \
         unauthorized subscriptions in {sessions}",
        cut(topic),
        tally.idle,
    );
    let hint = "narrow the topic filters, delete unused sessions in the dashboard, or delete the user and all \
                of their queued messages with `primer user rm`";
    Some(Finding {
        client: Some(client.to_owned()),
        ..Finding::new(Severity::Warning, "subscription_load", text, hint)
    })
}
