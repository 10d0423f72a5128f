//! Publication of due wills, and recovery after failed commits.

use std::sync::Arc;

use primer::internal::{
    cluster::session::claim,
    journal::{Change, Journal, Move, Whereabouts},
};

use super::{
    batch::Batch,
    pipeline::{self, Via},
    uncommitted::{Due, Moved, Replaced, Uncommitted},
};
use crate::{
    cluster::{
        refused_wills, retained,
        sessions::{rows::Rows, wills},
    },
    hub::{Hub, Plane},
    schema,
    session::{SessionState, share_handover, will::StoredWill},
};

/// Maximum number of wills that are published in one turn.
const TURN_MAX: usize = 1024;

/// Returns true if due messages can be published now.
pub(crate) fn may_publish(plane: &Plane) -> bool {
    plane.journal().is_none_or(|journal| journal.admits().is_ok())
}

/// Processes moves after the end of their commits. Moves of failed commits are reverted or repeated.
pub(crate) fn look(hub: &Hub, batch: &mut Batch<'_>) {
    let Some(journal) = hub.plane.journal() else { return };
    let may_publish = may_publish(&hub.plane);
    let mut again = Vec::new();
    let mut restored = Vec::new();
    let mut refused = Vec::new();
    let mut moves = hub.uncommitted.lock();
    for id in moves.decided(journal) {
        let Some((is_durable, moved)) = moves.take(id) else { continue };
        match moved {
            Moved::Retained(replaced) if is_durable => replaced.let_go(journal, batch),
            Moved::Retained(replaced) => {
                if let Some(replaced) = moves.inherit(replaced) {
                    restored.extend(replaced.put_back(&hub.plane, journal, batch));
                }
            }
            Moved::Leftover(rest) if is_durable => again.push((true, Moved::Leftover(rest))),
            _ if is_durable => {}
            Moved::Remembered(undo) => undo.run(),
            moved if may_publish => again.push((false, moved)),
            Moved::Will(due) if due.will.is_some() => refused.push(due),
            moved => moves.postpone(id, moved),
        }
    }
    drop(moves);
    for due in refused {
        due.postpone(hub, batch);
    }
    restored.iter().for_each(|topic| retained::store_later(&hub.plane, &hub.replication, topic));
    for (is_durable, moved) in again {
        go_on(moved, hub, batch, is_durable);
    }
    // After a cut, the wills may be those of clients on the other side, whose nodes are about to say that they live.
    if !hub.replication.membership().is_healing(batch.now_ms) {
        refused_wills::hand_over(hub, batch);
        publish_waiting_wills(hub, batch);
    }
}

/// Publishes the wills again that came while the store refused messages, up to the work of one turn.
fn publish_waiting_wills(hub: &Hub, batch: &mut Batch<'_>) {
    for _ in 0..TURN_MAX {
        if batch.is_heavy() {
            break;
        }
        // A sweep would find the row of a will that neither waits nor is published.
        let _order = Rows::lock(hub);
        let Some(due) = may_publish(&hub.plane).then(|| hub.waiting_wills.take()).flatten() else { return };
        due.again(hub, batch);
    }
    hub.timers.wake_housekeeper();
}

/// Returns true if a client is connected to any node. A connection that is ending may be that of the will.
fn is_connected(hub: &Hub, client_id: &str) -> bool {
    let stays = |state: &SessionState| state.is_connected() && state.attachment.close_reason().is_none();
    Rows::lock(hub).is_some_and(|rows| rows.is_connected_elsewhere(client_id))
        || hub.registry.get(client_id).is_some_and(|session| stays(&session.lock()))
}

fn go_on(moved: Moved, hub: &Hub, batch: &mut Batch<'_>, is_durable: bool) {
    match moved {
        Moved::Retained(_) | Moved::Remembered(_) => {}
        Moved::Will(due) => due.again(hub, batch),
        Moved::Shared(handed_on) => share_handover::hand_on_again(hub, batch, handed_on),
        Moved::Leftover(rest) => rest.go_on(hub, is_durable),
    }
}

impl Replaced {
    /// Completes a durable replacement: removes an inherited previous message, which the commit did not remove.
    fn let_go(self, journal: &Journal, batch: &mut Batch<'_>) {
        if let Some(kept) = self.before.and_then(|before| before.kept).filter(|_| self.inherits) {
            batch.draft.change(kept.gone(journal.retained.id));
        }
    }

    /// Restores the previous message after its replacement was refused. Returns the topic, unless a later message has
    /// replaced both.
    fn put_back(self, plane: &Plane, journal: &Journal, batch: &mut Batch<'_>) -> Option<Box<str>> {
        let Self { topic, position, before, .. } = self;
        let queue = journal.retained.id;
        if let Some(position) = position {
            // The refused message may be in the file nevertheless.
            batch.draft.change(Change::Gone { queue, position, floor: 0, at: Whereabouts::Nowhere });
        }
        match plane.retained.put_back(&plane.budget, &topic, position, before) {
            Ok(()) => {
                tracing::warn!(%topic, "what was retained is again: the message after it was refused");
                Some(topic)
            }
            Err(before) => {
                before.and_then(|before| before.kept).into_iter().for_each(|kept| batch.draft.change(kept.gone(queue)));
                None
            }
        }
    }
}

impl Due {
    /// Publishes the will, and removes the stored will or session in the same commit. In a cluster, the will also
    /// [stays](crate::cluster::sessions::wills) until it is confirmed.
    pub(crate) fn publish(mut self, hub: &Hub, batch: &mut Batch<'_>) {
        let len = batch.draft.len();
        let was_admitting = may_publish(&hub.plane);
        let mut is_refused = false;
        let earlier_confirmations = batch.confirmations().len();
        if let Some(will) = &self.will {
            // No Local applies to wills as well.
            let from = hub.registry.get(&self.client_id).map(|session| session.key);
            let publication = will.publication(from, &self.client_id, batch.now_ms);
            is_refused = pipeline::publish_unacknowledged(hub, batch, &publication, Via::Ingress);
        }
        let needs_confirmation = self.will.as_ref().is_some_and(|will| will.is_at_least_once());
        self.row = needs_confirmation.then(|| wills::row_with_will(hub, &self.client_id)).flatten();
        if is_refused && !(was_admitting && may_publish(&hub.plane)) {
            self.postpone(hub, batch);
            return hub.timers.wake_housekeeper(); // another node may be able to publish the will
        }
        if batch.draft.len() == len {
            self.will = None; // nothing was stored, so nothing can be refused later
        }
        let Some(stamp) = self.row else { return self.remove_with(&hub.uncommitted, batch) };
        let client_id = Arc::clone(&self.client_id);
        let is_stored = self.will.is_some();
        let confirmations = batch.confirmations()[earlier_confirmations..].to_vec();
        // After a restart, the stored session counts at its leader, and not the row. Its will has to stay as well.
        if confirmations.is_empty() || !matches!(self.store, StoredWill::Will(_)) {
            self.remove_with(&hub.uncommitted, batch);
        } else if is_stored {
            batch.moves(&hub.uncommitted, Moved::Will(self));
        }
        let own_commit = batch.submit(hub).filter(|_| is_stored).map(|(commit, _)| commit);
        wills::keep(&hub.plane, &hub.replication, &client_id, stamp, confirmations, own_commit);
    }

    /// Lets a refused will wait for a disk that takes it. The store and the row keep the will meanwhile.
    pub(crate) fn postpone(self, hub: &Hub, batch: &mut Batch<'_>) {
        if let StoredWill::Session(queue) = self.store {
            share_handover::mark_ended(&mut batch.draft, queue);
        }
        let client_id = Arc::clone(&self.client_id);
        for store in hub.waiting_wills.add(self) {
            Self::new(Arc::clone(&client_id), None, store).again(hub, batch);
        }
    }

    /// Returns true if a will that was refused has to stay unpublished. Its client is back, and the will would be the
    /// last word, and wrong. Or the node that had the connection has returned, and publishes the will itself.
    pub(crate) fn is_outdated(&self, hub: &Hub) -> bool {
        match self.row.filter(|_| Rows::lock(hub).is_some()) {
            Some(stamp) => wills::row_with_will(hub, &self.client_id).map(claim::of) != Some(claim::of(stamp)),
            None => is_connected(hub, &self.client_id),
        }
    }

    /// Removes the stored will or session in the commit of the batch.
    fn remove_with(self, uncommitted: &Uncommitted, batch: &mut Batch<'_>) {
        match self.store {
            StoredWill::Nothing => {}
            StoredWill::Will(queue) => batch.draft.when_durable(Move::Remove { queue, key: schema::WILL.into() }),
            StoredWill::Session(queue) => batch.draft.when_durable(Move::Drop(queue)),
        }
        if self.will.is_some() || self.store != StoredWill::Nothing {
            batch.moves(uncommitted, Moved::Will(self));
        }
    }

    /// Publishes a refused will again, or only removes it from the store.
    pub(crate) fn again(mut self, hub: &Hub, batch: &mut Batch<'_>) {
        if let StoredWill::Will(queue) = self.store
            && let Some(session) = hub.registry.get(&self.client_id)
        {
            let state = session.lock();
            let is_its = state.durable.as_ref().is_some_and(|durable| durable.queue == queue);
            if is_its && state.will.is_some() {
                self.store = StoredWill::Nothing; // a new will has replaced the old will in the store
            }
        }
        if self.will.is_some() && self.is_outdated(hub) {
            self.will = None;
        }
        if self.will.is_some() {
            tracing::warn!(client_id = %self.client_id, "a will could not be published and is published again");
        }
        self.publish(hub, batch);
    }
}
