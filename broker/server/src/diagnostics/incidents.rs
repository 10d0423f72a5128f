//! Keeps recent drops, rejections, disconnects and changes for operators to query later.

use std::{
    collections::{HashMap, VecDeque},
    fmt::Display,
    hash::BuildHasher,
    net::SocketAddr,
    ops::Range,
};

use parking_lot::Mutex;
use primer::{drops::Reason, frontend::system::Clock};

use super::model::{Incident, Kind, Severity, cut};
use crate::{
    access::{Identity, TopicAction},
    limits::{INCIDENTS_MAX, SHOWN_BYTES_MAX},
};

/// Reason for a denied PUBLISH.
pub const MAY_NOT_WRITE: &str = "not_authorized";
/// Reason for a denied SUBSCRIBE.
pub const MAY_NOT_SUBSCRIBE: &str = "subscribe_denied";
/// Reason for a SUBSCRIBE that is allowed but cannot be served.
pub const CANNOT_SUBSCRIBE: &str = "subscribe_refused";
/// Reason for a rejected CONNECT.
pub const CONNECT_REFUSED: &str = "connect_refused";
/// Reason for a disconnect caused by a newer connection with the same client ID.
pub const TAKEN_OVER: &str = "takenover";

/// A borrowed view of an incident as it happens, so nothing is copied for a repeat.
#[derive(Clone, Copy)]
pub(crate) struct IncidentEvent<'e> {
    pub(crate) kind: Kind,
    pub(crate) client: &'e str,
    pub(crate) identity: Option<&'e Identity>,
    pub(crate) topic: &'e str,
    pub(crate) reason: &'e str,
    pub(crate) detail: &'e dyn Display,
    pub(crate) count: u64,
}

impl<'e> IncidentEvent<'e> {
    pub(crate) fn of(kind: Kind, identity: &'e Identity, reason: &'e str, detail: &'e dyn Display) -> Self {
        Self { kind, client: &identity.client_id, identity: Some(identity), topic: "", reason, detail, count: 1 }
    }

    /// Returns true if a client was denied a connection or lacked a permission.
    pub(crate) fn is_denial(&self) -> bool {
        self.kind == Kind::Refusal && [MAY_NOT_WRITE, MAY_NOT_SUBSCRIBE, CONNECT_REFUSED].contains(&self.reason)
    }
}

/// A recorded incident, with the details that are not shown to operators.
#[derive(Debug, Clone)]
pub struct IncidentEntry {
    /// The part that operators see. Its `node` is empty.
    pub incident: Incident,
    /// Time on the node's clock, which operators cannot set. `None` for an incident from an earlier process.
    at_ms: Option<u64>,
    /// The client and action that were denied, used to look up the rule later.
    pub denied: Option<Box<(Identity, TopicAction)>>,
}

impl IncidentEntry {
    /// Returns true if the incident occurred in this process within the last `span_ms`.
    #[must_use]
    pub fn is_within(&self, span_ms: u64, now_ms: u64) -> bool {
        self.at_ms.is_some_and(|at_ms| now_ms < at_ms + span_ms)
    }

    /// Returns the time since the incident. For one from an earlier process, this relies on the wall clock.
    #[must_use]
    pub fn age_ms(&self, clock: &Clock) -> u64 {
        match self.at_ms {
            Some(at_ms) => clock.now_ms().saturating_sub(at_ms),
            None => clock.unix_ms().saturating_sub(self.incident.unix_ms),
        }
    }
}

impl Incident {
    /// Returns the severity of the message loss. Drops requested by a client or a rule are not a problem.
    #[must_use]
    pub fn severity(&self) -> Severity {
        match self.kind {
            _ if [Reason::Offline, Reason::Expired, Reason::DroppedByRule]
                .iter()
                .any(|benign| benign.name() == self.reason) =>
            {
                Severity::Fine
            }
            Kind::Drop => Severity::Fault,
            Kind::Refusal => Severity::Warning,
            Kind::Ending | Kind::Change => Severity::Fine,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct IncidentLog {
    rings: [Mutex<IncidentRing>; 4],
    hasher: foldhash::fast::RandomState,
}

#[derive(Debug, Default)]
struct IncidentRing {
    entries: VecDeque<IncidentEntry>,
    second: u64,
    /// Position of each of the current second's entries, keyed by a hash of the client and reason.
    fresh: HashMap<u64, usize, foldhash::fast::RandomState>,
}

impl IncidentLog {
    /// Records an event, or counts it as a repeat. Every change is a separate incident.
    pub(crate) fn note(&self, now_ms: u64, unix_ms: impl FnOnce() -> u64, event: &IncidentEvent<'_>) {
        let IncidentEvent { kind, client, identity, topic, reason, detail, count } = *event;
        let ring = &mut *self.rings[kind as usize].lock();
        if now_ms / 1_000 > ring.second {
            ring.second = now_ms / 1_000;
            ring.fresh.clear();
        }
        let from = identity.map(|identity| identity.peer);
        let key = self.hasher.hash_one((
            cut(client),
            reason,
            from.as_ref().map(SocketAddr::ip),
            (kind == Kind::Change).then_some(ring.fresh.len()),
        ));
        if let Some(at) = ring.fresh.get(&key) {
            let first = ring.entries.len() - ring.fresh.len();
            ring.entries[first + at].incident.count += count;
            return;
        }
        if ring.fresh.len() == INCIDENTS_MAX {
            return;
        }
        if ring.entries.len() == INCIDENTS_MAX {
            ring.entries.pop_front();
        }
        ring.fresh.insert(key, ring.fresh.len());
        let action = match reason {
            MAY_NOT_WRITE => Some(TopicAction::Write),
            MAY_NOT_SUBSCRIBE => Some(TopicAction::Read),
            _ => None,
        };
        let denied = action.zip(identity).filter(|(_, who)| who.names_len().max(topic.len()) <= SHOWN_BYTES_MAX);
        let user = identity.and_then(|who| Some(cut(who.username.as_deref()?).to_owned()));
        let [client, topic, reason, detail] =
            [client, topic, reason, &detail.to_string()].map(|text| cut(text).to_owned());
        let incident = Incident {
            unix_ms: unix_ms(),
            node: String::new(),
            kind,
            client,
            user,
            from,
            topic,
            reason,
            detail,
            count,
        };
        ring.entries.push_back(IncidentEntry {
            incident,
            at_ms: Some(now_ms),
            denied: denied.map(|(action, who)| Box::new((who.clone(), action))),
        });
    }

    /// Adds incidents from earlier processes, newest first, while there is space.
    pub(crate) fn restore(&self, incidents: impl Iterator<Item = Incident>) {
        for incident in incidents {
            let mut ring = self.rings[incident.kind as usize].lock();
            if ring.entries.len() < INCIDENTS_MAX {
                ring.entries.push_front(IncidentEntry { incident, at_ms: None, denied: None });
            }
        }
    }

    /// Returns the latest incidents of each kind within a period on the node's clock, newest first. A period that
    /// starts at `None` includes earlier processes.
    pub(crate) fn during(&self, period: &Range<Option<u64>>, each_max: usize) -> Vec<Incident> {
        self.last(each_max, |entry| period.contains(&entry.at_ms)).into_iter().map(|entry| entry.incident).collect()
    }

    /// Returns the latest entries of each kind that match `is_wanted`, newest first.
    pub(crate) fn last(&self, each_max: usize, is_wanted: impl Fn(&IncidentEntry) -> bool) -> Vec<IncidentEntry> {
        let mut all: Vec<IncidentEntry> = Vec::new();
        for ring in &self.rings {
            all.extend(ring.lock().entries.iter().rev().filter(|entry| is_wanted(entry)).take(each_max).cloned());
        }
        all.sort_by_key(|entry| std::cmp::Reverse((entry.at_ms, entry.incident.unix_ms)));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(incidents: &IncidentLog, now_ms: u64, kind: Kind, client: &str) {
        incidents.note(
            now_ms,
            || now_ms,
            &IncidentEvent { kind, client, identity: None, topic: "t", reason: "r", detail: &"", count: 2 },
        );
    }

    #[test]
    fn incident_flood_is_bounded_and_spares_other_kinds() {
        let incidents = IncidentLog::default();
        note(&incidents, 0, Kind::Refusal, &"é".repeat(30_000));
        (0..9_000).for_each(|number| note(&incidents, number / 3, Kind::Drop, &number.to_string()));
        for (now_ms, client) in [(5_000, "a"), (5_001, "b"), (5_999, "a"), (6_000, "a")] {
            note(&incidents, now_ms, Kind::Drop, client);
        }
        let all: Vec<Incident> = incidents.last(usize::MAX, |_| true).into_iter().map(|entry| entry.incident).collect();
        assert_eq!(all.len(), INCIDENTS_MAX + 1);
        assert_eq!(all[INCIDENTS_MAX].client.len(), SHOWN_BYTES_MAX);
        assert!(all.iter().take(3).map(|incident| (&*incident.client, incident.count)).eq([
            ("a", 2),
            ("b", 2),
            ("a", 4)
        ]));
    }
}
