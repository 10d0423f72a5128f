//! Handles CONNECT in a cluster: moves the session to the client's node and announces the connection to all nodes.
//!
//! 1. The node claims the session. From then on, new messages are routed to this node and parked.
//! 2. All steady nodes acknowledge the claim. The previous leader does so after its connection has closed.
//! 3. All steady nodes report which messages are complete and which exchanges are still open.
//! 4. The session is opened as on a standalone broker. Meanwhile, older messages are fetched and placed ahead of the
//!    parked ones.

use std::sync::Arc;

use primer::frontend::cluster::{Confirmation, MessageIdSet};
use primer_core::{address::SHARE, time::ClusterTime};
use primer_mqtt::session::ConnectionTerms;
use primer_sessions::{
    ownership, wills,
    wire::{Message as _, SessionRow},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    time::{Instant, timeout},
};

use super::{client_ids, reconcile, reports};
use crate::{
    access::Identity,
    limits::{CONNECTION_ROW_BYTES, MOVE_TIMEOUT, OPEN_AFTER_MOVE_MS, REPLICA_TICK, SMALL_BYTES_MAX},
    replication::{exchanges, replicas, rows::SessionRows},
    session::{
        SessionState, SharedSession,
        hub::{Hub, Plane},
        replication_state::NodeReplication,
        user_budget::Tenants,
        will::SessionWill,
    },
    timers::Timer,
};

/// Waits until a node that is starting or waking up has discovered its peers, so the client's publishes can reach their
/// subscribers.
///
/// Returns false if the client closed its connection in the meantime. It has probably connected to another node, and
/// its stale CONNECT would steal the session from there. `rest` holds the bytes that follow the CONNECT.
pub(crate) async fn await_nodes(
    plane: &Plane,
    replication: &NodeReplication,
    stream: &mut (impl AsyncRead + Unpin + ?Sized),
    rest: &mut Vec<u8>,
) -> bool {
    let begun = Instant::now();
    if let Some(cluster) = plane.node.cluster() {
        cluster.ready().await;
    }
    replication.awake(&plane.clock).await;
    let may_be_gone = rest.is_empty() && begun.elapsed() >= REPLICA_TICK;
    !(may_be_gone && matches!(timeout(REPLICA_TICK, stream.read_buf(rest)).await, Ok(Ok(0) | Err(_))))
}

/// Charges the connection's rows against the user's share of the cluster links. Large rows wait until that share is
/// available.
pub(crate) async fn charge_link_usage(
    plane: &Plane,
    tenants: &Tenants,
    identity: &Identity,
    will: Option<&SessionWill>,
) {
    let Some(cluster) = plane.node.cluster() else { return };
    let share = tenants.link_share(identity);
    // The will is sent twice: once in its row, and again when it is published.
    let will_bytes = will.map_or(0, |will| 2 * will.bytes());
    let bytes = CONNECTION_ROW_BYTES + identity.client_id.len() + will_bytes;
    while bytes > SMALL_BYTES_MAX
        && let Some(renewed) = cluster.link_shares().await_share(&share)
    {
        // Waiting for link capacity cannot fail.
        let _ = renewed.wait().await;
    }
    cluster.link_shares().charge(&share, bytes);
}

/// Moves the client's persistent session to this node, if it exists elsewhere.
pub(crate) async fn fetch_session(hub: &Arc<Hub>, identity: &Identity, terms: &ConnectionTerms) {
    hub.replication.awake(&hub.plane.clock).await;
    let Some(session) = begin_move(hub, identity) else { return };
    session.until(|state| state.replica.as_ref().is_none_or(|replica| replica.ownership.moving().is_none())).await;
    if terms.clean_start && session.lock().subscriptions.filters().any(|filter| filter.starts_with(SHARE)) {
        // The session is about to end and hand its messages over to other group members.
        let has_all = session
            .until(|state| state.replica.as_ref().is_none_or(|replica| !replica.messages.inspect().is_catching_up()));
        // Any messages still missing are discarded with the session.
        let _ = timeout(MOVE_TIMEOUT, has_all).await;
    }
}

/// Claims a session unless its last connection was on this node. Returns the session that the client must wait for.
///
/// The waits in `finish_move` only prevent duplicates, so they can time out without losing messages.
fn begin_move(hub: &Arc<Hub>, identity: &Identity) -> Option<Arc<SharedSession>> {
    let rows = SessionRows::lock(hub)?;
    let client_id = &*identity.client_id;
    let (row, stamp) = rows.session(client_id)?;
    reconcile::apply_session_row(&rows, client_id);
    let row = row.filter(|row| row.is_persistent)?;
    let session = hub.registry.get(client_id)?;
    let mut state = session.lock();
    let may_move = state.permissions.reader().is_none_or(|owner| hub.access.may_take_over(owner, identity));
    let replica = state.replica.as_mut().filter(|_| may_move)?;
    if replica.ownership.begin_move(&row, stamp, replica.note.served()) {
        replica.messages.catch_up();
        let view = hub.replication.view();
        let now_ms = hub.plane.clock.now_ms();
        let is_pending =
            |will: &SessionWill| wills::moves_with_session(now_ms, &row, will.delay_s, &replica.ownership, &view);
        let will =
            row.will.clone().filter(|stored| SessionWill::from_stored(stored).is_some_and(|will| is_pending(&will)));
        let absent_ms = replica.ownership.absent_ms(now_ms).unwrap_or(0);
        let is_in_time = absent_ms < u64::from(row.expiry_s) * 1000;
        let claim = rows.cluster.sessions().next_claim(client_id);
        client_ids::announce_connect(rows.cluster, claim, identity);
        let claimed =
            SessionRow { leader: rows.own.0, is_connected: false, will, absent_ms, is_presumed: false, ..row };
        rows.write(client_id, Some(&claimed.encode_to_vec()), claim);
        // Run in a separate task, because the client may disconnect.
        primer::frontend::system::spawn(finish_move(
            Arc::clone(hub),
            Arc::clone(&session),
            rows.barrier([client_id.to_owned()]),
            is_in_time,
        ));
    }
    drop(state);
    reconcile::apply_session_row(&rows, client_id);
    Some(session)
}

/// `is_in_time` is true if the session had not expired when the CONNECT arrived.
async fn finish_move(hub: Arc<Hub>, session: Arc<SharedSession>, claimed: Option<Arc<Confirmation>>, is_in_time: bool) {
    if let Some(claimed) = claimed {
        // A node that doesn't respond in time merges its state later.
        let _ = timeout(MOVE_TIMEOUT, claimed.wait()).await;
    }
    // Wait briefly for any earlier connection on this node to close.
    let _ = timeout(MOVE_TIMEOUT, session.until(SessionState::is_free)).await;
    reconcile::apply_changed_rows(&hub, &[Box::from(&*session.client_id)]);
    session.lock().replica.iter_mut().for_each(|replica| replica.ownership.handle_claimed());
    reports::poll(&hub, [Arc::clone(&session)]);
    let all_have_answered = session
        .until(|state| state.replica.as_ref().is_none_or(|replica| !replica.messages.inspect().has_pending_requests()));
    // A node that doesn't respond in time merges its state later.
    let _ = timeout(MOVE_TIMEOUT, all_have_answered).await;
    let mut state = session.lock();
    let claimed_at = state.claim.as_ref().map_or(ClusterTime::ZERO, |claim| claim.time);
    let is_free = !state.is_connected();
    if let Some(replica) = &mut state.replica {
        replica.ownership.end_move();
        if replica.ownership.is_leader() && is_free {
            replica.note.set_served(claimed_at);
            exchanges::adopt(&hub.plane, &hub.replication, &mut state);
            replicas::store_note(&mut state);
            hub.stats.counters.sessions_moved.add(1);
            // Don't let the session expire because of the time spent waiting for other nodes.
            let earliest_end_ms = hub.plane.clock.now_ms() + OPEN_AFTER_MOVE_MS;
            if is_in_time && state.lifetime.expiry_s() > 0 && state.lifetime.ends_at_ms() < earliest_end_ms {
                state.lifetime.set_ends_at_ms(earliest_end_ms);
                hub.timers.arm(earliest_end_ms, Timer::SessionEnd(Arc::clone(&session.client_id)));
            }
        }
    }
    drop(state);
    session.changed.notify_waiters();
}

/// Announces a new connection to all nodes. The CONNACK is held until they have the session and the will.
pub(crate) fn opened(hub: &Arc<Hub>, session: &Arc<SharedSession>, identity: &Identity, terms: &ConnectionTerms) {
    let Some(rows) = SessionRows::lock(hub) else {
        if let Some(cluster) = hub.plane.node.cluster() {
            let claim = cluster.rows().stamp();
            session.lock().claim = Some(Box::new(claim));
            client_ids::announce_connect(cluster, claim, identity);
        }
        return;
    };
    let client_id = &*session.client_id;
    let before = rows.session(client_id);
    let row = before.as_ref().and_then(|(row, _)| row.as_ref());
    let mut state = session.lock();
    if state.replica.is_some() && row.is_none_or(|row| row.leader != rows.own.0) {
        // The client has connected to another node since the move.
        state.will.set(None);
        replicas::yield_to_newer_connection(hub, &mut state);
        return hub.replication.defer(client_id);
    }
    let claim = rows.cluster.sessions().next_claim(client_id);
    state.claim = Some(Box::new(claim));
    let is_new = state.replica.is_none() && terms.session_expiry_s > 0;
    if is_new {
        replicas::replicate(&hub.plane, &mut state, None, MessageIdSet::default(), |_| None);
    }
    if let Some(replica) = &mut state.replica {
        if is_new {
            replica.note.epoch = ownership::first_epoch(claim, terms.clean_start, before.as_ref());
        }
        replica.note.set_served(claim.time);
        replica.ownership.handle_connect();
        replica.exchanges.handle_connect();
        replicas::store_note(&mut state);
        state.count_dropped(hub); // also notifies the store
        state.announce_all(hub);
    }
    if let Some(will) = state.will.get().and_then(|will| will.retained()) {
        hub.replication.retained_wills.lock().insert(Arc::clone(&session.client_id), will.clone());
    }
    if !client_ids::is_fresh(identity, terms) {
        client_ids::announce_connect(rows.cluster, claim, identity);
    }
    let new = rows.encode_session_row(&state);
    if new.is_some() || row.is_some() {
        rows.write(client_id, new.as_deref(), claim);
    }
    if new.is_some() || before.is_some() {
        // Otherwise, after a crash, the stored record that an earlier session ended would end this one.
        let stored = (is_new && before.is_some()).then(|| when_stored(&hub.plane));
        state.attachment.add_gate(rows.barrier([client_id.to_owned()]).into_iter().chain(stored));
    }
    drop(state);
    if is_new {
        reconcile::apply_subscription_rows(&rows, session);
    }
}

/// Returns a confirmation that completes once all earlier changes are stored.
fn when_stored(plane: &Plane) -> Arc<Confirmation> {
    let node = plane.node.clone();
    let stored = Confirmation::of(1);
    let confirmation = Arc::clone(&stored);
    primer::frontend::system::spawn(async move {
        // If the commit fails, a later commit retries its changes.
        let _ = node.sync().await;
        stored.confirm(Ok(()));
    });
    confirmation
}
