//! The stored part of a session: its queue in the store, unsubmitted changes, packets held until their commit, and
//! messages being loaded.

use std::sync::Weak;

use primer::frontend::storage::{
    Bitmap, CommitId, Draft, LatencyProbe, Location, NodeStorage, QueueId, Store, StoreChange,
};
use primer_core::{
    backlog::{ItemOrStub, Position},
    commit::Refused,
    pending::{CommitQueue, ResolvedCommit},
};
use primer_sessions::admission::DiskHealth;

use crate::{
    schema,
    session::{WeakSession, delivery::SessionItem},
};

/// The stored part of a session.
#[derive(Debug)]
pub(crate) struct DurableSession {
    pub(crate) queue: QueueId,
    /// Session that receives loaded messages.
    session: WeakSession,
    changes: Vec<StoreChange>,
    /// True if the next draft should request a sync right after the write.
    syncs_soon: bool,
    /// Encoded packets that must not be sent before their commit is durable, in order.
    held: CommitQueue<CommitId, Vec<u8>>,
    held_bytes: usize,
    /// The last commit for which an earlier connection's packets were held and never sent. The next connection doesn't
    /// start until this commit is durable, because retransmissions are not held.
    unsettled: Option<CommitId>,
    is_loading: bool,
    /// True if messages were loaded while the connection was running, possibly after it last checked the queue.
    has_loaded: bool,
    /// Number of messages with corrupt records since the last count.
    damaged: u64,
    /// The commit that the next queued message is waiting for. The message becomes durable with this commit or a later
    /// one.
    waiting_for: Option<CommitId>,
    pub(crate) latency_probe: LatencyProbe,
    /// True if a written message has been removed since the set of completed messages was last stored.
    has_stored_gone: bool,
    /// The last commit that added or removed a subscription, until it or a later one is known to be durable.
    filters_commit: Option<CommitId>,
}

impl DurableSession {
    pub(crate) fn new(queue: QueueId, session: WeakSession) -> Self {
        Self {
            queue,
            session,
            changes: Vec::new(),
            syncs_soon: false,
            held: CommitQueue::default(),
            held_bytes: 0,
            unsettled: None,
            is_loading: false,
            has_loaded: false,
            damaged: 0,
            waiting_for: None,
            latency_probe: LatencyProbe::default(),
            has_stored_gone: false,
            filters_commit: None,
        }
    }

    /// Creates the stored part of a new session.
    pub(crate) fn define(storage: &NodeStorage, client_id: &str, session: WeakSession) -> Self {
        let queue = storage.store().new_queue();
        let mut durable = Self::new(queue, session);
        durable.change(StoreChange::Define { queue, name: schema::session_name(client_id) });
        durable
    }

    pub(crate) fn change(&mut self, change: StoreChange) {
        self.changes.push(change);
    }

    pub(crate) fn put(&mut self, key: Box<[u8]>, value: Box<[u8]>) {
        self.changes.push(StoreChange::Put { queue: self.queue, key, value });
    }

    pub(crate) fn remove(&mut self, key: Box<[u8]>) {
        self.changes.push(StoreChange::Remove { queue: self.queue, key });
    }

    /// Records that the message at `position` has been removed. There are no messages below `floor`.
    pub(crate) fn gone(&mut self, position: Position, floor: Position, at: Location) {
        let at = match at {
            Location::With(ticket) => {
                let at = Store::release(&ticket);
                if ticket.is_unwanted() {
                    return; // the message is never written
                }
                at
            }
            other => other,
        };
        self.has_stored_gone |= !matches!(at, Location::Released(_));
        let Position(position) = position;
        let single = Bitmap::run(position, 1);
        match (self.changes.last_mut(), at) {
            // A trim can remove many stored messages at a time.
            (Some(StoreChange::AllGone { positions, floor: last_floor, .. }), Location::Nowhere)
                if positions.is_near(&single) && positions.end() <= position =>
            {
                positions.add(&single);
                *last_floor = floor.0.max(*last_floor);
            }
            (_, Location::Nowhere) => {
                self.changes.push(StoreChange::AllGone { queue: self.queue, positions: single, floor: floor.0 });
            }
            (_, at) => self.changes.push(StoreChange::Gone { queue: self.queue, position, floor: floor.0, at }),
        }
    }

    /// Submits the changes, for a caller that waits for their commit.
    pub(crate) fn submit(&mut self, storage: &NodeStorage) -> CommitId {
        storage.store().submit(self.take_draft())
    }

    /// Submits changes that add or remove subscriptions. Their acknowledgement is never sent from memory alone.
    pub(crate) fn submit_filters(&mut self, storage: &NodeStorage) -> CommitId {
        let commit = self.submit(storage);
        self.filters_commit = Some(commit);
        commit
    }

    /// Returns true if the disk is unwritable and the subscriptions in memory may differ from those stored.
    pub(crate) fn has_unsaved_filters(&self, storage: &NodeStorage) -> bool {
        storage.is_read_only()
            && self.filters_commit.is_some_and(|commit| storage.store().outcome(commit) != Some(true))
    }

    /// Submits the changes without waiting for their commit.
    pub(crate) fn note(&mut self, storage: &NodeStorage) {
        if !self.changes.is_empty() {
            storage.store().note(self.take_draft());
        }
    }

    /// Requests a sync right after the next write, for changes that another node has already confirmed to the client.
    pub(crate) const fn sync_soon(&mut self) {
        self.syncs_soon = true;
    }

    fn take_draft(&mut self) -> Draft {
        let mut draft = Draft::default();
        if std::mem::take(&mut self.syncs_soon) {
            draft.sync_soon();
        }
        self.move_changes(&mut draft);
        draft
    }

    /// Moves the changes into a draft.
    pub(crate) fn move_changes(&mut self, draft: &mut Draft) {
        self.changes.drain(..).for_each(|change| draft.change(change));
    }

    /// Releases the memory of submitted changes.
    pub(crate) fn give_back(&mut self) {
        self.changes.shrink_to_fit();
    }

    /// Holds packets back until the commit is durable.
    pub(crate) fn hold(&mut self, commit: CommitId, bytes: Vec<u8>) {
        if !bytes.is_empty() {
            self.held_bytes += bytes.len();
            self.held.add(commit, bytes);
        }
    }

    pub(crate) const fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Returns the earliest commit that held packets are waiting for.
    pub(crate) fn waits_for(&self) -> Option<CommitId> {
        self.held.first()
    }

    /// Records the commit that the next queued message is waiting for.
    pub(crate) const fn wait_for(&mut self, commit: CommitId) {
        self.waiting_for = Some(commit);
    }

    /// Returns the earliest commit that held packets or the next message are waiting for.
    pub(crate) fn first_awaited(&self) -> Option<CommitId> {
        self.held.first().into_iter().chain(self.waiting_for).min()
    }

    /// Releases the held packets whose commits are now durable, and unblocks the next message.
    ///
    /// # Errors
    /// Fails if the store could not make a commit durable. The connection must close, and the exchange restarts on the
    /// next one.
    pub(crate) fn release(&mut self, storage: &NodeStorage, out: &mut Vec<u8>) -> Result<(), Refused> {
        self.waiting_for = None;
        while let Some(ResolvedCommit { commit, value: bytes, result }) = self.held.take_resolved(storage) {
            self.held_bytes -= bytes.len();
            // While the disk is unwritable, exchanges continue in memory. Otherwise no QoS 2 message could be
            // delivered.
            if let Err(why) = result
                && (Some(commit) <= self.filters_commit || !storage.store().was_read_only_since(commit))
            {
                self.unsettled = Some(commit);
                return Err(why);
            }
            // A store that has recovered has rewritten its entire state.
            self.filters_commit.take_if(|filters| result.is_ok() && *filters <= commit);
            out.extend_from_slice(&bytes);
        }
        Ok(())
    }

    pub(crate) const fn is_loading(&self) -> bool {
        self.is_loading
    }

    /// Records that a load has started. Returns the session that will receive the messages.
    pub(crate) fn begin_load(&mut self) -> WeakSession {
        self.is_loading = true;
        Weak::clone(&self.session)
    }

    pub(crate) const fn end_load(&mut self) {
        self.is_loading = false;
        self.has_loaded = true;
    }

    /// Counts a message whose record is corrupt.
    pub(crate) const fn add_damaged(&mut self) {
        self.damaged += 1;
    }

    /// Returns true if a written message has been removed since the last call.
    pub(crate) fn take_has_stored_removal(&mut self) -> bool {
        std::mem::take(&mut self.has_stored_gone)
    }

    /// Returns true if messages were loaded since the last call.
    pub(crate) fn take_has_loaded(&mut self) -> bool {
        std::mem::take(&mut self.has_loaded)
    }

    /// Returns the number of messages with corrupt records since the last call.
    pub(crate) fn take_damaged(&mut self) -> u64 {
        std::mem::take(&mut self.damaged)
    }

    /// Returns true if a commit that an earlier connection waited for is not durable yet.
    pub(crate) fn is_unsettled(&self, storage: &NodeStorage) -> bool {
        self.unsettled.is_some_and(|commit| storage.store().outcome(commit) != Some(true))
    }

    /// Clears an earlier connection's unsettled commit when a new connection starts.
    pub(crate) fn attach(&mut self) {
        self.unsettled = None;
    }

    /// Drops the packets held for a connection when it closes.
    pub(crate) fn detach(&mut self) {
        self.unsettled = self.held.last().or(self.unsettled);
        self.held = CommitQueue::default();
        self.held_bytes = 0;
        self.waiting_for = None;
    }
}

/// Returns the location to record when a message is removed.
pub(crate) fn location(left: ItemOrStub<SessionItem>) -> Location {
    match left {
        ItemOrStub::Item(item) => item.at,
        ItemOrStub::Stub(_) => Location::Nowhere,
    }
}

/// Returns the disk's health as it affects a session with this stored part.
pub(crate) fn disk_health(storage: Option<&NodeStorage>, durable: Option<&DurableSession>) -> DiskHealth {
    let Some(storage) = storage.filter(|_| durable.is_some()) else { return DiskHealth::Sound };
    match storage.check_writable() {
        Err(why) => DiskHealth::Refusing(why),
        Ok(()) if storage.is_hung() => DiskHealth::Hung,
        Ok(()) => DiskHealth::Sound,
    }
}
