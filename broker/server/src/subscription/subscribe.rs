//! Handling of SUBSCRIBE and UNSUBSCRIBE: checks the rights, changes the routing table, answers, and starts the look-up
//! of retained messages.

use std::sync::Arc;

use primer::internal::cluster::Confirmation;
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
    access::{Identity, Reading},
    diagnostics::{
        incidents::{CANNOT_SUBSCRIBE, Event, MAY_NOT_SUBSCRIBE},
        model::Kind,
    },
    limits::{FILTERS_PER_LOCK_MAX, SHARE_NAME_BYTES_MAX, SUBSCRIPTIONS_MAX},
    replication::rows::Rows,
    schema::{self, Share, SubscriptionRecord},
    session::{
        SessionState, SharedSession, Subscription, authorization,
        consume::{self, feed::Unserved},
        hub::{Hub, Plane},
        replication_state::Replication,
        reserve,
        state::{
            active::Active, cluster_routes::route_cost, consuming::NewFeed, retained_lookups::Replay,
            subscriptions::cost,
        },
        subscription_rights::{is_routed, reading, split},
        user_budget::{BrowseTurn, filter_quota::NewFilter},
    },
    stats::Stats,
};

struct Wanted<'a> {
    /// Filter as the client wrote it.
    whole: &'a str,
    /// Filter without the share prefix.
    filter: &'a str,
    group: Option<&'a str>,
    options: SubscribeOptions,
    refused: Option<ReasonCode>,
    /// Reason of the refusal in words, if the code does not say enough.
    why: Option<String>,
    is_new: bool,
    /// Queue that the filter names, if any.
    address: Option<FilterAddress<'a>>,
    /// True if the filter goes into the routing table.
    is_routed: bool,
    /// Part of the messages that the client may read.
    reading: Reading,
    /// Place of a `$browse` filter among those of its tenant.
    browse: Option<BrowseTurn>,
}

impl Wanted<'_> {
    /// Returns the confirmation that all nodes keep messages for the group of a subscription to a queue, or that a
    /// subscription to a log has its start.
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

    /// Applies the user properties of SUBSCRIBE to a subscription to a log. A position cannot promise QoS 2.
    fn prepare_log(&mut self, packet: &Subscribe<'_>) {
        let Some(FilterAddress::Log { from, .. }) = &mut self.address else { return };
        self.options.qos = self.options.qos.min(QoS::AtLeastOnce);
        let given = packet.properties.iter().find_map(|property| match property {
            Property::UserProperty("from", text) => Some(text.parse()),
            // EMQX counts microseconds since 1970, and no offset is that large.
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

    /// Refuses the filter, unless it is refused already, and logs the reason.
    fn refuse(&mut self, hub: &Hub, client_id: &str, Unserved(code, why): Unserved) {
        if self.refused.is_none() {
            hub.stats.denials.log(hub.plane.clock.now_ms(), || {
                let (error, hint) = (why.message.as_str(), why.hint.as_deref());
                tracing::info!(client = client_id, filter = self.whole, error, hint, "subscription rejected");
            });
            let why = primer_diagnostic::with_inline_hint(&why);
            self.refused = Some(code);
            let event = Event {
                kind: Kind::Refusal,
                client: client_id,
                identity: None,
                topic: self.whole,
                reason: CANNOT_SUBSCRIBE,
                detail: &why,
                count: 1,
            };
            // A denial has an incident of its own, which finds the rule.
            if code != hub.settings.denial() {
                hub.diagnostics.note(&event);
            }
            self.why = Some(why);
        }
    }

    /// Returns the subscription to a queue or a log that the filter stands for.
    fn feed(&self, id: Option<u32>) -> Option<NewFeed<'_>> {
        let (form, start) = match self.address? {
            FilterAddress::Queue { form, .. } => (form, None),
            FilterAddress::Log { form, from, .. } => (form, from),
            _ => return None,
        };
        Some(NewFeed { whole: self.whole, form, qos: self.options.qos, id, is_log: self.is_log(), start })
    }

    fn to_stored(&self, session: &SharedSession, id: Option<u32>) -> Box<[u8]> {
        let of_log = self.is_log().then(|| session.lock().consuming.as_ref()?.stored(self.whole));
        of_log.flatten().unwrap_or_else(|| SubscriptionRecord::new(self.options, id, None).to_bytes())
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

/// Carries out a SUBSCRIBE and answers it. Returns the answer instead if it has to wait for other nodes.
pub(crate) fn subscribe(
    hub: &Hub,
    session: &Arc<SharedSession>,
    identity: &Identity,
    packet: &Subscribe<'_>,
) -> Option<HeldSuback> {
    let asked_at = hub.access.changes();
    let mut wanted: Vec<Wanted<'_>> =
        packet.filters.iter().map(|(whole, options)| judge(hub, identity, whole, options)).collect();
    {
        let state = session.lock();
        wanted.iter_mut().for_each(|one| one.options = state.active.machine.effective_options(one.options));
    }
    if wanted.iter().any(|one| one.reading == Reading::Some) {
        session.lock().rights.restrict(); // before the first message arrives
    }
    wanted.iter_mut().for_each(|one| one.prepare_log(packet));
    refuse_new(&hub.plane, &hub.replication, session, &mut wanted);
    for some in wanted.chunks_mut(FILTERS_PER_LOCK_MAX) {
        insert(hub, session, identity, packet.subscription_id, some);
    }
    let stored = wanted
        .iter()
        .filter(|one| one.refused.is_none() && !one.is_browse())
        .map(|one| (one.whole, one.to_stored(session, packet.subscription_id)))
        .collect::<Vec<_>>()
        .into_iter();
    let changes = stored.clone().map(|(whole, value)| (whole, Some(value)));
    let known = tell_cluster(&hub.plane, Rows::lock(hub), session, changes);
    let confirmation =
        Confirmation::all(wanted.iter().filter_map(|one| one.await_group(&hub.plane, session)).chain(known));
    let codes: Vec<u8> = wanted.iter().map(|one| one.refused.map_or(one.options.qos as u8, |code| code.0)).collect();
    let refused = codes.iter().filter(|code| ReasonCode(**code).is_error()).count();
    hub.stats.counters.totals.subscribes.add(1);
    hub.stats.counters.totals.subscribes_refused.add(refused as u64);
    let why = wanted.iter().find_map(|one| one.why.as_deref().or(one.refused.map(ReasonCode::name)));
    let mut guard = session.lock();
    let state = &mut *guard;
    if hub.access.changes() != asked_at {
        authorization::access_changed(hub, state); // a concurrent change of rights may have missed these subscriptions
    }
    hub.stats.counters.totals.packets_sent.add(1);
    let mut held = Vec::new();
    // A refusal must not wait for the last commit, which has failed.
    let storage = hub.plane.storage().filter(|storage| stored.len() > 0 || storage.takes_writes().is_ok());
    let is_held = state.durable.is_some() && storage.is_some() || confirmation.is_some();
    let Active { machine, outbox, .. } = &mut *state.active;
    let out = if is_held { &mut held } else { outbox };
    if !machine.answer_subscribe(packet.packet_id, &codes, why, out) {
        state.attachment.force_close(ReasonCode::PACKET_TOO_LARGE);
    }
    let mut commit = None;
    if let (Some(durable), Some(storage)) = (&mut state.durable, storage) {
        stored.for_each(|(whole, value)| durable.put(schema::filter_key(whole), value));
        let has_new = wanted.iter().any(|one| one.is_new && one.refused.is_none() && !one.is_browse());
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

/// Begins the look-ups of retained messages, or leaves them to a SUBACK that has to wait.
fn look_up_retained(
    state: &mut SessionState,
    wanted: &[Wanted<'_>],
    id: Option<u32>,
    mut suback: Option<&mut HeldSuback>,
) {
    for one in wanted.iter().filter(|one| one.refused.is_none() && one.group.is_none() && one.address.is_none()) {
        let sends_retained = match one.options.retain_handling {
            RetainHandling::Always => true,
            RetainHandling::IfNew => one.is_new,
            RetainHandling::Never => false,
        };
        state.active.replays.cancel(one.filter); // this subscription replaces the earlier one
        let replay = sends_retained.then(|| Replay::new(one.filter, one.options.qos, id));
        match &mut suback {
            Some(suback) => suback.replays.extend(replay),
            None => replay.into_iter().for_each(|replay| state.active.replays.add(replay)),
        }
    }
}

fn begin_browsing(hub: &Hub, session: &Arc<SharedSession>, wanted: &[Wanted<'_>]) {
    for one in wanted {
        if let Some(turn) = &one.browse
            && let Some(hub) = hub.me()
        {
            browse::begin(&hub, session, one.whole, Arc::clone(turn));
        }
    }
}

/// Refuses new filters of a persistent session while the disk is full or has failed, because they could be lost in a
/// restart. At a node that is cut off with a failed disk, every filter counts as new. Existing subscriptions remain.
fn refuse_new(plane: &Plane, replication: &Replication, session: &SharedSession, wanted: &mut [Wanted<'_>]) {
    let Some(storage) = plane.storage().filter(|storage| storage.takes_writes().is_err()) else { return };
    // The client may have unsubscribed on the far side. That would win after a restart, unless a disk has this request.
    let is_unrecorded = storage.is_read_only() && is_in_cut(plane) && replication.view().others().next().is_none();
    let state = session.lock();
    if let Some(durable) = &state.durable {
        let are_filters_safe = !is_unrecorded && !durable.has_unsaved_filters(storage);
        let is_stored = |whole: &str| are_filters_safe && state.subscriptions.filters().contains(whole);
        let is_new = |one: &&mut Wanted<'_>| !one.is_browse() && !is_stored(one.whole);
        let refuse = |one: &mut Wanted<'_>| one.refused = one.refused.or(Some(ReasonCode::QUOTA_EXCEEDED));
        wanted.iter_mut().filter(is_new).for_each(refuse);
    }
}

/// Carries out an UNSUBSCRIBE and answers it.
pub(crate) fn unsubscribe(hub: &Hub, session: &Arc<SharedSession>, packet: &Unsubscribe<'_>) {
    hub.stats.counters.totals.unsubscribes.add(1);
    let filters: Vec<&str> = packet.filters.iter().map(|(whole, _)| whole).collect();
    if refuse_removal(&hub.plane, &hub.stats, &mut session.lock(), packet) {
        return;
    }
    let code = |(whole, was_routed): (&&str, bool)| match remove(&hub.plane, &mut session.lock(), whole) || was_routed {
        true => ReasonCode::SUCCESS.0,
        false => ReasonCode::NO_SUBSCRIPTION_EXISTED.0,
    };
    let codes: Vec<u8> = filters.iter().zip(unroute(&hub.plane, session, &filters)).map(code).collect();
    let known = tell_cluster(&hub.plane, Rows::lock(hub), session, filters.iter().map(|whole| (*whole, None)));
    let mut guard = session.lock();
    let state = &mut *guard;
    hub.stats.counters.totals.packets_sent.add(1);
    state.attachment.add_gate(known);
    let mut held = Vec::new();
    let Active { machine, outbox, .. } = &mut *state.active;
    let out = if state.durable.is_some() { &mut held } else { outbox };
    if !machine.answer_unsubscribe(packet.packet_id, &codes, out) {
        state.attachment.force_close(ReasonCode::PACKET_TOO_LARGE);
    }
    if let (Some(durable), Some(storage)) = (&mut state.durable, hub.plane.storage()) {
        packet.filters.iter().for_each(|(whole, _)| durable.remove(schema::filter_key(whole)));
        let has_removed = codes.contains(&ReasonCode::SUCCESS.0) || is_in_cut(&hub.plane);
        let group = if has_removed { durable.submit_filters(storage) } else { durable.submit(storage) };
        durable.hold(group, held);
    }
}

/// Refuses an UNSUBSCRIBE of a persistent session while the disk takes no writes, because a restart would bring the
/// subscriptions back. Before MQTT 5.0, an UNSUBACK cannot say that, and the connection ends. Returns true if refused.
fn refuse_removal(plane: &Plane, stats: &Stats, state: &mut SessionState, packet: &Unsubscribe<'_>) -> bool {
    let storage = plane.storage().filter(|storage| storage.is_read_only());
    let Some((storage, durable)) = storage.zip(state.durable.as_ref()) else { return false };
    let removes_any =
        packet.filters.iter().any(|(whole, _)| state.subscriptions.filters().contains(whole)) || is_in_cut(plane);
    if !removes_any && !durable.has_unsaved_filters(storage) {
        return false;
    }
    let codes = vec![ReasonCode::UNSPECIFIED_ERROR.0; packet.filters.iter().count()];
    let Active { machine, outbox, .. } = &mut *state.active;
    let has_codes = machine.version().is_some_and(Version::is_v5);
    if has_codes && machine.answer_unsubscribe(packet.packet_id, &codes, outbox) {
        stats.counters.totals.packets_sent.add(1);
    } else {
        state.attachment.force_close(ReasonCode::UNSPECIFIED_ERROR);
    }
    true
}

/// Returns true during a cut and its merge. A session may then have subscriptions that this node does not know.
fn is_in_cut(plane: &Plane) -> bool {
    plane.node.cluster().is_some_and(|cluster| cluster.membership().may_miss_clients(plane.clock.now_ms()))
}

/// Tells the cluster about changed subscriptions, each with its stored value; `None` after a removal. Returns the
/// confirmation that all nodes know the changes, and all earlier routes of this node.
pub(crate) fn tell_cluster<'f>(
    plane: &Plane,
    rows: Option<Rows<'_>>,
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

/// Removes a subscription from its session. Returns true for a subscription to a queue.
pub(crate) fn remove(plane: &Plane, state: &mut SessionState, whole: &str) -> bool {
    state.subscriptions.remove(plane, state.memory.account(), whole);
    state.active.replays.cancel(whole); // [MQTT-3.10.4-2]
    state.consuming.as_mut().is_some_and(|consuming| consuming.remove(whole))
}

fn judge<'a>(hub: &Hub, identity: &Identity, whole: &'a str, options: SubscribeOptions) -> Wanted<'a> {
    let (filter, group) = split(whole);
    let address = hub.settings.address_of(whole);
    let is_routed = is_routed(&hub.plane.node, address);
    // The user `provision` needs no password, and so gets no wildcard and no share group.
    let is_beyond_claim = identity.is_provisioning() && whole != PROVISION_RESPONSE;
    let reading = if is_beyond_claim {
        Reading::None
    } else {
        reading(&*hub.access.decider, identity, whole, address, is_routed)
    };
    let mut wanted = Wanted {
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
        wanted.refuse(hub, &identity.client_id, Unserved(ReasonCode::TOPIC_FILTER_INVALID, advice.into()));
    } else if group.is_some_and(|name| name.len() > SHARE_NAME_BYTES_MAX) {
        let advice = Diagnostic::new(format!("share name must be at most {SHARE_NAME_BYTES_MAX} bytes"));
        wanted.refuse(hub, &identity.client_id, Unserved(ReasonCode::TOPIC_FILTER_INVALID, advice));
    } else if reading == Reading::None {
        wanted.refuse(hub, &identity.client_id, Unserved(hub.settings.denial(), "not authorized".into()));
        wanted.why = None; // the code alone says as much as the operator wants to reveal
        hub.diagnostics.note(&Event {
            topic: whole,
            ..Event::of(Kind::Refusal, identity, MAY_NOT_SUBSCRIBE, &"not authorized to subscribe")
        });
        hub.stats.counters.totals.subscribes_denied.add(1);
    } else if let Some(advice) = address.filter(|_| !is_routed).and_then(|address| filtered_queue(&hub.plane, address))
    {
        wanted.refuse(hub, &identity.client_id, Unserved(ReasonCode::TOPIC_FILTER_INVALID, advice));
    }
    wanted
}

/// Returns advice for an address such as `$queue/jobs/plant/#`. Its author wants a part of the queue `jobs`, and would
/// wait for ever at the queue `jobs/plant`.
fn filtered_queue(plane: &Plane, address: FilterAddress<'_>) -> Option<Diagnostic> {
    let (FilterAddress::Queue { name, form, .. } | FilterAddress::Browse { name, form, .. }) = address else {
        return None;
    };
    let node = &plane.node;
    let name = name.strip_prefix(DEAD).unwrap_or(name);
    if node.find_queue(name).is_some() {
        return None;
    }
    let (meant, rest) =
        name.rmatch_indices('/').find_map(|(at, _)| Some((node.find_queue(&name[..at])?, &name[at + 1..])))?;
    let is_its_topic = meant.definition().bind.iter().any(|filter| topic::matches(filter, rest));
    let meant = meant.name();
    (form.suffix.is_some() || is_its_topic).then(|| {
        Diagnostic::new("queue subscriptions do not support topic filters")
            .with_hint(format!("use {meant}/# to consume the whole queue, or create queue {name:?} first"))
    })
}

/// Rejects the filters for which the session has no space, or its user has no memory.
fn check_memory(hub: &Hub, session: &SharedSession, identity: &Identity, wanted: &mut [Wanted<'_>]) {
    let (mut left, mut bytes_left) = {
        let state = session.lock();
        (
            SUBSCRIPTIONS_MAX.saturating_sub(state.subscriptions.filters().len()),
            state.memory.account().room(&hub.plane.budget),
        )
    };
    for one in wanted.iter_mut().filter(|one| one.refused.is_none()) {
        let bytes = cost(one.whole) + hub.plane.node.cluster().map_or(0, |_| route_cost(one.whole));
        // Most clients subscribe again after reconnecting, which takes no further memory.
        if (left == 0 || bytes > bytes_left) && session.lock().subscriptions.filters().contains(one.whole) {
            continue;
        }
        let fits_reserve = || {
            SUBSCRIPTIONS_MAX - left < reserve::SUBSCRIPTIONS_MAX
                && bytes <= reserve::SUBSCRIPTION_BYTES_MAX
                && hub.reserve.admit_subscription(hub, identity, one.whole, one.is_existing_queue(&hub.plane))
        };
        if left == 0 || bytes > bytes_left && !fits_reserve() {
            one.refused = Some(ReasonCode::QUOTA_EXCEEDED);
        } else {
            left -= 1;
            bytes_left = bytes_left.saturating_sub(bytes);
        }
    }
}

/// Adds filters to the routing table, under one lock, and to the session.
fn insert(hub: &Hub, session: &Arc<SharedSession>, identity: &Identity, id: Option<u32>, wanted: &mut [Wanted<'_>]) {
    check_memory(hub, session, identity, wanted);
    let entries: Vec<(&str, Option<&str>, Subscription)> = wanted
        .iter()
        .filter(|one| one.refused.is_none() && one.is_routed)
        .map(|one| {
            let share = one.group.map(|group| Arc::new(Share { group: group.into(), filter: one.filter.into() }));
            (one.filter, one.group, Subscription { session: Arc::clone(session), options: one.options, id, share })
        })
        .collect();
    let mut answers = hub.plane.routes.subscribe(session.key, entries.into_iter()).into_iter();
    let mut state = session.lock();
    let mut refused = Vec::new();
    for one in wanted.iter_mut().filter(|one| one.refused.is_none()) {
        let Some(mut answer) = (if one.is_routed { answers.next() } else { Some(Ok(true)) }) else { break };
        if one.is_browse() {
            one.browse = state.memory.account().browse();
            if one.browse.is_none() {
                let why = "too many concurrent queue browse requests for this user".into();
                one.refuse(hub, &session.client_id, Unserved(ReasonCode::QUOTA_EXCEEDED, why));
            }
            continue; // browsing leaves no subscription
        }
        let is_known = state.subscriptions.filters().contains(one.whole);
        if one.is_log() {
            answer = Ok(!is_known);
        }
        let within_quota = if is_known { Ok(()) } else { check_quota(hub, &state, one) };
        let served =
            within_quota.and_then(|()| one.feed(id).map(|feed| consume::subscribe(hub, &mut state, feed)).transpose());
        if let Err(unserved) = served {
            one.refuse(hub, &session.client_id, unserved);
            if one.is_routed && !is_known {
                refused.push(one.whole);
            }
            continue;
        }
        match answer {
            Ok(is_new) => {
                one.is_new = is_new;
                state.add_subscription(one.whole);
                state.announce(hub, one.whole);
            }
            Err(TrieError::TooDeep) => one.refused = Some(ReasonCode::TOPIC_FILTER_INVALID),
            Err(_) => one.refused = Some(ReasonCode::QUOTA_EXCEEDED),
        }
    }
    // A filter that occurs twice may have been accepted the second time.
    refused.retain(|whole| !state.subscriptions.filters().contains(whole));
    state.account(&hub.plane);
    drop(state);
    unroute(&hub.plane, session, &refused);
}

fn check_quota(hub: &Hub, state: &SessionState, wanted: &Wanted<'_>) -> Result<(), Unserved> {
    let new = NewFilter {
        whole: wanted.whole,
        is_fully_readable: wanted.reading == Reading::All,
        session_subscriptions: state.subscriptions.filters().len(),
    };
    let checked = state.memory.account().check_filter(new, hub.settings.options().complex_filters_max);
    checked.map_err(|error| Unserved(ReasonCode::QUOTA_EXCEEDED, error))
}
