//! Session rows in the replicated table.
//!
//! ```text
//! client identifier               `SessionRow`
//! client identifier, 0, filter    u64 epoch (little-endian), subscription as in `schema`
//! ```
//!
//! Lock order: the rows, the routing table, a session.

use std::sync::Arc;

use parking_lot::ReentrantMutexGuard;
use primer::{
    NodeId,
    frontend::cluster::{Cluster, Confirmation, Stamp},
};
use primer_sessions::{
    claim,
    ownership::{self, subscription_row},
    wire::{Message as _, Notice, SessionRow, UrgentRow},
};

use crate::{
    replication::send_notice,
    schema::{self, subscription_key},
    session::{SessionState, SharedSession, hub::Hub},
};

/// A guard that holds the lock on the session rows.
pub(crate) struct SessionRows<'h> {
    pub(crate) hub: &'h Hub,
    pub(crate) cluster: &'h Cluster,
    pub(crate) own: NodeId,
    _order: ReentrantMutexGuard<'h, ()>,
}

impl<'h> SessionRows<'h> {
    /// Locks the rows. Returns `None` outside a cluster.
    pub(crate) fn lock(hub: &'h Hub) -> Option<Self> {
        let cluster = hub.plane.node.cluster().filter(|cluster| hub.replication.is_on() && !cluster.has_ended())?;
        Some(Self { hub, cluster, own: cluster.node(), _order: hub.replication.order.lock() })
    }

    /// Returns a session's row and its stamp. The row is `None` if the session has ended.
    pub(crate) fn session(&self, client_id: &str) -> Option<(Option<SessionRow>, Stamp)> {
        let (value, stamp) = self.cluster.sessions().get(client_id)?;
        Some((value.and_then(|value| SessionRow::decode(&*value).ok()), stamp))
    }

    /// Returns true if a client with a row is connected to another node.
    pub(crate) fn is_connected_elsewhere(&self, client_id: &str) -> bool {
        let Some((Some(row), stamp)) = self.session(client_id) else { return false };
        row.is_connected && row.leader != self.own.0 && !self.is_publishing_will(client_id, stamp)
    }

    /// Returns true if this node is publishing a row's will, and will revise the row once that is confirmed.
    pub(crate) fn is_publishing_will(&self, client_id: &str, stamp: Stamp) -> bool {
        self.hub.replication.kept_wills.lock().contains(client_id, stamp)
            || self.hub.waiting_wills.has_row(client_id, stamp)
    }

    pub(crate) fn write(&self, key: &str, value: Option<&[u8]>, stamp: Stamp) {
        self.cluster.sessions().put(key, value, stamp);
    }

    /// Changes or deletes a row without making a new claim. `read` is the stamp that the caller based its decision on.
    /// Another node's claim can arrive at any moment, even under this lock, and must win.
    pub(crate) fn revise(&self, key: &str, value: Option<&[u8]>, read: Stamp) {
        self.write(key, value, claim::revise(read, self.own));
    }

    /// Returns the encoded row for a session led by this node, or `None` if other nodes don't need to know about it.
    pub(crate) fn encode_session_row(&self, state: &SessionState) -> Option<Vec<u8>> {
        let now_ms = self.hub.plane.clock.now_ms();
        let row = || SessionRow {
            leader: self.own.0,
            epoch: state.replica.as_ref().map_or(0, |replica| replica.note.epoch),
            is_persistent: state.replica.is_some(),
            is_connected: state.is_connected(),
            absent_ms: state.replica.as_ref().and_then(|replica| replica.ownership.absent_ms(now_ms)).unwrap_or(0),
            is_presumed: is_presumed(state),
            expiry_s: state.lifetime.expiry_s(),
            identity: state.permissions.reader().map(|identity| schema::identity(identity)).unwrap_or_default(),
            will: state.will.get().map(|will| will.to_stored().into()),
        };
        (state.replica.is_some() || state.will.is_some()).then(|| row().encode_to_vec())
    }

    /// Returns the stamp if the row belongs to the last connection known here, and names this node as the leader.
    ///
    /// Only the leader for the current claim may report that a connection or session has ended. Otherwise a former
    /// leader could revise a later connection's row, and its revision would win.
    fn own_stamp(&self, session: &SharedSession) -> Option<Stamp> {
        let (row, stamp) = self.session(&session.client_id)?;
        let is_own = row.is_some_and(|row| row.leader == self.own.0)
            && session.lock().claim.as_deref() == Some(&claim::of(stamp));
        if !is_own {
            self.hub.replication.defer(&session.client_id);
        }
        is_own.then_some(stamp)
    }

    /// Notifies all nodes that the connection has ended or the will is gone.
    pub(crate) fn update(&self, session: &SharedSession) {
        self.share_positions(session);
        if let Some(stamp) =
            self.own_stamp(session).filter(|stamp| !self.is_publishing_will(&session.client_id, *stamp))
        {
            let state = session.lock();
            // After a power failure, this node knows no more about the client than a successor does. It must not
            // override an expiry or a deletion that it has not heard of yet.
            let is_guess = is_presumed(&state) && self.hub.replication.lost_before_start().is_empty();
            let revision = if is_guess { claim::presume(stamp) } else { claim::revise(stamp, self.own) };
            if !state.has_ended() {
                self.write(&session.client_id, self.encode_session_row(&state).as_deref(), revision);
            }
        }
    }

    /// Notifies all nodes that a session has expired even though it is still kept, unless its row already says so.
    ///
    /// Rows have no timestamp, so a node that receives one late would otherwise restart the expiry interval.
    pub(crate) fn report_expiry(&self, session: &SharedSession) {
        let Some((Some(row), _)) = self.session(&session.client_id) else { return };
        let is_moving = session.lock().replica.as_ref().is_some_and(|replica| replica.ownership.moving().is_some());
        if !is_moving && row.absent_ms < u64::from(row.expiry_s) * 1000 {
            self.update(session);
        }
    }

    /// Sends a session's log positions to all nodes.
    pub(crate) fn share_positions(&self, session: &SharedSession) {
        let mut state = session.lock();
        let (Some(epoch), Some(consuming)) =
            (state.replica.as_ref().map(|replica| replica.note.epoch), &mut state.consuming)
        else {
            return;
        };
        let keys: Vec<_> = consuming
            .take_moved()
            .into_iter()
            .map(|(whole, value)| (subscription_key(&session.client_id, &whole), value))
            .collect();
        drop(state);
        for (key, value) in keys {
            if self
                .cluster
                .sessions()
                .get(&key)
                .and_then(|(known, _)| known)
                .is_some_and(|known| known.starts_with(&epoch.to_le_bytes()))
            {
                self.write(&key, Some(&subscription_row(epoch, &value)), self.cluster.sessions().next_claim(&key));
                // No acknowledgement depends on the confirmation.
                let _ = self.barrier([key]);
            }
        }
    }

    /// Notifies all nodes that a session has ended.
    ///
    /// The deletions are revisions. A concurrent CONNECT or SUBSCRIBE with a later claim beats them, and `reconcile`
    /// can tell them from an UNSUBSCRIBE, which is a claim.
    pub(crate) fn end(&self, session: &SharedSession) {
        let client_id = &*session.client_id;
        let Some(stamp) = self.own_stamp(session) else { return };
        if !self.is_publishing_will(client_id, stamp) {
            self.revise(client_id, None, stamp);
        } else if let Some((Some(row), _)) = self.session(client_id)
            && row.is_persistent
        {
            // Keep only the will, as for a session that ends with its connection.
            let will_only = SessionRow { is_persistent: false, is_connected: true, ..row };
            self.revise(client_id, Some(&will_only.encode_to_vec()), stamp);
        }
        for key in self.cluster.sessions().keys(&subscription_key(client_id, "")) {
            self.cluster.sessions().get(&key).into_iter().for_each(|(_, stamp)| self.revise(&key, None, stamp));
        }
    }

    /// Notifies all nodes of a replicated session's changed subscriptions, each with its stored value, or `None` after
    /// an UNSUBSCRIBE. Returns the confirmation that the client waits for.
    pub(crate) fn subscribe<'f>(
        &self,
        session: &SharedSession,
        changes: impl Iterator<Item = (&'f str, Option<Box<[u8]>>)>,
    ) -> Option<Arc<Confirmation>> {
        let epoch = session.lock().replica.as_ref()?.note.epoch;
        let mut keys = Vec::new();
        for (whole, value) in changes {
            let key = subscription_key(&session.client_id, whole);
            let value = value.map(|value| subscription_row(epoch, &value));
            if self.must_record(&key, value.as_deref()) {
                self.write(&key, value.as_deref(), self.cluster.sessions().next_claim(&key));
            }
            keys.push(key);
        }
        self.barrier(keys)
    }

    /// Returns true if a SUBSCRIBE or an UNSUBSCRIBE needs a row.
    fn must_record(&self, key: &str, value: Option<&[u8]>) -> bool {
        let row = self.cluster.sessions().get(key);
        let row = row.as_ref().map(|(known, stamp)| (known.as_deref(), *stamp));
        ownership::must_record(self.cluster.rows().stamp(), value, row, || self.cluster.rows().is_fully_synced())
    }

    /// Returns a confirmation that completes once all steady nodes have applied these rows and received all of this
    /// node's earlier routes and messages.
    pub(crate) fn barrier(&self, keys: impl IntoIterator<Item = String>) -> Option<Arc<Confirmation>> {
        let urgent = |key: String| {
            let (value, stamp) = self.cluster.sessions().get(&key)?;
            Some(UrgentRow { key, stamp: stamp.to_bytes().into(), value: value.map(Vec::from) })
        };
        let notice = Notice { rows: keys.into_iter().filter_map(urgent).collect(), ..Notice::default() };
        let view = self.hub.replication.view();
        let answers = view.others().map(|node| send_notice(self.cluster, node, notice.clone()));
        Confirmation::all(answers.chain(self.cluster.routes_known()))
    }
}

fn is_presumed(state: &SessionState) -> bool {
    state.replica.as_ref().is_some_and(|replica| replica.ownership.is_presumed())
}
