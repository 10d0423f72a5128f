//! Subscriptions at the remote. The granted filters are stored, so that unwanted ones end after a restart as well.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
};

use primer_broker::bridging::WANTS_MARKS;
use primer_core::address::SHARE;
use primer_mqtt::{
    ReasonCode,
    codec::{
        FiltersBuf,
        packet::{Packet, PacketId, QoS, RetainHandling, SubAck, Subscribe, SubscribeOptions, Unsubscribe},
        properties::{Properties, PropertiesBuf, Property},
    },
};
use tokio::time::Instant;

use super::{Link, replay::Replay, window::Awaits};
use crate::{
    bridge::Bridge,
    greeting::RemoteTerms,
    limits::{PARTS_MAX, PRECEDENCE},
    plan::Plan,
};

/// Part of the bridge's lasting state: the filters by session.
const FILTERS: &str = "filters";

/// Possible filters at the remote, each with the confirmed QoS.
type Filters = BTreeMap<String, Option<u8>>;

#[derive(Debug)]
pub(super) struct Subscriptions {
    session: String,
    known: Filters,
    /// Running replay of retained messages. After a cut, the next connection asks for it again.
    pub(super) replay: Option<Replay>,
    /// Filters of a resumed session whose retained messages may have changed unseen.
    stale: BTreeSet<String>,
    /// Those of `stale` that have yet to be asked for again; `None` until their turn has come.
    refreshing: Option<BTreeSet<String>>,
    /// True once both sides have, or are getting, the retained messages of the other.
    is_reconciled: bool,
    /// True while no message may be sent, so that a hang-up can only come from a suspect filter.
    pub(super) is_probing: bool,
    /// Filters of unanswered requests, with the QoS of a SUBSCRIBE.
    asked: BTreeMap<PacketId, Vec<(String, Option<QoS>)>>,
    /// Number of messages to send before a replay. The remote's retained messages must not replace the newer values
    /// in the outbox.
    backlog: usize,
    /// True while the first SUBSCRIBE of a new session waits for `backlog`.
    is_held: bool,
    /// True if the subscriptions have to be compared with the plan.
    pub(super) is_due: bool,
    /// True if all filters are requested again, which MQTT 5.0 allows without a replay.
    is_checking: bool,
    /// True once the first requests are answered.
    pub(super) is_ready: bool,
    /// True while retained messages wait for the backlog of the remote.
    pub(super) has_precedence: bool,
}

impl Subscriptions {
    pub(super) fn new(
        bridge: &Bridge,
        index: usize,
        session: &str,
        plan: &Plan,
        terms: &RemoteTerms,
        backlog: usize,
    ) -> Self {
        let mut all: BTreeMap<String, Filters> = bridge.recall(FILTERS);
        let is_two_way = |route: &crate::plan::Route| {
            let sample = route.mapping.topic.replace(['+', '#'], "x");
            plan.map_in(&plan.map_out(&sample).0, None).is_some()
        };
        let known = all.remove(session).filter(|_| terms.is_resumed).unwrap_or_default();
        let is_new = index == 0 && (!terms.is_resumed || known.values().any(Option::is_none));
        let mirrored = plan.inward.iter().filter(|route| route.mirrored().is_some()).map(|route| &route.mapping.topic);
        let stale = mirrored.filter(|filter| matches!(known.get(*filter), Some(Some(_)))).cloned().collect();
        Self {
            session: session.to_owned(),
            known,
            replay: None,
            stale,
            refreshing: None,
            is_reconciled: index > 0,
            is_probing: false,
            asked: BTreeMap::new(),
            backlog: if plan.out.iter().any(is_two_way) { backlog } else { 0 },
            is_held: is_new,
            is_due: true,
            is_checking: terms.dialect.version.is_v5(),
            is_ready: false,
            has_precedence: terms.is_resumed && !plan.inward.is_empty(),
        }
    }

    pub(super) fn is_asking(&self) -> bool {
        !self.asked.is_empty()
    }

    /// Returns the filters of the unanswered SUBSCRIBEs.
    pub(super) fn unanswered(&self) -> impl Iterator<Item = &String> {
        self.asked.values().flatten().filter(|(_, qos)| qos.is_some()).map(|(filter, _)| filter)
    }
}

impl Link<'_> {
    /// Subscribes to the filters that the remote lacks, and then unsubscribes from those that the plan lacks.
    pub(super) fn subscribe(&mut self, now: Instant) {
        self.watch_replay(now);
        if self.subscriptions.is_asking() || self.closing.is_some() {
            return;
        }
        self.reconcile(now);
        if !self.subscriptions.is_due {
            return;
        }
        if self.subscriptions.is_held && self.is_sending_backlog() && !self.is_time(now, self.times.opened + PRECEDENCE)
        {
            return;
        }
        let wanted = self.wanted_filters(now);
        let Subscriptions { known, is_checking, is_held, refreshing, .. } = &mut self.subscriptions;
        *is_held = false;
        if self.index == 0 && self.bridge.wants_replay.swap(false, Ordering::Relaxed) {
            known.values_mut().for_each(|qos| *qos = None);
        }
        if !wanted.is_empty() {
            self.receiver.expect_messages();
        }
        let unwanted: Vec<_> =
            known.keys().filter(|filter| !wanted.contains_key(*filter)).map(|filter| (filter.clone(), None)).collect();
        let is_asked_again =
            |filter: &String| *is_checking || refreshing.as_ref().is_some_and(|all| all.contains(filter));
        let missing: Vec<_> = wanted
            .into_iter()
            .filter(|(filter, qos)| is_asked_again(filter) || known.get(filter) != Some(&Some(*qos as u8)))
            .map(|(filter, qos)| (filter, Some(qos)))
            .collect();
        let suspect = missing.iter().find(|(filter, _)| self.memory.suspects.is_suspect(filter));
        self.subscriptions.is_probing = suspect.is_some();
        if let Some(suspect) = suspect {
            return self.probe(now, suspect);
        }
        self.subscriptions.is_due = false;
        self.subscriptions.is_checking = false;
        let per_packet = self.terms.cloud.filters_max.0;
        missing.chunks(per_packet).chain(unwanted.chunks(per_packet)).for_each(|filters| self.ask(now, filters));
        self.store_filters();
    }

    /// Returns the filters to have at the remote, each with its QoS. Shows those that are left out as problems.
    fn wanted_filters(&mut self, now: Instant) -> BTreeMap<String, QoS> {
        let mut wanted = BTreeMap::new();
        for route in self.plan.inward.iter().filter(|_| self.index == 0) {
            let qos = wanted.entry(route.mapping.topic.clone()).or_insert(route.qos);
            *qos = route.qos.max(*qos).min(self.terms.cloud.qos_max);
        }
        self.bridge.show(self.index, |state| {
            let is_present = |subject: &str| subject.strip_prefix('/').is_none_or(|filter| wanted.contains_key(filter));
            state.problems.retain(|subject, _| is_present(subject));
        });
        for (filter, _) in wanted.extract_if(.., |filter, _| self.memory.suspects.is_forbidden(now, filter)) {
            self.subscriptions.known.remove(&filter);
            let problem = format!("the remote hangs up on the subscription {filter:?}: check its policy");
            self.show_problem(&filter, Some(&problem));
        }
        wanted
    }

    /// Asks for a suspect filter alone, once the remote has shown that it does not hang up in any case.
    fn probe(&mut self, now: Instant, suspect: &(String, Option<QoS>)) {
        if !self.is_proven {
            self.send_ping(now);
        } else if self.memory.window.flights().is_empty() {
            self.ask(now, std::slice::from_ref(suspect));
        }
    }

    fn is_sending_backlog(&self) -> bool {
        self.finished < self.subscriptions.backlog && self.lanes.backlog() > 0
    }

    /// Brings the retained messages of both sides in line, once for each connection. The changes that have waited at
    /// either side come first, then the remote's retained messages, and last those of this broker if the remote lacks
    /// them. In any other order, an old value could replace a new one.
    fn reconcile(&mut self, now: Instant) {
        let Subscriptions { is_reconciled, is_due, replay, stale, refreshing, .. } = &self.subscriptions;
        if *is_reconciled || *is_due {
            return;
        }
        if stale.is_empty() || refreshing.is_some() {
            if replay.is_none() {
                self.subscriptions.is_reconciled = true;
                self.bridge.restore_remote();
            }
            return;
        }
        let has_rested = self.memory.refresh_at.is_none_or(|at| self.is_time(now, at));
        if has_rested && !self.is_receiving_backlog(now) && !self.is_sending_backlog() {
            self.subscriptions.refreshing = Some(self.subscriptions.stale.clone());
            self.subscriptions.is_due = true;
        }
    }

    /// Ends all subscriptions of a removed bridge. Before 5.0, DISCONNECT cannot end a session.
    pub(super) fn unsubscribe_all(&mut self, now: Instant) {
        let all: Vec<_> = self.subscriptions.known.keys().map(|filter| (filter.clone(), None)).collect();
        all.chunks(self.terms.cloud.filters_max.0).for_each(|filters| self.ask(now, filters));
    }

    /// Sends SUBSCRIBE for filters with a QoS, or UNSUBSCRIBE for filters without.
    fn ask(&mut self, now: Instant, filters: &[(String, Option<QoS>)]) {
        let Some((packet_id, _)) = self.memory.window.identify(None, QoS::AtLeastOnce) else { return };
        let subscribes = filters.iter().all(|(_, qos)| qos.is_some());
        let is_v5 = self.terms.dialect.version.is_v5();
        let mut list = if subscribes { FiltersBuf::subscribe() } else { FiltersBuf::unsubscribe() };
        for (filter, qos) in filters {
            let plain = SubscribeOptions::from_qos(qos.unwrap_or(QoS::AtMostOnce));
            let is_new = qos.is_some_and(|qos| self.subscriptions.known.get(filter) != Some(&Some(qos as u8)));
            let wants_replay = self.subscriptions.refreshing.as_mut().is_some_and(|all| all.remove(filter)) || is_new;
            if wants_replay && subscribes {
                self.subscriptions.known.entry(filter.clone()).or_default();
                self.subscriptions.replay.get_or_insert_with(|| Replay::new(now)).filters.insert(filter.clone());
            }
            let retain_handling = if wants_replay { RetainHandling::Always } else { RetainHandling::IfNew };
            let no_local = !filter.starts_with(SHARE); // [MQTT-3.8.3-4]
            let of_bridge = SubscribeOptions { no_local, retain_as_published: true, retain_handling, ..plain };
            list.push(filter, if is_v5 && subscribes { of_bridge } else { plain });
        }
        let mut properties = PropertiesBuf::new();
        let subscription_id = (!self.terms.name.is_foreign()).then_some(WANTS_MARKS);
        properties.extend(subscription_id.map(Property::SubscriptionId));
        self.send(&match (subscribes, list.as_filters()) {
            (true, filters) => Packet::Subscribe(Subscribe {
                packet_id,
                subscription_id,
                properties: properties.as_properties(),
                filters,
            }),
            (false, filters) => Packet::Unsubscribe(Unsubscribe { packet_id, properties: Properties::EMPTY, filters }),
        });
        self.await_answer(now, packet_id, Awaits::Request, None);
        self.subscriptions.asked.insert(packet_id, filters.to_vec());
    }

    /// Handles SUBACK or UNSUBACK.
    pub(super) fn handle_suback(&mut self, now: Instant, ack: &SubAck<'_>) {
        let Some(filters) = self.subscriptions.asked.remove(&ack.packet_id) else { return };
        self.take_answered(now, ack.packet_id, Awaits::Request);
        self.subscriptions.replay.iter_mut().for_each(|replay| replay.extend(now));
        for (at, (filter, qos)) in filters.into_iter().enumerate() {
            let code = ReasonCode(ack.codes.get(at).copied().unwrap_or_default());
            let problem = (qos.is_some() && code.is_error())
                .then(|| format!("the remote refuses the subscription {filter:?}: {code}"));
            self.show_problem(&filter, problem.as_deref());
            self.memory.suspects.handle_answer(&filter);
            if let Some(replay) = self.subscriptions.replay.as_mut().filter(|_| problem.is_some()) {
                replay.filters.remove(&filter);
            }
            match qos.filter(|_| problem.is_none()) {
                Some(qos) => self.subscriptions.known.insert(filter, Some(qos as u8)),
                None if problem.is_some() => self.subscriptions.known.insert(filter, None),
                None => self.subscriptions.known.remove(&filter),
            };
        }
        self.store_filters();
    }

    /// Shows the problem of a filter, and logs a new one. `None` ends the problem.
    fn show_problem(&self, filter: &str, problem: Option<&str>) {
        let subject = format!("/{filter}");
        self.bridge.show(self.index, |state| match problem {
            Some(text) if state.problems.insert(subject.clone(), text.to_owned()).is_none() => {
                tracing::warn!("Bridge {}: {text}; it is tried again from time to time", self.bridge.name);
            }
            Some(_) => {}
            None => drop(state.problems.remove(&subject)),
        });
    }

    pub(super) fn store_filters(&mut self) {
        let Subscriptions { session, known, replay, stale, asked, is_ready, is_probing, .. } = &mut self.subscriptions;
        *is_ready |= asked.is_empty() && !*is_probing;
        // The next connection asks for a stale filter again in any case.
        let is_replaying = |filter: &String| {
            !stale.contains(filter) && replay.as_ref().is_some_and(|replay| replay.filters.contains(filter))
        };
        if self.index == 0 && !self.has_said_goodbye {
            let mut all: BTreeMap<String, Filters> = self.bridge.recall(FILTERS);
            all.remove(session);
            all = all.into_iter().take(PARTS_MAX).collect();
            let sure = known.iter().map(|(filter, qos)| (filter.clone(), qos.filter(|_| !is_replaying(filter))));
            all.extend((self.terms.keeps_session && !known.is_empty()).then(|| (session.clone(), sure.collect())));
            self.bridge.remember(FILTERS, &all);
        }
    }
}
