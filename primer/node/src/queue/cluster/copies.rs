//! Copies of messages: sent from memory or from the store, and added to the queue of the receiver.

use std::{sync::Arc, task::Waker};

use primer_core::{
    commit::Refused,
    queue::{Content as _, Left, Position, Stub},
};
use primer_mesh::{
    id::NodeId,
    limits::{LOST_MS, PAGE_BYTES_MAX, REFUSAL_MS},
    queue::{
        Lookup,
        wire::{FinishedId, Part, QueueMessage},
    },
    replica::Dot,
    wire::Content as _,
};

use super::{
    outbox::Outbox,
    replicated::{Peer, Replicated},
};
use crate::{
    cluster::Forwarded,
    inner::Inner,
    journal::{Want, Whereabouts, content},
    limits::COPIES_DISK_PERCENT,
    queue::{
        item::{Item, Wishes},
        reading, record,
        shared_queue::{Offer, QueueState, SharedQueue},
    },
};

/// Maximum number of messages that are looked at for one read.
const LOAD_MAX: usize = 1_000;

/// Encodes a message for another node. Deadlines travel as the time left.
pub(super) fn encode(inner: &Inner, now_ms: u64, item: &Item, dot: Option<Dot>) -> QueueMessage {
    let due_ms = item.due_unix_ms().map(|due| inner.clock.from_steady_ms(Some(due)));
    let mut message = QueueMessage {
        delay_ms: due_ms.unwrap_or(0).saturating_sub(now_ms),
        note: Vec::with_capacity(64),
        window_ms: 0,
        content: Vec::with_capacity(item.message.len() + 16),
    };
    record::note(&mut message.note, item.priority, item.time_unix_ms, &item.extra(), dot);
    Forwarded { message: item.message.clone(), qos: 1, retain: false }.encode(now_ms, &mut message.content);
    message
}

pub(super) fn decode(now_ms: u64, message: &QueueMessage) -> Option<(Item, Option<Dot>)> {
    let note = record::read_note(&message.note)?;
    let content = Forwarded::decode(now_ms, &message.content)?;
    Some((Item::new(content.message, Whereabouts::Nowhere, note.time_unix_ms, note.priority, note.extra), note.dot))
}

impl Peer {
    /// Returns the delay of a message of the peer. Evens out the time on the way, so that messages with equal delays
    /// stay in order. Never shortens a delay.
    fn delay_ms(&mut self, now_ms: u64, item: &Item, left_ms: u64) -> u64 {
        let Some(theirs) = item.due_unix_ms().filter(|_| left_ms > 0) else {
            return left_ms;
        };
        let offset = i128::from(now_ms) + i128::from(left_ms) - i128::from(theirs);
        let last =
            self.offset_ms.map_or(offset, |(last, at_ms)| last - i128::from(item.time_unix_ms.abs_diff(at_ms) / 2));
        let more_ms = u64::try_from(last - offset).unwrap_or(0).min(LOST_MS);
        self.offset_ms = Some((offset + i128::from(more_ms), item.time_unix_ms));
        left_ms.saturating_add(more_ms)
    }
}

impl SharedQueue {
    /// Adds the next update for a node to `part`, as far as its outbox has room. Returns true if a message had to
    /// wait. A page from the store takes a permit of the outbox until the page is sent.
    pub(super) fn send_copies(
        self: &Arc<Self>,
        inner: &Arc<Inner>,
        state: &mut QueueState,
        now_ms: u64,
        to: NodeId,
        outbox: &Outbox,
        part: &mut Part,
    ) -> bool {
        let mut room = outbox.room(now_ms);
        let Some(Replicated { replica, peers, withheld, sent_below, .. }) = state.replicated.as_deref_mut() else {
            return false;
        };
        let peer = peers.entry(to).or_default();
        let mut waiting = None;
        part.update = replica.poll(now_ms, to, |position, dot| {
            let copy = |item: &Item| QueueMessage {
                window_ms: state.machine.window_left_ms(now_ms, item.unique_id().as_deref(), Position(position)),
                ..encode(inner, now_ms, item, Some(dot))
            };
            let copy = match (state.machine.get(Position(position)), peer.loaded.get(&position)) {
                _ if withheld.contains(&position) => return Lookup::Withheld,
                (Some(Left::Item(item)), _) if room > 0 => copy(&item.0),
                (_, Some(item)) if room > 0 => copy(item),
                _ => {
                    waiting = Some(position);
                    return Lookup::Later;
                }
            };
            let bytes = copy.note.len() + copy.content.len();
            part.copies.push(copy);
            *sent_below = (position + 1).max(*sent_below);
            room = room.saturating_sub(bytes);
            Lookup::Sent(bytes)
        });
        if part.update.is_some() {
            part.finished_ids = std::mem::take(&mut peer.finished_ids);
        }
        if waiting.is_none_or(|position| !peer.loaded.contains_key(&position)) && peer.load_at_ms != u64::MAX {
            (peer.loaded, peer.permit) = Default::default();
        }
        if let Some(position) = waiting.filter(|_| room > 0 && now_ms >= peer.load_at_ms)
            && let Ok(permit) = Arc::clone(&outbox.reads).try_acquire_owned()
        {
            peer.load_at_ms = u64::MAX;
            peer.permit = Some(permit);
            self.load_for(inner, state, to, Position(position));
        }
        waiting.is_some()
    }

    /// Reads the next messages for a node from the store.
    fn load_for(self: &Arc<Self>, inner: &Arc<Inner>, state: &QueueState, to: NodeId, from: Position) {
        let (Some(kept), Some(journal)) = (&state.kept, inner.journal()) else { return };
        let mut bytes = 0;
        let stubs = state
            .machine
            .peek(from, false, LOAD_MAX)
            .into_iter()
            .filter_map(|one| if let Left::Stub(stub) = one.left { Some(stub) } else { None });
        let stubs: Vec<Stub> = stubs
            .take_while(|stub| {
                let fits = bytes < PAGE_BYTES_MAX;
                bytes += stub.cost as usize;
                fits
            })
            .collect();
        let wants =
            stubs.iter().map(|stub| Want { sequence: stub.reference, queue: kept.id, position: stub.position.0 });
        let me = Arc::clone(self);
        let inner = Arc::clone(inner);
        journal.store().load(wants.collect(), move |loaded| {
            me.with(&inner, |state, now_ms| {
                let Some(peer) = state.replicated.as_mut().and_then(|one| one.peers.get_mut(&to)) else { return };
                peer.load_at_ms = 0;

                for (stub, one) in stubs.iter().zip(&loaded) {
                    match reading::read(one, stub) {
                        Some(item) => drop(peer.loaded.insert(stub.position.0, item)),
                        None if one.is_unreadable => peer.load_at_ms = now_ms + REFUSAL_MS,
                        None => state.machine.lose(stub.position),
                    }
                }
            });
        });
    }

    /// Carries out the update of a part, and adds its messages to the queue.
    pub(super) fn receive_copies(
        &self,
        inner: &Inner,
        state: &mut QueueState,
        now_ms: u64,
        from: NodeId,
        part: &Part,
        wakers: &mut Vec<Waker>,
    ) {
        let (Some(replicated), Some(update)) = (&mut state.replicated, &part.update) else { return };
        let changes = replicated.replica.handle(now_ms, from, part.actor, update);
        // A queue that the sender is about to delete must not come back.
        let is_current = update.summary.deleted_ms == replicated.replica.summary().deleted_ms;
        let is_from_home = replicated.replica.summary().home.holder() == Some(from);
        state.apply(inner, &changes, wakers);
        if is_from_home {
            state.adopt_occupancy();
        }
        let is_in_use = state.machine.groups().next().is_some() || state.messages() > 0;
        if part.exists && is_current && is_in_use {
            self.make_known(inner, state);
        }
        for FinishedId { id, window_ms } in part.finished_ids.iter().filter(|_| changes.takes_copies) {
            if state.machine.known(now_ms, id).is_none() {
                state.machine.restore_id(now_ms.saturating_add(*window_ms), id, Position(u64::MAX));
            }
        }
        for copy in part.copies.iter().filter(|_| changes.takes_copies) {
            match self.hold(inner, state, now_ms, from, copy) {
                Ok(true) if update.is_backlog => inner.replicator.count_merged(&self.name),
                Ok(_) => {}
                Err(why) => {
                    tracing::debug!(queue = &*self.name, "Refused a copy: {why}");
                    state.machine.chill();
                    return state.replicated.iter_mut().for_each(|one| one.replica.refuse(now_ms));
                }
            }
        }
    }

    /// Adds a message of another node to the queue. Returns false for a known message.
    fn hold(
        &self,
        inner: &Inner,
        state: &mut QueueState,
        now_ms: u64,
        from: NodeId,
        copy: &QueueMessage,
    ) -> Result<bool, Refused> {
        let (Some(replicated), Some((item, Some(dot)))) = (&mut state.replicated, decode(now_ms, copy)) else {
            return Err(Refused::InvalidTopic);
        };
        if replicated.replica.has_seen(dot) || replicated.replica.position_of(dot).is_some() {
            return Ok(false);
        }
        // A known duplicate is sent again in each round, also after the window of its identifier.
        let has_outlived_window = copy.window_ms == 0 && item.id().is_some();
        if has_outlived_window && replicated.duplicates.values().any(|duplicates| duplicates.contains(&dot)) {
            return Ok(false);
        }
        // Two nodes can accept messages with one identifier, and each keeps the one that it got first. The duplicate
        // ends only with that original: if it ended at once, the nodes would end each other's message and lose both. An
        // original that has left the queue ends the duplicate, unless this node may have lost the original undelivered.
        match item
            .unique_id()
            .and_then(|id| state.machine.original(now_ms, &id, copy.window_ms, LOST_MS))
            .map(|first| (first, state.machine.get(first)))
        {
            Some((_, Some(Left::Item(first)))) if first.is_void() => {}
            Some((first, Some(_))) => {
                replicated.duplicates.entry(first.0).or_default().insert(dot);
                return Ok(false);
            }
            Some((_, None)) if !replicated.has_lost => {
                replicated.replica.finish(dot, None);
                return Ok(false);
            }
            _ => {}
        }
        let delay_ms = replicated.peers.entry(from).or_default().delay_ms(now_ms, &item, copy.delay_ms);
        let is_home = replicated.replica.summary().home.holder() == Some(replicated.view.own);
        let finished = state.machine.groups().filter(|(_, name, _)| replicated.replica.is_done(dot, Some(name)));
        let finished: Vec<_> = finished.map(|(group, ..)| group).collect();
        let journal = inner.journal().filter(|_| state.may_keep(inner));
        if !is_home && journal.is_some_and(|journal| journal.is_above(COPIES_DISK_PERCENT)) {
            return Err(Refused::DiskLimit);
        }
        let extra = item.extra();
        let Item { message, time_unix_ms, priority, .. } = item;
        let is_acknowledged = extra.sent.qos > 0;
        let ticket = journal.map(|_| Arc::default());
        let wishes = Wishes { priority, delay_ms, ttl_ms: None, extra };
        let offer = Offer {
            message: message.clone(),
            wishes,
            unix_ms: time_unix_ms,
            time_unix_ms: None,
            ticket: ticket.as_ref(),
            is_own: false,
            copy_of: Some((dot, copy.window_ms)),
            accepts_short: true,
        };
        let taken = self.accept(inner, state, now_ms, offer)?;
        if let (Some(ticket), Some((queue, note)), Some(journal)) = (ticket, taken.note, journal) {
            content::write(&mut state.draft, journal, ticket, queue, taken.position.0, &note, &message);
            if is_acknowledged {
                state.draft.sync_soon();
            }
        }
        finished.into_iter().for_each(|group| state.machine.settle(Some(group), taken.position));
        Ok(true)
    }
}
