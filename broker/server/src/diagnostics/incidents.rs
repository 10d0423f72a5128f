//! Last drops, refusals, endings and changes, so that an operator can ask afterwards.

use std::{
    collections::{HashMap, VecDeque},
    fmt::Display,
    hash::BuildHasher,
    net::SocketAddr,
    ops::Range,
};

use parking_lot::Mutex;
use primer::{drops::Reason, internal::frontend::Clock};

use super::model::{Incident, Kind, Severity, cut};
use crate::{
    access::{Action, Identity},
    limits::{INCIDENTS_MAX, SHOWN_BYTES_MAX},
};

/// Reason of a denied PUBLISH.
pub(crate) const MAY_NOT_WRITE: &str = "not_authorized";
/// Reason of a denied SUBSCRIBE.
pub(crate) const MAY_NOT_SUBSCRIBE: &str = "subscribe_denied";
/// Reason of a SUBSCRIBE that is allowed, and cannot be served.
pub(crate) const CANNOT_SUBSCRIBE: &str = "subscribe_refused";
/// Reason of a refused CONNECT.
pub(crate) const CONNECT_REFUSED: &str = "connect_refused";
/// Reason of an ending by a later connection with the same client identifier.
pub(crate) const TAKEN_OVER: &str = "takenover";

/// Incident at the moment of its event. Nothing is copied for a repetition.
#[derive(Clone, Copy)]
pub(crate) struct Event<'e> {
    pub(crate) kind: Kind,
    pub(crate) client: &'e str,
    pub(crate) identity: Option<&'e Identity>,
    pub(crate) topic: &'e str,
    pub(crate) reason: &'e str,
    pub(crate) detail: &'e dyn Display,
    pub(crate) count: u64,
}

impl<'e> Event<'e> {
    pub(crate) fn of(kind: Kind, identity: &'e Identity, reason: &'e str, detail: &'e dyn Display) -> Self {
        Self { kind, client: &identity.client_id, identity: Some(identity), topic: "", reason, detail, count: 1 }
    }

    /// Returns true if a client was not let in, or has lacked a right.
    pub(crate) fn is_denial(&self) -> bool {
        self.kind == Kind::Refusal && [MAY_NOT_WRITE, MAY_NOT_SUBSCRIBE, CONNECT_REFUSED].contains(&self.reason)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) incident: Incident,
    /// Time by the node's clock, which no operator sets; `None` for an incident of an earlier process.
    at_ms: Option<u64>,
    /// Client and action of a denial, to find the rule later.
    pub(crate) denied: Option<Box<(Identity, Action)>>,
}

impl Entry {
    /// Returns true if this process has had the incident within the last `span_ms`.
    pub(crate) fn is_within(&self, span_ms: u64, now_ms: u64) -> bool {
        self.at_ms.is_some_and(|at_ms| now_ms < at_ms + span_ms)
    }

    pub(crate) fn age_ms(&self, clock: &Clock) -> u64 {
        match self.at_ms {
            Some(at_ms) => clock.now_ms().saturating_sub(at_ms),
            None => clock.unix_ms().saturating_sub(self.incident.unix_ms),
        }
    }
}

impl Incident {
    /// Returns the weight of lost messages. Drops that a client or a rule asks for are fine.
    pub(crate) fn severity(&self) -> Severity {
        match self.kind {
            _ if [Reason::Offline, Reason::Expired, Reason::DroppedByRule]
                .iter()
                .any(|one| one.name() == self.reason) =>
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
pub(crate) struct Incidents {
    rings: [Mutex<Ring>; 4],
    hasher: foldhash::fast::RandomState,
}

#[derive(Debug, Default)]
struct Ring {
    entries: VecDeque<Entry>,
    second: u64,
    /// Order of the present second's entries, by the hash of client and reason.
    fresh: HashMap<u64, usize, foldhash::fast::RandomState>,
}

impl Incidents {
    /// Records an event, or counts it as a repetition. Each change is an incident of its own.
    pub(crate) fn note(&self, now_ms: u64, unix_ms: impl FnOnce() -> u64, event: &Event<'_>) {
        let Event { kind, client, identity, topic, reason, detail, count } = *event;
        let ring = &mut *self.rings[kind as usize].lock();
        if now_ms / 1_000 > ring.second {
            ring.second = now_ms / 1_000;
            ring.fresh.clear();
        }
        let from = identity.map(|one| one.peer);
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
            MAY_NOT_WRITE => Some(Action::Write),
            MAY_NOT_SUBSCRIBE => Some(Action::Read),
            _ => None,
        };
        let denied = action.zip(identity).filter(|(_, one)| one.names_len().max(topic.len()) <= SHOWN_BYTES_MAX);
        let user = identity.and_then(|one| Some(cut(one.username.as_deref()?).to_owned()));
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
        ring.entries.push_back(Entry {
            incident,
            at_ms: Some(now_ms),
            denied: denied.map(|(action, one)| Box::new((one.clone(), action))),
        });
    }

    /// Adds incidents of earlier processes, given newest first, as far as there is room.
    pub(crate) fn restore(&self, incidents: impl Iterator<Item = Incident>) {
        for incident in incidents {
            let mut ring = self.rings[incident.kind as usize].lock();
            if ring.entries.len() < INCIDENTS_MAX {
                ring.entries.push_front(Entry { incident, at_ms: None, denied: None });
            }
        }
    }

    /// Returns the last incidents of each kind within a period of the node's clock, newest first. A period that begins
    /// with `None` includes earlier processes.
    pub(crate) fn during(&self, period: &Range<Option<u64>>, each_max: usize) -> Vec<Incident> {
        self.last(each_max, |one| period.contains(&one.at_ms)).into_iter().map(|one| one.incident).collect()
    }

    /// Returns the last entries of each kind for which `is_wanted` returns true, newest first.
    pub(crate) fn last(&self, each_max: usize, is_wanted: impl Fn(&Entry) -> bool) -> Vec<Entry> {
        let mut all: Vec<Entry> = Vec::new();
        for ring in &self.rings {
            all.extend(ring.lock().entries.iter().rev().filter(|one| is_wanted(one)).take(each_max).cloned());
        }
        all.sort_by_key(|one| std::cmp::Reverse((one.at_ms, one.incident.unix_ms)));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(incidents: &Incidents, now_ms: u64, kind: Kind, client: &str) {
        incidents.note(
            now_ms,
            || now_ms,
            &Event { kind, client, identity: None, topic: "t", reason: "r", detail: &"", count: 2 },
        );
    }

    #[test]
    fn a_storm_is_bounded_and_leaves_other_kinds_alone() {
        let incidents = Incidents::default();
        note(&incidents, 0, Kind::Refusal, &"é".repeat(30_000));
        (0..9_000).for_each(|number| note(&incidents, number / 3, Kind::Drop, &number.to_string()));
        for (now_ms, client) in [(5_000, "a"), (5_001, "b"), (5_999, "a"), (6_000, "a")] {
            note(&incidents, now_ms, Kind::Drop, client);
        }
        let all: Vec<Incident> = incidents.last(usize::MAX, |_| true).into_iter().map(|one| one.incident).collect();
        assert_eq!(all.len(), INCIDENTS_MAX + 1);
        assert_eq!(all[INCIDENTS_MAX].client.len(), SHOWN_BYTES_MAX);
        assert!(all.iter().take(3).map(|one| (&*one.client, one.count)).eq([("a", 2), ("b", 2), ("a", 4)]));
    }
}
