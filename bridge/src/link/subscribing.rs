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

use super::{Link, window::Awaits};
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
    /// Filters with a running replay of retained messages. After a cut, the next connection asks for the replay again.
    replaying: BTreeSet<String>,
    /// Filters of unanswered requests, with the QoS of a SUBSCRIBE.
    asked: BTreeMap<PacketId, Vec<(String, Option<QoS>)>>,
    /// Number of messages to send before the first SUBSCRIBE. The remote's retained messages must not replace the
    /// newer values in the outbox.
    backlog: Option<usize>,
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
        Self {
            session: session.to_owned(),
            known,
            replaying: BTreeSet::new(),
            asked: BTreeMap::new(),
            backlog: Some(backlog).filter(|backlog| is_new && *backlog > 0 && plan.out.iter().any(is_two_way)),
            is_due: true,
            is_checking: terms.dialect.version.is_v5(),
            is_ready: false,
            has_precedence: terms.is_resumed,
        }
    }
}

impl Link<'_> {
    /// Subscribes to the filters that the remote lacks, and then unsubscribes from those that the plan lacks.
    pub(super) fn subscribe(&mut self, now: Instant) {
        self.watch_replay(now);
        if !self.subscriptions.is_due || !self.subscriptions.asked.is_empty() || self.closing.is_some() {
            return;
        }
        let is_sending =
            self.subscriptions.backlog.is_some_and(|backlog| self.finished < backlog && self.lanes.backlog() > 0);
        if is_sending && !self.is_time(now, self.times.opened + PRECEDENCE) {
            return;
        }
        let mut wanted = BTreeMap::new();
        for route in self.plan.inward.iter().filter(|_| self.index == 0) {
            let qos = wanted.entry(route.mapping.topic.clone()).or_insert(route.qos);
            *qos = route.qos.max(*qos).min(self.terms.cloud.qos_max);
        }
        let Subscriptions { known, is_checking, is_due, backlog, .. } = &mut self.subscriptions;
        *is_due = false;
        *backlog = None;
        if self.index == 0 && self.bridge.wants_replay.swap(false, Ordering::Relaxed) {
            known.values_mut().for_each(|qos| *qos = None);
        }
        let is_missing = |filter: &String, qos: QoS| known.get(filter) != Some(&Some(qos as u8));
        if !wanted.is_empty() {
            self.receiver.expect_messages(now, wanted.iter().any(|(filter, qos)| is_missing(filter, *qos)));
        }
        let unwanted: Vec<_> =
            known.keys().filter(|filter| !wanted.contains_key(*filter)).map(|filter| (filter.clone(), None)).collect();
        self.bridge.show(self.index, |state| {
            state
                .problems
                .retain(|subject, _| subject.strip_prefix('/').is_none_or(|filter| wanted.contains_key(filter)));
        });
        let is_checking = std::mem::take(is_checking);
        let missing: Vec<_> = wanted
            .into_iter()
            .filter(|(filter, qos)| is_checking || is_missing(filter, *qos))
            .map(|(filter, qos)| (filter, Some(qos)))
            .collect();
        for (filter, _) in &missing {
            known.entry(filter.clone()).or_default();
        }
        let per_packet = self.terms.cloud.filters_max.0;
        missing.chunks(per_packet).chain(unwanted.chunks(per_packet)).for_each(|filters| self.ask(now, filters));
        self.store_filters();
    }

    /// Stores new filters as complete once the remote has answered after the last retained message.
    fn watch_replay(&mut self, now: Instant) {
        if self.subscriptions.replaying.is_empty() || !self.subscriptions.asked.is_empty() {
            return;
        }
        match self.receiver.replay_end().filter(|end| self.times.heard < *end) {
            Some(end) if self.is_time(now, end) => self.send_ping(now),
            Some(_) => {}
            None => {
                self.subscriptions.replaying.clear();
                self.store_filters();
            }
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
            self.subscriptions.replaying.extend(is_new.then(|| filter.clone()));
            let retain_handling = if is_new { RetainHandling::Always } else { RetainHandling::IfNew };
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
        self.receiver.expect_replay(now);
        for (at, (filter, qos)) in filters.into_iter().enumerate() {
            let code = ReasonCode(ack.codes.get(at).copied().unwrap_or_default());
            let problem = (qos.is_some() && code.is_error())
                .then(|| format!("the remote refuses the subscription {filter:?}: {code}"));
            self.bridge.show(self.index, |state| match &problem {
                Some(text) if state.problems.insert(format!("/{filter}"), text.clone()).is_none() => {
                    tracing::warn!("Bridge {}: {text}; it is tried again each minute", self.bridge.name);
                }
                Some(_) => {}
                None => drop(state.problems.remove(&format!("/{filter}"))),
            });
            match qos.filter(|_| problem.is_none()) {
                Some(qos) => self.subscriptions.known.insert(filter, Some(qos as u8)),
                None if problem.is_some() => self.subscriptions.known.insert(filter, None),
                None => self.subscriptions.known.remove(&filter),
            };
        }
        self.store_filters();
    }

    fn store_filters(&mut self) {
        let Subscriptions { session, known, replaying, asked, is_ready, .. } = &mut self.subscriptions;
        *is_ready |= asked.is_empty();
        if self.index == 0 && !self.has_said_goodbye {
            let mut all: BTreeMap<String, Filters> = self.bridge.recall(FILTERS);
            all.remove(session);
            all = all.into_iter().take(PARTS_MAX).collect();
            let sure = known.iter().map(|(filter, qos)| (filter.clone(), qos.filter(|_| !replaying.contains(filter))));
            all.extend((self.terms.keeps_session && !known.is_empty()).then(|| (session.clone(), sure.collect())));
            self.bridge.remember(FILTERS, &all);
        }
    }
}
