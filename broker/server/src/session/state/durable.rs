//! Stored part of a session: the queue in the store, changes that are not submitted yet, packets that must not be sent
//! before their commit, and messages that are being loaded.

use std::sync::{Arc, Weak};

use primer::internal::{
    cluster::session::admission::DiskHealth,
    frontend::NodeStorage,
    storage::{Bitmap, Change, CommitId, Draft, LatencyProbe, Location, QueueId, Store},
};
use primer_core::{
    backlog::{Left, Position},
    commit::Refused,
    pending::{Decided, Pending},
};

use crate::{
    schema,
    session::{SharedSession, delivery::Queued, hub::Plane},
};

/// Stored part of a session.
#[derive(Debug)]
pub(crate) struct Durable {
    pub(crate) queue: QueueId,
    /// Session that receives loaded messages.
    session: Weak<SharedSession>,
    changes: Vec<Change>,
    /// True if the next draft asks for a sync right after the write.
    syncs_soon: bool,
    /// Encoded packets that must not be sent before their commit is durable, in order.
    held: Pending<CommitId, Vec<u8>>,
    held_bytes: usize,
    /// Last commit for which packets of an earlier connection were held and never sent. The next connection starts only
    /// when this commit is durable, because retransmissions are not held.
    unsettled: Option<CommitId>,
    is_loading: bool,
    /// True if messages were loaded while the connection was running, possibly after its last look at the queue.
    has_loaded: bool,
    /// Number of messages with damaged records since the last count.
    damaged: u64,
    /// Commit that the next message of the queue waits for. The message becomes durable with this commit
    /// or a later one.
    waiting_for: Option<CommitId>,
    pub(crate) latency_probe: LatencyProbe,
    /// True if a written message is gone since the set of done messages was last stored.
    has_stored_gone: bool,
    /// Last commit that has added or removed a subscription, until it or a later one is known to be durable.
    filters_commit: Option<CommitId>,
}

impl Durable {
    pub(crate) fn new(queue: QueueId, session: &Arc<SharedSession>) -> Self {
        Self {
            queue,
            session: Arc::downgrade(session),
            changes: Vec::new(),
            syncs_soon: false,
            held: Pending::default(),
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
    pub(crate) fn define(storage: &NodeStorage, session: &Arc<SharedSession>) -> Self {
        let queue = storage.store().new_queue();
        let mut durable = Self::new(queue, session);
        durable.change(Change::Define { queue, name: schema::session_name(&session.client_id) });
        durable
    }

    pub(crate) fn change(&mut self, change: Change) {
        self.changes.push(change);
    }

    pub(crate) fn put(&mut self, key: Box<[u8]>, value: Box<[u8]>) {
        self.changes.push(Change::Put { queue: self.queue, key, value });
    }

    pub(crate) fn remove(&mut self, key: Box<[u8]>) {
        self.changes.push(Change::Remove { queue: self.queue, key });
    }

    /// Records that the message at `position` is gone. There are no messages below `floor`.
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
            // A trim removes any number of stored messages at once.
            (Some(Change::AllGone { positions, floor: last_floor, .. }), Location::Nowhere)
                if positions.is_near(&single) && positions.end() <= position =>
            {
                positions.add(&single);
                *last_floor = floor.0.max(*last_floor);
            }
            (_, Location::Nowhere) => {
                self.changes.push(Change::AllGone { queue: self.queue, positions: single, floor: floor.0 });
            }
            (_, at) => self.changes.push(Change::Gone { queue: self.queue, position, floor: floor.0, at }),
        }
    }

    /// Submits the changes, for a caller that waits for their commit.
    pub(crate) fn submit(&mut self, storage: &NodeStorage) -> CommitId {
        storage.store().submit(self.take_draft())
    }

    /// Submits changes that add or remove subscriptions. Their answer is never sent from memory.
    pub(crate) fn submit_filters(&mut self, storage: &NodeStorage) -> CommitId {
        let commit = self.submit(storage);
        self.filters_commit = Some(commit);
        commit
    }

    /// Returns true if the subscriptions in memory may differ from those on the disk, which takes no writes.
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

    /// Asks for a sync right after the next write, for changes already confirmed to the client by another node.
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

    /// Returns the first commit that held packets wait for.
    pub(crate) fn waits_for(&self) -> Option<CommitId> {
        self.held.first()
    }

    /// Notes the commit that the next message of the queue waits for.
    pub(super) const fn wait_for(&mut self, commit: CommitId) {
        self.waiting_for = Some(commit);
    }

    /// Returns the first commit that held packets or the next message wait for.
    pub(crate) fn first_awaited(&self) -> Option<CommitId> {
        self.held.first().into_iter().chain(self.waiting_for).min()
    }

    /// Releases the held packets whose commits are durable now, and ends the wait of the next message.
    ///
    /// # Errors
    /// The store could not make a commit durable. The connection has to end, and the exchange starts again on the
    /// next connection.
    pub(crate) fn release(&mut self, storage: &NodeStorage, out: &mut Vec<u8>) -> Result<(), Refused> {
        self.waiting_for = None;
        while let Some(Decided { commit, value: bytes, result }) = self.held.take_decided(storage) {
            self.held_bytes -= bytes.len();
            // While the disk accepts no writes, exchanges continue in memory. Otherwise no QoS 2 message would arrive.
            if let Err(why) = result
                && (Some(commit) <= self.filters_commit || !storage.store().was_read_only_since(commit))
            {
                self.unsettled = Some(commit);
                return Err(why);
            }
            // A store that works again has written its whole state.
            self.filters_commit.take_if(|filters| result.is_ok() && *filters <= commit);
            out.extend_from_slice(&bytes);
        }
        Ok(())
    }

    pub(super) const fn is_loading(&self) -> bool {
        self.is_loading
    }

    /// Notes that messages are being loaded. Returns the session that receives them.
    pub(super) fn begin_load(&mut self) -> Weak<SharedSession> {
        self.is_loading = true;
        Weak::clone(&self.session)
    }

    pub(super) const fn end_load(&mut self) {
        self.is_loading = false;
        self.has_loaded = true;
    }

    /// Counts a message whose record is damaged.
    pub(super) const fn add_damaged(&mut self) {
        self.damaged += 1;
    }

    /// Returns true if a written message is gone since the last call.
    pub(crate) fn take_has_stored_gone(&mut self) -> bool {
        std::mem::take(&mut self.has_stored_gone)
    }

    /// Returns true if messages were loaded since the last call.
    pub(crate) fn take_has_loaded(&mut self) -> bool {
        std::mem::take(&mut self.has_loaded)
    }

    /// Returns the number of messages with damaged records since the last call.
    pub(crate) fn take_damaged(&mut self) -> u64 {
        std::mem::take(&mut self.damaged)
    }

    /// Returns true if a commit that an earlier connection waited for is not durable yet.
    pub(crate) fn is_unsettled(&self, storage: &NodeStorage) -> bool {
        self.unsettled.is_some_and(|commit| storage.store().outcome(commit) != Some(true))
    }

    /// Clears the unsettled commit of an earlier connection when a new connection starts.
    pub(crate) fn attach(&mut self) {
        self.unsettled = None;
    }

    /// Drops the packets that were held for a connection when the connection ends.
    pub(crate) fn detach(&mut self) {
        self.unsettled = self.held.last().or(self.unsettled);
        self.held = Pending::default();
        self.held_bytes = 0;
        self.waiting_for = None;
    }
}

/// Returns the place that the change about the end of a message has to name.
pub(crate) fn location(left: Left<Queued>) -> Location {
    match left {
        Left::Item(item) => item.at,
        Left::Stub(_) => Location::Nowhere,
    }
}

/// Returns the health of the disk, as far as it matters to a session with this stored part.
pub(crate) fn disk_health(plane: &Plane, durable: Option<&Durable>) -> DiskHealth {
    let Some(storage) = plane.storage().filter(|_| durable.is_some()) else { return DiskHealth::Sound };
    match storage.takes_writes() {
        Err(why) => DiskHealth::Refusing(why),
        Ok(()) if storage.is_hung() => DiskHealth::Hung,
        Ok(()) => DiskHealth::Sound,
    }
}
