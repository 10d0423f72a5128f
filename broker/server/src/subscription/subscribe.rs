//! Handles SUBSCRIBE and UNSUBSCRIBE: checks permissions, updates the routing table, responds, and starts retained
//! message lookups.

use std::sync::Arc;

use primer::frontend::cluster::Confirmation;
use primer_core::{
    address::{FilterAddress, PROVISION_RESPONSE, Start},
    queue::name::DEAD,
    topic,
    trie::TrieError,
};
use primer_diagnostic::Diagnostic;
use primer_mqtt::{
    ReasonCode, Version,
    codec::{
        packet::{QoS, RetainHandling, Subscribe, SubscribeOptions, Unsubscribe},
        properties::Property,
    },
};

use super::{browse, held_suback::HeldSuback};
use crate::{
    access::{Identity, ReadCoverage},
    diagnostics::{
        incidents::{CANNOT_SUBSCRIBE, IncidentEvent, MAY_NOT_SUBSCRIBE},
        model::Kind,
    },
    limits::{FILTERS_PER_LOCK_MAX, SHARE_NAME_BYTES_MAX, SUBSCRIPTIONS_MAX},
    replication::rows::SessionRows,
    schema::{self, ShareRef, SubscriptionRecord},
    session::{
        RoutedSubscription, SessionState, SharedSession, authorization, consume,
        feed::FeedError,
        hub::{Hub, Plane},
        replication_state::NodeReplication,
        reserve,
        state::{
            active::ActiveSession, cluster_routes::route_cost, consuming::NewFeed, retained_lookups::RetainedLookup,
            subscriptions::cost,
        },
        subscription_rights::{is_routed, reading, split},
        user_budget::{BrowseTurn, filter_quota::NewFilter},
    },
    stats::BrokerStats,
};

struct RequestedFilter<'a> {
    /// Filter as the client wrote it.
    whole: &'a str,
    /// Filter without the share prefix.
    filter: &'a str,
    group: Option<&'a str>,
    options: SubscribeOptions,
    refused: Option<ReasonCode>,
    /// Explanation of the rejection, if the code alone isn't enough.
    why: Option<String>,
    is_new: bool,
    /// Queue that the filter names, if any.
    address: Option<FilterAddress<'a>>,
    /// True if the filter belongs in the routing table.
    is_routed: bool,
    /// How much of the subscription the client may read.
    reading: ReadCoverage,
    /// A `$browse` filter's slot in its tenant's limit.
    browse: Option<BrowseTurn>,
}

impl RequestedFilter<'_> {
    /// Returns a confirmation that all nodes are keeping messages for a queue subscription's group, or that a log
    /// subscription's start has been resolved.
    fn await_group(&self, plane: &Plane, session: &SharedSession) -> Option<Arc<Confirmation>> {
        if self.is_log() {
            return session
                .lock()
                .consuming
                .as_ref()?
                .opened(self.whole)
                .filter(|opened| self.is_new && !opened.is_complete());
        }
        let Some(FilterAddress::Queue { name, .. }) = self.address.filter(|_| self.refused.is_none()) else {
            return None;
        };
        plane.node.queue(name).ok()?.backend().known_everywhere()
    }

    /// Applies the SUBSCRIBE's user properties to a log subscription. Caps the QoS at 1, because a position cannot
    /// guarantee QoS 2.
    fn prepare_log(&mut self, packet: &Subscribe<'_>) {
        let Some(FilterAddress::Log { from, .. }) = &mut self.address else { return };
        self.options.qos = self.options.qos.min(QoS::AtLeastOnce);
        let given = packet.properties.iter().find_map(|property| match property {
            Property::UserProperty("from", text) => Some(text.parse()),
            // EMQX uses Unix microseconds, and no real offset is that large.
            Property::UserProperty("stream-offset", text) => Some(text.parse().map(|start| {
                if let Start::Offset(micros @ 100_000_000_000_000..) = start {
                    Start::Time(micros / 1_000)
                } else {
                    start
                }
            })),
            _ => None,
        });
        match given.transpose() {
            Ok(given) => *from = from.or(given),
            Err(_) => self.refused = self.refused.or(Some(ReasonCode::TOPIC_FILTER_INVALID)),
        }
    }

    /// Rejects the filter, unless it is already rejected, and logs the reason.
    fn refuse(&mut self, hub: &Hub, client_id: &str, FeedError(code, why): FeedError) {
        if self.refused.is_none() {
            hub.stats.denials.log(hub.plane.clock.now_ms(), || {
                let (error, hint) = (why.message.as_str(), why.hint.as_deref());
                tracing::info!(client = client_id, filter = self.whole, error, hint, "subscription rejected");
            });
            let why = primer_diagnostic::with_inline_hint(&why);
            self.refused = Some(code);
            let event = IncidentEvent {
                kind: Kind::Refusal,
                client: client_id,
                identity: None,
                topic: self.whole,
                reason: CANNOT_SUBSCRIBE,
                detail: &why,
                count: 1,
            };
            // A denial records its own incident, which can identify the rule.
            if code != hub.settings.denial() {
                hub.diagnostics.note(&event);
            }
            self.why = Some(why);
        }
    }

    /// Returns the queue or log subscription that the filter describes.
    fn feed(&self, id: Option<u32>) -> Option<NewFeed<'_>> {
        let (form, start) = match self.address? {
            FilterAddress::Queue { form, .. } => (form, None),
            FilterAddress::Log { form, from, .. } => (form, from),
            _ => return None,
        };
        Some(NewFeed { whole: self.whole, form, qos: self.options.qos, id, is_log: self.is_log(), start })
    }

    fn to_stored(&self, session: &SharedSession, id: Option<u32>) -> Box<[u8]> {
        let log_record = self.is_log().then(|| session.lock().consuming.as_ref()?.stored(self.whole));
        log_record.flatten().unwrap_or_else(|| SubscriptionRecord::new(self.options, id, None).to_bytes())
    }

    fn is_existing_queue(&self, plane: &Plane) -> bool {
        let Some(FilterAddress::Queue { name, .. }) = self.address else { return false };
        plane.node.find_queue(name.strip_prefix(DEAD).unwrap_or(name)).is_some()
    }

    const fn is_log(&self) -> bool {
        matches!(self.address, Some(FilterAddress::Log { .. }))
    }

    const fn is_browse(&self) -> bool {
        matches!(self.address, Some(FilterAddress::Browse { .. }))
    }
}

/// Handles a SUBSCRIBE and writes the SUBACK, or returns it if it must wait for other nodes.
pub(crate) fn subscribe(
    hub: &Hub,
    session: &Arc<SharedSession>,
    identity: &Identity,
    packet: &Subscribe<'_>,
) -> Option<HeldSuback> {
    let asked_at = hub.access.changes();
    let mut wanted: Vec<RequestedFilter<'_>> =
        packet.filters.iter().map(|(whole, options)| authorize_filter(hub, identity, whole, options)).collect();
    {
        let state = session.lock();
        wanted.iter_mut().for_each(|request| request.options = state.active.machine.effective_options(request.options));
    }
    if wanted.iter().any(|request| request.reading == ReadCoverage::Some) {
        session.lock().permissions.restrict(); // before the first message arrives
    }
    wanted.iter_mut().for_each(|request| request.prepare_log(packet));
    reject_new_filters_if_unwritable(&hub.plane, &hub.replication, session, &mut wanted);
    for some in wanted.chunks_mut(FILTERS_PER_LOCK_MAX) {
        insert(hub, session, identity, packet.subscription_id, some);
    }
    let stored = wanted
        .iter()
        .filter(|request| request.refused.is_none() && !request.is_browse())
        .map(|request| (request.whole, request.to_stored(session, packet.subscription_id)))
        .collect::<Vec<_>>()
        .into_iter();
    let changes = stored.clone().map(|(whole, value)| (whole, Some(value)));
    let known = replicate_subscriptions(&hub.plane, SessionRows::lock(hub), session, changes);
    let confirmation =
        Confirmation::all(wanted.iter().filter_map(|request| request.await_group(&hub.plane, session)).chain(known));
    let codes: Vec<u8> =
        wanted.iter().map(|request| request.refused.map_or(request.options.qos as u8, |code| code.0)).collect();
    let refused = codes.iter().filter(|code| ReasonCode(**code).is_error()).count();
    hub.stats.counters.totals.subscribes.add(1);
    hub.stats.counters.totals.subscribes_refused.add(refused as u64);
    let why = wanted.iter().find_map(|request| request.why.as_deref().or(request.refused.map(ReasonCode::name)));
    let mut guard = session.lock();
    let state = &mut *guard;
    if hub.access.changes() != asked_at {
        authorization::access_changed(hub, state); // a concurrent change of rights may have missed these subscriptions
    }
    hub.stats.counters.totals.packets_sent.add(1);
    let mut held = Vec::new();
    // A rejection must not wait for the last commit, which has failed.
    let storage = hub.plane.storage().filter(|storage| stored.len() > 0 || storage.check_writable().is_ok());
    let is_held = state.durable.is_some() && storage.is_some() || confirmation.is_some();
    let ActiveSession { machine, outbox, .. } = &mut *state.active;
    let out = if is_held { &mut held } else { outbox };
    if !machine.answer_subscribe(packet.packet_id, &codes, why, out) {
        state.attachment.force_close(ReasonCode::PACKET_TOO_LARGE);
    }
    let mut commit = None;
    if let (Some(durable), Some(storage)) = (&mut state.durable, storage) {
        stored.for_each(|(whole, value)| durable.put(schema::filter_key(whole), value));
        let has_new = wanted.iter().any(|request| request.is_new && request.refused.is_none() && !request.is_browse());
        let group = if has_new { durable.submit_filters(storage) } else { durable.submit(storage) };
        commit = Some(group);
        if confirmation.is_none() {
            durable.hold(group, std::mem::take(&mut held));
        }
    }
    let mut suback =
        confirmation.map(|confirmation| HeldSuback { confirmation, commit, packet: held, replays: Vec::new() });
    look_up_retained(state, &wanted, packet.subscription_id, suback.as_mut());
    drop(guard);
    begin_browsing(hub, session, &wanted);
    suback
}

/// Starts the retained message lookups, or defers them to a held SUBACK.
fn look_up_retained(
    state: &mut SessionState,
    wanted: &[RequestedFilter<'_>],
    id: Option<u32>,
    mut suback: Option<&mut HeldSuback>,
) {
    for requested in wanted
        .iter()
        .filter(|request| request.refused.is_none() && request.group.is_none() && request.address.is_none())
    {
        let sends_retained = match requested.options.retain_handling {
            RetainHandling::Always => true,
            RetainHandling::IfNew => requested.is_new,
            RetainHandling::Never => false,
        };
        state.active.replays.cancel(requested.filter); // this subscription replaces the earlier one
        let replay = sends_retained.then(|| RetainedLookup::new(requested.filter, requested.options.qos, id));
        match &mut suback {
            Some(suback) => suback.replays.extend(replay),
            None => replay.into_iter().for_each(|replay| state.active.replays.add(replay)),
        }
    }
}

fn begin_browsing(hub: &Hub, session: &Arc<SharedSession>, wanted: &[RequestedFilter<'_>]) {
    for request in wanted {
        if let Some(turn) = &request.browse
            && let Some(hub) = hub.me()
        {
            browse::begin(&hub, session, request.whole, Arc::clone(turn));
        }
    }
}

/// Rejects a persistent session's new filters while the disk is full or has failed, because they could be lost on
/// restart. On a partitioned node with a failed disk, every filter is treated as new. Existing subscriptions are
/// unaffected.
fn reject_new_filters_if_unwritable(
    plane: &Plane,
    replication: &NodeReplication,
    session: &SharedSession,
    wanted: &mut [RequestedFilter<'_>],
) {
    let Some(storage) = plane.storage().filter(|storage| storage.check_writable().is_err()) else { return };
    // The client may have unsubscribed on the other side of the partition. That would win after a restart, unless this
    // request is stored on some disk.
    let is_unrecorded = storage.is_read_only() && is_partitioned(plane) && replication.view().others().next().is_none();
    let state = session.lock();
    if let Some(durable) = &state.durable {
        let are_filters_safe = !is_unrecorded && !durable.has_unsaved_filters(storage);
        let is_stored = |whole: &str| are_filters_safe && state.subscriptions.filters().contains(whole);
        let is_new = |requested: &&mut RequestedFilter<'_>| !requested.is_browse() && !is_stored(requested.whole);
        let refuse = |requested: &mut RequestedFilter<'_>| {
            requested.refused = requested.refused.or(Some(ReasonCode::QUOTA_EXCEEDED));
        };
        wanted.iter_mut().filter(is_new).for_each(refuse);
    }
}

/// Handles an UNSUBSCRIBE and writes the UNSUBACK.
pub(crate) fn unsubscribe(hub: &Hub, session: &Arc<SharedSession>, packet: &Unsubscribe<'_>) {
    hub.stats.counters.totals.unsubscribes.add(1);
    let filters: Vec<&str> = packet.filters.iter().map(|(whole, _)| whole).collect();
    if reject_unsubscribe_if_unwritable(&hub.plane, &hub.stats, &mut session.lock(), packet) {
        return;
    }
    let code = |(whole, was_routed): (&&str, bool)| match remove(&hub.plane, &mut session.lock(), whole) || was_routed {
        true => ReasonCode::SUCCESS.0,
        false => ReasonCode::NO_SUBSCRIPTION_EXISTED.0,
    };
    let codes: Vec<u8> = filters.iter().zip(unroute(&hub.plane, session, &filters)).map(code).collect();
    let known = replicate_subscriptions(
        &hub.plane,
        SessionRows::lock(hub),
        session,
        filters.iter().map(|whole| (*whole, None)),
    );
    let mut guard = session.lock();
    let state = &mut *guard;
    hub.stats.counters.totals.packets_sent.add(1);
    state.attachment.add_gate(known);
    let mut held = Vec::new();
    let ActiveSession { machine, outbox, .. } = &mut *state.active;
    let out = if state.durable.is_some() { &mut held } else { outbox };
    if !machine.answer_unsubscribe(packet.packet_id, &codes, out) {
        state.attachment.force_close(ReasonCode::PACKET_TOO_LARGE);
    }
    if let (Some(durable), Some(storage)) = (&mut state.durable, hub.plane.storage()) {
        packet.filters.iter().for_each(|(whole, _)| durable.remove(schema::filter_key(whole)));
        let has_removed = codes.contains(&ReasonCode::SUCCESS.0) || is_partitioned(&hub.plane);
        let group = if has_removed { durable.submit_filters(storage) } else { durable.submit(storage) };
        durable.hold(group, held);
    }
}

/// Rejects a persistent session's UNSUBSCRIBE while the disk is unwritable, because a restart would bring the
/// subscriptions back. Before MQTT 5.0 an UNSUBACK cannot express that, so the connection is closed. Returns true if
/// rejected.
fn reject_unsubscribe_if_unwritable(
    plane: &Plane,
    stats: &BrokerStats,
    state: &mut SessionState,
    packet: &Unsubscribe<'_>,
) -> bool {
    let storage = plane.storage().filter(|storage| storage.is_read_only());
    let Some((storage, durable)) = storage.zip(state.durable.as_ref()) else { return false };
    let removes_any =
        packet.filters.iter().any(|(whole, _)| state.subscriptions.filters().contains(whole)) || is_partitioned(plane);
    if !removes_any && !durable.has_unsaved_filters(storage) {
        return false;
    }
    let codes = vec![ReasonCode::UNSPECIFIED_ERROR.0; packet.filters.iter().count()];
    let ActiveSession { machine, outbox, .. } = &mut *state.active;
    let has_codes = machine.inspect().version().is_some_and(Version::is_v5);
    if has_codes && machine.answer_unsubscribe(packet.packet_id, &codes, outbox) {
        stats.counters.totals.packets_sent.add(1);
    } else {
        state.attachment.force_close(ReasonCode::UNSPECIFIED_ERROR);
    }
    true
}

/// Returns true during a partition and the following merge, when a session may have subscriptions that this node
/// doesn't know about.
fn is_partitioned(plane: &Plane) -> bool {
    plane.node.cluster().is_some_and(|cluster| cluster.membership().may_miss_clients(plane.clock.now_ms()))
}

/// Notifies the cluster of changed subscriptions, each with its stored value, or `None` if it was removed. Returns a
/// confirmation that all nodes have the changes and all of this node's earlier routes.
pub(crate) fn replicate_subscriptions<'f>(
    plane: &Plane,
    rows: Option<SessionRows<'_>>,
    session: &SharedSession,
    changes: impl Iterator<Item = (&'f str, Option<Box<[u8]>>)>,
) -> Option<Arc<Confirmation>> {
    rows.and_then(|rows| rows.subscribe(session, changes)).or_else(|| plane.node.cluster()?.routes_known())
}

/// Removes entries from the routing table. Returns true for each entry that existed.
pub(crate) fn unroute(plane: &Plane, session: &SharedSession, filters: &[impl AsRef<str>]) -> Vec<bool> {
    let mut existed = Vec::with_capacity(filters.len());
    for some in filters.chunks(FILTERS_PER_LOCK_MAX) {
        existed.extend(plane.routes.unsubscribe(session.key, some.iter().map(|whole| split(whole.as_ref()))));
    }
    existed
}

/// Removes a subscription from its session. Returns true if it was a queue subscription.
pub(crate) fn remove(plane: &Plane, state: &mut SessionState, whole: &str) -> bool {
    state.subscriptions.remove(&plane.node, state.memory.account(), whole);
    state.active.replays.cancel(whole); // [MQTT-3.10.4-2]
    state.consuming.as_mut().is_some_and(|consuming| consuming.remove(whole))
}

fn authorize_filter<'a>(
    hub: &Hub,
    identity: &Identity,
    whole: &'a str,
    options: SubscribeOptions,
) -> RequestedFilter<'a> {
    let (filter, group) = split(whole);
    let address = hub.settings.address_of(whole);
    let is_routed = is_routed(&hub.plane.node, address);
    // The `provision` user needs no password, so it may not use wildcards or share groups.
    let is_beyond_claim = identity.is_provisioning() && whole != PROVISION_RESPONSE;
    let reading = if is_beyond_claim {
        ReadCoverage::None
    } else {
        reading(&*hub.access.decider, identity, whole, address, is_routed)
    };
    let mut wanted = RequestedFilter {
        whole,
        filter,
        group,
        options,
        refused: None,
        why: None,
        is_new: true,
        address,
        is_routed,
        reading,
        browse: None,
    };
    if let Some(FilterAddress::Invalid(advice)) = address {
        wanted.refuse(hub, &identity.client_id, FeedError(ReasonCode::TOPIC_FILTER_INVALID, advice.into()));
    } else if group.is_some_and(|name| name.len() > SHARE_NAME_BYTES_MAX) {
        let advice = Diagnostic::new(format!("share name must be at most {SHARE_NAME_BYTES_MAX} bytes"));
        wanted.refuse(hub, &identity.client_id, FeedError(ReasonCode::TOPIC_FILTER_INVALID, advice));
    } else if reading == ReadCoverage::None {
        wanted.refuse(hub, &identity.client_id, FeedError(hub.settings.denial(), "not authorized".into()));
        wanted.why = None; // the code alone says as much as the operator wants to reveal
        hub.diagnostics.note(&IncidentEvent {
            topic: whole,
            ..IncidentEvent::of(Kind::Refusal, identity, MAY_NOT_SUBSCRIBE, &"not authorized to subscribe")
        });
        hub.stats.counters.totals.subscribes_denied.add(1);
    } else if let Some(advice) =
        address.filter(|_| !is_routed).and_then(|address| filtered_queue_advice(&hub.plane, address))
    {
        wanted.refuse(hub, &identity.client_id, FeedError(ReasonCode::TOPIC_FILTER_INVALID, advice));
    }
    wanted
}

/// Returns advice for an address such as `$queue/jobs/plant/#`. The client wants a subset of the queue `jobs`, but
/// would wait forever on the queue `jobs/plant`.
fn filtered_queue_advice(plane: &Plane, address: FilterAddress<'_>) -> Option<Diagnostic> {
    let (FilterAddress::Queue { name, form, .. } | FilterAddress::Browse { name, form, .. }) = address else {
        return None;
    };
    let node = &plane.node;
    let name = name.strip_prefix(DEAD).unwrap_or(name);
    if node.find_queue(name).is_some() {
        return None;
    }
    let (intended, rest) =
        name.rmatch_indices('/').find_map(|(at, _)| Some((node.find_queue(&name[..at])?, &name[at + 1..])))?;
    let is_bound_topic = intended.definition().bind.iter().any(|filter| topic::matches(filter, rest));
    let intended = intended.name();
    (form.suffix.is_some() || is_bound_topic).then(|| {
        Diagnostic::new("queue subscriptions do not support topic filters")
            .with_hint(format!("use {intended}/# to consume the whole queue, or create queue {name:?} first"))
    })
}

/// Rejects filters that exceed the session's subscription limit or its user's memory.
fn check_memory(hub: &Hub, session: &SharedSession, identity: &Identity, wanted: &mut [RequestedFilter<'_>]) {
    let (mut left, mut bytes_left) = {
        let state = session.lock();
        (
            SUBSCRIPTIONS_MAX.saturating_sub(state.subscriptions.filters().len()),
            state.memory.account().remaining_bytes(&hub.plane.budget),
        )
    };
    for requested in wanted.iter_mut().filter(|request| request.refused.is_none()) {
        let bytes = cost(requested.whole) + hub.plane.node.cluster().map_or(0, |_| route_cost(requested.whole));
        // Most clients resubscribe after reconnecting, which uses no extra memory.
        if (left == 0 || bytes > bytes_left) && session.lock().subscriptions.filters().contains(requested.whole) {
            continue;
        }
        let fits_reserve = || {
            SUBSCRIPTIONS_MAX - left < reserve::SUBSCRIPTIONS_MAX
                && bytes <= reserve::SUBSCRIPTION_BYTES_MAX
                && reserve::admit_subscription(hub, identity, requested.whole, requested.is_existing_queue(&hub.plane))
        };
        if left == 0 || bytes > bytes_left && !fits_reserve() {
            requested.refused = Some(ReasonCode::QUOTA_EXCEEDED);
        } else {
            left -= 1;
            bytes_left = bytes_left.saturating_sub(bytes);
        }
    }
}

/// Adds filters to the routing table, under one lock, and to the session.
fn insert(
    hub: &Hub,
    session: &Arc<SharedSession>,
    identity: &Identity,
    id: Option<u32>,
    wanted: &mut [RequestedFilter<'_>],
) {
    check_memory(hub, session, identity, wanted);
    let entries: Vec<(&str, Option<&str>, RoutedSubscription)> = wanted
        .iter()
        .filter(|request| request.refused.is_none() && request.is_routed)
        .map(|request| {
            let share =
                request.group.map(|group| Arc::new(ShareRef { group: group.into(), filter: request.filter.into() }));
            (
                request.filter,
                request.group,
                RoutedSubscription { session: Arc::clone(session), options: request.options, id, share },
            )
        })
        .collect();
    let mut answers = hub.plane.routes.subscribe(session.key, entries.into_iter()).into_iter();
    let mut state = session.lock();
    let mut refused = Vec::new();
    for requested in wanted.iter_mut().filter(|requested| requested.refused.is_none()) {
        let Some(mut answer) = (if requested.is_routed { answers.next() } else { Some(Ok(true)) }) else { break };
        if requested.is_browse() {
            requested.browse = state.memory.account().browse();
            if requested.browse.is_none() {
                let why = "too many concurrent queue browse requests for this user".into();
                requested.refuse(hub, &session.client_id, FeedError(ReasonCode::QUOTA_EXCEEDED, why));
            }
            continue; // browsing leaves no subscription
        }
        let is_known = state.subscriptions.filters().contains(requested.whole);
        if requested.is_log() {
            answer = Ok(!is_known);
        }
        let within_quota = if is_known { Ok(()) } else { check_quota(hub, &state, requested) };
        let served = within_quota
            .and_then(|()| requested.feed(id).map(|feed| consume::subscribe(hub, &mut state, feed)).transpose());
        if let Err(unserved) = served {
            requested.refuse(hub, &session.client_id, unserved);
            if requested.is_routed && !is_known {
                refused.push(requested.whole);
            }
            continue;
        }
        match answer {
            Ok(is_new) => {
                requested.is_new = is_new;
                state.add_subscription(requested.whole);
                state.announce(hub, requested.whole);
            }
            Err(TrieError::TooDeep) => requested.refused = Some(ReasonCode::TOPIC_FILTER_INVALID),
            Err(_) => requested.refused = Some(ReasonCode::QUOTA_EXCEEDED),
        }
    }
    // A filter that occurs twice may have been accepted the second time.
    refused.retain(|whole| !state.subscriptions.filters().contains(whole));
    state.account(&hub.plane);
    drop(state);
    unroute(&hub.plane, session, &refused);
}

fn check_quota(hub: &Hub, state: &SessionState, wanted: &RequestedFilter<'_>) -> Result<(), FeedError> {
    let new = NewFilter {
        whole: wanted.whole,
        is_fully_readable: wanted.reading == ReadCoverage::All,
        session_subscriptions: state.subscriptions.filters().len(),
    };
    let checked = state.memory.account().check_filter(new, hub.settings.options().complex_filters_max);
    checked.map_err(|error| FeedError(ReasonCode::QUOTA_EXCEEDED, error))
}
