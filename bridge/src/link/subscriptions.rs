//! Subscriptions on the remote. Granted filters are persisted so that unwanted ones can be removed even after a
//! restart.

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
        packet::{Packet, PacketId, QoS, RetainHandling, Subscribe, SubscribeOptions, Unsubscribe},
        properties::{Properties, PropertiesBuf, Property},
    },
};
use tokio::time::Instant;

use super::{context::LinkContext, denied_filters::SuspectFilters, retained_replay::RetainedReplay};
use crate::{bridge::Bridge, handshake::RemoteTerms, limits::PARTS_MAX, plan::BridgePlan};

/// Persistent state key: the filters of each session.
const FILTERS: &str = "filters";

/// Filters that may exist on the remote, each with its confirmed QoS.
type RemoteFilters = BTreeMap<String, Option<u8>>;

/// Filters to subscribe to (with a QoS) and to unsubscribe from (without one).
pub(super) struct SubscriptionChanges {
    pub(super) missing: Vec<(String, Option<QoS>)>,
    pub(super) unwanted: Vec<(String, Option<QoS>)>,
}

#[derive(Debug)]
pub(super) struct RemoteSubscriptions {
    session: String,
    pub(super) known: RemoteFilters,
    /// Retained replay in progress. If it is interrupted, the next connection requests it again.
    pub(super) replay: Option<RetainedReplay>,
    /// Filters of a resumed session whose retained messages may have changed while the bridge was offline.
    pub(super) stale: BTreeSet<String>,
    /// The filters in `stale` that still need to be requested again; `None` until the refresh starts.
    pub(super) refreshing: Option<BTreeSet<String>>,
    /// True once each side has, or is receiving, the other's retained messages.
    pub(super) is_reconciled: bool,
    /// True while sending is suspended, so that a disconnect can only be caused by a suspect filter.
    pub(super) is_probing: bool,
    /// Filters in unanswered requests. Those in a SUBSCRIBE have a QoS.
    pub(super) asked: BTreeMap<PacketId, Vec<(String, Option<QoS>)>>,
    /// Number of messages to send before a replay. The remote's retained messages must not overwrite newer values in
    /// the outbox.
    pub(super) backlog: usize,
    /// True while a new session's first SUBSCRIBE is waiting for `backlog`.
    pub(super) is_held: bool,
    /// True if the subscriptions need to be compared with the plan.
    pub(super) is_due: bool,
    /// True to resubscribe to all filters, which MQTT 5.0 allows without a replay.
    pub(super) is_checking: bool,
    /// True once the initial requests have been answered.
    pub(super) is_ready: bool,
    /// True while outgoing retained messages wait for the remote's backlog.
    pub(super) has_precedence: bool,
}

impl RemoteSubscriptions {
    pub(super) fn new(
        bridge: &Bridge,
        index: usize,
        session: &str,
        plan: &BridgePlan,
        terms: &RemoteTerms,
        backlog: usize,
    ) -> Self {
        let mut all: BTreeMap<String, RemoteFilters> = bridge.recall(FILTERS);
        let is_two_way = |route: &crate::plan::MappingRoute| {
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

    /// Returns the filters that should exist on the remote, with their QoS. Skipped filters are reported as problems.
    pub(super) fn wanted_filters(
        &mut self,
        context: &LinkContext<'_>,
        suspects: &SuspectFilters,
        now: Instant,
    ) -> BTreeMap<String, QoS> {
        let mut wanted = BTreeMap::new();
        for route in context.plan.inward.iter().filter(|_| context.index == 0) {
            let qos = wanted.entry(route.mapping.topic.clone()).or_insert(route.qos);
            *qos = route.qos.max(*qos).min(context.terms.cloud.qos_max);
        }
        context.show(|state| {
            let is_present = |subject: &str| subject.strip_prefix('/').is_none_or(|filter| wanted.contains_key(filter));
            state.problems.retain(|subject, _| is_present(subject));
        });
        for (filter, _) in wanted.extract_if(.., |filter, _| suspects.is_forbidden(now, filter)) {
            self.known.remove(&filter);
            let problem =
                format!("remote closes the connection when subscribing to {filter:?} (hint: check its policy)");
            context.report_filter_problem(&filter, Some(&problem));
        }
        wanted
    }

    /// Compares the wanted filters with those on the remote, and lifts the hold on subscribing.
    pub(super) fn changes(&mut self, context: &LinkContext<'_>, wanted: BTreeMap<String, QoS>) -> SubscriptionChanges {
        let Self { known, is_checking, is_held, refreshing, .. } = self;
        *is_held = false;
        if context.index == 0 && context.bridge.wants_replay.swap(false, Ordering::Relaxed) {
            known.values_mut().for_each(|qos| *qos = None);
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
        SubscriptionChanges { missing, unwanted }
    }

    /// Writes SUBSCRIBE for filters with a QoS, or UNSUBSCRIBE for filters without.
    pub(super) fn request(
        &mut self,
        context: &LinkContext<'_>,
        now: Instant,
        packet_id: PacketId,
        filters: &[(String, Option<QoS>)],
        out: &mut Vec<u8>,
    ) {
        let subscribes = filters.iter().all(|(_, qos)| qos.is_some());
        let is_v5 = context.version().is_v5();
        let mut list = if subscribes { FiltersBuf::subscribe() } else { FiltersBuf::unsubscribe() };
        for (filter, qos) in filters {
            let plain = SubscribeOptions::from_qos(qos.unwrap_or(QoS::AtMostOnce));
            let is_new = qos.is_some_and(|qos| self.known.get(filter) != Some(&Some(qos as u8)));
            let wants_replay = self.refreshing.as_mut().is_some_and(|all| all.remove(filter)) || is_new;
            if wants_replay && subscribes {
                self.known.entry(filter.clone()).or_default();
                self.replay.get_or_insert_with(|| RetainedReplay::new(now)).filters.insert(filter.clone());
            }
            let retain_handling = if wants_replay { RetainHandling::Always } else { RetainHandling::IfNew };
            let no_local = !filter.starts_with(SHARE); // [MQTT-3.8.3-4]
            let bridge_options = SubscribeOptions { no_local, retain_as_published: true, retain_handling, ..plain };
            list.push(filter, if is_v5 && subscribes { bridge_options } else { plain });
        }
        let mut properties = PropertiesBuf::new();
        let subscription_id = (!context.terms.name.is_foreign()).then_some(WANTS_MARKS);
        properties.extend(subscription_id.map(Property::SubscriptionId));
        let packet = match (subscribes, list.as_filters()) {
            (true, filters) => Packet::Subscribe(Subscribe {
                packet_id,
                subscription_id,
                properties: properties.as_properties(),
                filters,
            }),
            (false, filters) => Packet::Unsubscribe(Unsubscribe { packet_id, properties: Properties::EMPTY, filters }),
        };
        context.encode(&packet, out);
        self.asked.insert(packet_id, filters.to_vec());
    }

    /// Records the remote's response for each filter in a request.
    pub(super) fn handle_answer(
        &mut self,
        context: &LinkContext<'_>,
        suspects: &mut SuspectFilters,
        now: Instant,
        filters: Vec<(String, Option<QoS>)>,
        codes: &[u8],
    ) {
        self.replay.iter_mut().for_each(|replay| replay.extend(now));
        for (at, (filter, qos)) in filters.into_iter().enumerate() {
            let code = ReasonCode(codes.get(at).copied().unwrap_or_default());
            let problem = (qos.is_some() && code.is_error())
                .then(|| format!("remote rejected the subscription to {filter:?}: {code}"));
            context.report_filter_problem(&filter, problem.as_deref());
            suspects.handle_answer(&filter);
            if let Some(replay) = self.replay.as_mut().filter(|_| problem.is_some()) {
                replay.filters.remove(&filter);
            }
            match qos.filter(|_| problem.is_none()) {
                Some(qos) => self.known.insert(filter, Some(qos as u8)),
                None if problem.is_some() => self.known.insert(filter, None),
                None => self.known.remove(&filter),
            };
        }
    }

    /// Persists the session's filters. The subscriptions become ready once no request is pending.
    pub(super) fn store(&mut self, context: &LinkContext<'_>, has_sent_disconnect: bool) {
        let Self { session, known, replay, stale, asked, is_ready, is_probing, .. } = self;
        *is_ready |= asked.is_empty() && !*is_probing;
        // The next connection requests stale filters again anyway.
        let is_replaying = |filter: &String| {
            !stale.contains(filter) && replay.as_ref().is_some_and(|replay| replay.filters.contains(filter))
        };
        if context.index == 0 && !has_sent_disconnect {
            let mut all: BTreeMap<String, RemoteFilters> = context.bridge.recall(FILTERS);
            all.remove(session);
            all = all.into_iter().take(PARTS_MAX).collect();
            let confirmed = known.iter().map(|(filter, qos)| (filter.clone(), qos.filter(|_| !is_replaying(filter))));
            all.extend(
                (context.terms.keeps_session && !known.is_empty()).then(|| (session.clone(), confirmed.collect())),
            );
            context.bridge.remember(FILTERS, &all);
        }
    }

    pub(super) fn has_pending_requests(&self) -> bool {
        !self.asked.is_empty()
    }

    /// Returns the filters in unanswered SUBSCRIBE packets.
    pub(super) fn unanswered(&self) -> impl Iterator<Item = &String> {
        self.asked.values().flatten().filter(|(_, qos)| qos.is_some()).map(|(filter, _)| filter)
    }
}
