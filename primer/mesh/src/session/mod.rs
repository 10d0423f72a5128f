//! Replicas of the messages of a session (docs/design/replication.md#sessions).
//!
//! The publisher's node gives each message a [`MessageId`], and sends the message to the [holders](View::holders) of
//! the session. A replica consists of two sets: the messages that the node *holds*, and the messages that are *done*.
//! Two replicas merge by the union of both sets, and "done" wins (a two-phase set; Shapiro et al., 2011). Merging is
//! therefore safe at any time and in any order. A move, a take-over, a restart, an empty disk and the end of a network
//! partition are all the same merge.
//!
//! The host keeps the messages in a queue, and passes only their positions. The replica says where each message goes,
//! and which one the client gets next (docs/design/replication.md#ordering).

pub mod absences;
pub mod admission;
pub mod bundles;
mod catch_up;
pub mod claim;
mod gaps;
mod held_messages;
pub mod in_flight;
mod message_ids;
pub mod ownership;
pub mod packet_ids;
pub mod pending_work;
mod report;
mod send_order;
pub mod stop_checks;
pub mod take_over;
pub mod wills;
pub mod wire;

use std::collections::{BTreeMap, BTreeSet};

use primer_core::commit::Refused;

use self::{
    admission::{Addressed, Arrival, Dropped, Intake},
    catch_up::{CatchUp, Step},
    gaps::Gaps,
    held_messages::HeldMessages,
    send_order::SendOrder,
};
pub use self::{
    message_ids::{MessageId, MessageIdSet, new_writer},
    report::{Purpose, Report},
    send_order::in_sending_order,
};
pub use crate::copies::placement::{Candidate, View};
use crate::{
    copies::redundancy::UnderReplicated,
    id::NodeId,
    limits::{DONE_RUNS_MAX, HELD_BACK_BYTES, LARGE_BACKLOG_MESSAGES, OFFER_PAUSE_MS, RUNS_PER_WRITER_MAX},
};

/// Way on which a message reaches a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryPath {
    /// From the publisher's node, at the time of the publish.
    Published {
        /// True shortly after a start or a reunion, when a gap stands for a backlog that may not be offered yet.
        is_merging: bool,
    },
    /// From the publisher's node, which had not heard yet of a restart or a pause of this node. Older messages may
    /// exist elsewhere.
    Stale,
    /// Later, from a node that holds the message.
    Repaired,
    /// From a local publisher, although the node was no holder: in a cut, or in place of a holder that has not taken
    /// the message (docs/design/replication.md#spare-copies).
    Spare,
}

impl DeliveryPath {
    /// Returns true for a message that comes at the time of its publish.
    #[must_use]
    pub const fn is_new(self) -> bool {
        matches!(self, Self::Published { .. })
    }
}

/// How a catch-up fetches messages, depending on the state of the host's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FetchMode {
    /// Requests one page after another.
    Eager,
    /// Requests a page only when the client has nothing else to receive. For a nearly full disk.
    Paced,
    /// Requests nothing, and new messages neither wait for a catch-up nor start one. For an offline client on a nearly
    /// full disk.
    Declined,
    /// Requests nothing. For an offline client on a disk that accepts no writes.
    Unwritable,
}

/// Replica without messages and work. It knows how to number and address the next message.
#[derive(Debug, Default)]
pub struct ReplicaStub {
    last: MessageId,
    holders: Box<[NodeId]>,
    placement: u32,
    is_new_holder: bool,
    defers_backlog: bool,
    rounds: u64,
    past: Option<Box<Past>>,
}

/// Knowledge of one node about the messages of one session.
#[derive(Debug)]
pub struct SessionReplica {
    /// Last message ID that the replica has assigned.
    last: MessageId,
    held: HeldMessages,
    /// Held and done messages.
    seen: MessageIdSet,
    done: MessageIdSet,
    /// Highest number that has arrived, by writer; 0 until the first message since the node has become a holder.
    /// Refused messages below this number are not searched for.
    arrived: Vec<MessageId>,
    /// Writers with done messages that other nodes do not know of.
    untold: BTreeSet<u64>,
    /// Writers with done messages that the host has not stored.
    unstored: BTreeSet<u64>,
    holders: Vec<NodeId>,
    placement: u32,
    /// True from the moment at which the node has become a holder until it has caught up.
    is_new_holder: bool,
    /// True unless the node is among the [`View::backlog_holders`].
    defers_backlog: bool,
    /// Messages at nodes that are not holders. Such nodes hear of progress until their messages are done.
    leftovers: BTreeMap<NodeId, MessageIdSet>,
    /// Offered messages that a holder has not confirmed.
    owed: BTreeMap<NodeId, MessageIdSet>,
    offer_at_ms: Option<u64>,
    offer_pause_ms: u64,
    /// Last message that was lost here. The next offer then comes with a catch-up.
    lost: Option<MessageId>,
    catch_up: Option<Box<CatchUp>>,
    fetch_mode: FetchMode,
    order: SendOrder,
    gaps: Gaps,
    rounds: u64,
    replies: Vec<(NodeId, Purpose)>,
}

impl SessionReplica {
    /// Creates a replica without messages. No other replica of the session, now or earlier, may have the same `writer`.
    /// Later replicas should have higher writer IDs.
    #[must_use]
    pub fn new(writer: u64, done: MessageIdSet) -> Self {
        Self {
            last: MessageId { writer, number: 0 },
            held: HeldMessages::default(),
            seen: done.clone(),
            done,
            arrived: Vec::new(),
            untold: BTreeSet::new(),
            unstored: BTreeSet::new(),
            holders: Vec::new(),
            placement: 0,
            is_new_holder: false,
            defers_backlog: false,
            leftovers: BTreeMap::new(),
            owed: BTreeMap::new(),
            offer_at_ms: None,
            offer_pause_ms: OFFER_PAUSE_MS.first,
            lost: None,
            catch_up: None,
            fetch_mode: FetchMode::Eager,
            order: SendOrder::default(),
            gaps: Gaps::default(),
            rounds: writer,
            replies: Vec::new(),
        }
    }

    /// Sets the holders, and offers all held messages. The host calls this whenever the view or the leader changes.
    pub fn place(&mut self, view: &View, name: &str, leader: NodeId) {
        let was_holder = self.holders.contains(&view.own);
        self.is_new_holder |= !was_holder && !self.holders.is_empty();
        self.holders = view.holders(name, leader);
        self.is_new_holder &= self.holders.contains(&view.own);
        self.defers_backlog = !view.backlog_holders(name, Some(leader), view.copies).contains(&view.own);
        if self.defers_backlog {
            // Later messages may go to other nodes, and a fetch would then put those ahead of the parked ones.
            self.order.spare_parked(&self.held);
        }
        if !was_holder {
            self.arrived.iter_mut().for_each(|last| last.number = 0);
        }
        self.placement = view.checksum(&self.holders);
        self.owed.clear();
        self.gaps.handle_new_view();
        self.catch_up.iter_mut().for_each(|catch_up| catch_up.handle_new_view());
        self.order.handle_change();
        if !self.leftovers.is_empty() {
            self.untold.extend(self.done.runs().map(|(first, _)| first.writer));
        }
        if !self.held.message_ids().is_empty() {
            self.offer_at_ms = Some(0);
            self.offer_pause_ms = OFFER_PAUSE_MS.first;
        }
    }

    /// Lets a large backlog be fetched at once under the present holders, because publishers wait for all copies.
    pub const fn waive_grace_period(&mut self) {
        self.defers_backlog = false;
    }

    /// Schedules an offer of all held messages, because a holder may lack some.
    pub fn offer(&mut self, at_ms: u64) {
        self.owed.clear();
        self.offer_at_ms = Some(self.offer_at_ms.map_or(at_ms, |known| known.min(at_ms)));
    }

    /// Compares the [`placement`](Self::placement) of a message's sender with the own one. If the two differ, a holder
    /// may lack the message, and gets an offer.
    pub fn check_placement(&mut self, now_ms: u64, placement: u32) {
        if placement != self.placement {
            self.offer(now_ms);
        }
    }

    /// Begins to fetch all messages that other nodes hold.
    pub fn catch_up(&mut self) {
        self.catch_up.get_or_insert_default().ask();
    }

    /// Returns the ID for a new message.
    pub const fn next_message_id(&mut self) -> MessageId {
        self.last.number += 1;
        self.last
    }

    /// Takes back the last ID, whose message was refused and has not left the node.
    const fn revoke_message_id(&mut self) {
        self.last.number -= 1;
    }

    /// Returns the position for a message; `None` if the message is held or done. `end` is the position behind the
    /// host's queue. The host calls [`insert`](Self::insert) unless it refuses the message.
    pub fn admit(&mut self, now_ms: u64, message_id: MessageId, path: DeliveryPath, end: u64) -> Option<u64> {
        if self.seen.contains(message_id) {
            return None;
        }
        if path == DeliveryPath::Spare {
            // The node needs no earlier message. The offer makes the holders tell it when the message is done.
            self.offer(now_ms + OFFER_PAUSE_MS.first);
            let position = self.order.place_fetched(end);
            self.order.add_spare(message_id, position);
            return Some(position);
        }
        let seen = self.seen.run_up_to(message_id).map_or(0, |(_, last)| last);
        let arrived = if path.is_new() { self.note_arrival(message_id) } else { 0 };
        let mut gap = MessageIdSet::default();
        gap.insert_run(message_id.with(seen.max(arrived).saturating_add(1)), message_id.number.saturating_sub(1));
        if path == DeliveryPath::Repaired {
            gap = self.gaps.unsettled(&gap);
        }
        if !gap.is_empty() {
            self.catch_up.get_or_insert_default().add_gaps(now_ms, &gap);
            // Any other gap may be a message that another thread has not sent yet, and never will if its node dies.
            let is_backlog = match path {
                DeliveryPath::Published { is_merging } => is_merging || arrived == 0,
                DeliveryPath::Stale => true,
                DeliveryPath::Repaired | DeliveryPath::Spare => false,
            };
            if is_backlog {
                self.gaps.add_elsewhere(&gap);
            }
        }
        // A later catch-up would put older messages behind this one, also those of a publisher that has just moved.
        let may_lack_older = self.is_new_holder || self.order.has_spares();
        if path.is_new() && may_lack_older && self.catch_up.is_none() {
            self.catch_up();
        }
        let Some(catch_up) = &mut self.catch_up else { return Some(end) };
        if !path.is_new() {
            catch_up.handle_fetched(now_ms);
            let position = self.order.place_fetched(end);
            if path == DeliveryPath::Stale {
                // Older messages may be fetched after this one.
                self.order.add_spare(message_id, position);
            }
            return Some(position);
        }
        if self.order.first_reserved().is_none() {
            // Each reserve is a jump in the positions. Many of them would make a long backlog too sparse for bitmaps.
            if self.fetch_mode == FetchMode::Declined {
                return Some(end);
            }
            // The search so far may have failed for lack of room, and has delayed no new message.
            catch_up.search_anew(now_ms);
        }
        let position = self.order.park(end);
        if self.defers_backlog {
            // The node may get only some messages, and so does not know their places among the others.
            self.order.add_spare(message_id, position);
        }
        Some(position)
    }

    /// Records that the host holds a message. Returns false, and records nothing, if the message is held or done.
    pub fn insert(&mut self, position: u64, message_id: MessageId) -> bool {
        if self.seen.contains(message_id) {
            return false;
        }
        self.seen.insert(message_id);
        self.held.insert(position, message_id);
        self.order.insert(position, message_id);
        true
    }

    /// Undoes an [`insert`](Self::insert), for a message that is refused or expired. Later messages do not wait for it.
    pub fn remove(&mut self, position: u64) {
        if let Some(message_id) = self.held.remove(position) {
            self.seen.remove(message_id);
            self.order.remove(message_id);
            self.gaps.give_up(message_id, message_id.number);
        }
    }

    /// Records that a message is done: acknowledged by the client, or dropped by policy. All nodes drop the message.
    pub fn finish(&mut self, position: u64) {
        if let Some(message_id) = self.held.remove(position) {
            self.order.remove(message_id);
            self.done.insert(message_id);
            self.untold.insert(message_id.writer);
            self.unstored.insert(message_id.writer);
        }
    }

    /// Records that this node alone has lost a message, for lack of room or by a fault. Other nodes keep the message.
    pub fn lose(&mut self, now_ms: u64, position: u64) {
        let Some(message_id) = self.held.remove(position) else { return };
        self.seen.remove(message_id);
        self.miss(now_ms, message_id);
        let was_unsent = self.order.remove(message_id);
        if !was_unsent {
            self.gaps.give_up(message_id, message_id.number);
        }
    }

    /// Records that the local node had no room for a message. Schedules a catch-up.
    fn miss(&mut self, now_ms: u64, message_id: MessageId) {
        self.gaps.add_elsewhere(&message_id.into());
        if self.lost.replace(message_id).is_none() {
            self.replies.extend(self.holders.iter().map(|node| (*node, Purpose::Lost)));
        }
        self.offer(now_ms + OFFER_PAUSE_MS.first);
    }

    /// Handles a report. Returns the positions of messages that are done elsewhere, which the host removes. The host
    /// answers [`Purpose::Fetch`] with [messages](Self::find) and a [report](Self::report).
    pub fn handle_report(&mut self, view: &View, from: NodeId, report: &Report) -> Vec<u64> {
        let Report { purpose, done, held, missing } = report;
        // A refused message must end at the followers that have accepted it. A message that is held here stays: one
        // packet names several sessions, and another one may have caused the refusal.
        if *purpose == Purpose::Withdraw {
            return self.on_done(view, &held.without(&self.seen));
        }
        let removed = self.on_done(view, done);
        if matches!(purpose, Purpose::Progress | Purpose::Fetch) {
            return removed;
        }
        if self.holders.contains(&from) || held.is_empty() {
            self.leftovers.remove(&from);
        } else {
            self.leftovers.insert(from, held.clone());
        }
        let lacking = held.without(&self.seen);
        if matches!(purpose, Purpose::Offer | Purpose::Answer(_)) {
            self.gaps.add_elsewhere(&lacking);
            self.gaps.add_elsewhere(&missing.without(&self.seen));
        }
        match purpose {
            Purpose::Ask(round) => self.replies.push((from, Purpose::Answer(*round))),
            Purpose::Offer => {
                self.replies.push((from, Purpose::Receipt));
                if self.catch_up.is_none() && !lacking.is_empty() {
                    self.catch_up();
                }
            }
            Purpose::Receipt => self.on_receipt(from, held),
            Purpose::Lost => self.offer(0),
            _ => {}
        }
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.handle(from, report, &self.order.without_spares(&self.seen));
        }
        removed
    }

    /// Returns the reports to send now. The host calls this after each report, and every few milliseconds until the
    /// replica [is idle](Self::is_idle).
    pub fn poll(&mut self, now_ms: u64, view: &View) -> Vec<(NodeId, Report)> {
        let mut out = Vec::new();
        self.poll_offers(now_ms, view);
        self.poll_catch_up(now_ms, view, &mut out);
        self.replies.retain(|(to, _)| *to != view.own);
        out.extend(std::mem::take(&mut self.replies).into_iter().map(|(to, purpose)| (to, self.report(purpose))));
        if !self.untold.is_empty() {
            out.extend(self.progress(view));
        }
        self.forget_oldest();
        self.gaps.tidy(&self.seen, self.catch_up.as_ref().map_or(0, |catch_up| catch_up.runs_to_fetch()));
        out
    }

    /// Sets how missing messages are fetched. The host calls this before each [`poll`](Self::poll).
    pub const fn set_fetch_mode(&mut self, mode: FetchMode) {
        self.fetch_mode = mode;
    }

    /// Returns a report of progress for each node with messages, even if no further message is done.
    pub fn progress(&mut self, view: &View) -> Vec<(NodeId, Report)> {
        let mut report = Report::empty(Purpose::Progress);
        std::mem::take(&mut self.untold)
            .into_iter()
            .for_each(|writer| report.done.add(&self.done.of_writer(writer, RUNS_PER_WRITER_MAX)));
        let has_messages = |node: &NodeId| self.holders.contains(node) || self.leftovers.contains_key(node);
        let reports = view.others().filter(has_messages).map(|node| (node, report.clone())).collect();
        self.leftovers.retain(|node, held| view.get(*node).is_none() || !held.without(&self.done).is_empty());
        reports
    }

    /// Returns the done messages of each writer with changes since the last call, for the host's store.
    pub fn take_unstored(&mut self) -> Vec<(u64, MessageIdSet)> {
        std::mem::take(&mut self.unstored)
            .into_iter()
            .map(|writer| (writer, self.done.of_writer(writer, RUNS_PER_WRITER_MAX)))
            .collect()
    }

    /// Returns the whole state as a report.
    #[must_use]
    pub fn report(&self, purpose: Purpose) -> Report {
        let missing = self.gaps.elsewhere().without(&self.seen);
        Report { purpose, done: self.done.clone(), held: self.held.message_ids().clone(), missing }
    }

    /// Returns the position and ID of each held message, in the order of the queue.
    pub fn messages(&self) -> impl Iterator<Item = (u64, MessageId)> {
        self.held.iter()
    }

    /// Returns the number of held messages.
    #[must_use]
    pub const fn held_count(&self) -> usize {
        self.held.len()
    }

    /// Returns an estimate of the bytes that grow with the number of messages.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.held.heap_bytes() + self.held_back() * HELD_BACK_BYTES
    }

    /// Returns the held messages among `message_ids`, in the order of the queue.
    pub fn find(&self, message_ids: &MessageIdSet) -> impl Iterator<Item = (u64, MessageId)> {
        self.held.find(message_ids)
    }

    /// Returns the ID of a held message.
    #[must_use]
    pub fn message_id_at(&self, position: u64) -> Option<MessageId> {
        self.held.get(position)
    }

    /// Returns true if a message is held or done.
    #[must_use]
    pub fn has_seen(&self, message_id: MessageId) -> bool {
        self.seen.contains(message_id)
    }

    /// Returns true if a message is known to be done.
    #[must_use]
    pub fn is_done(&self, message_id: MessageId) -> bool {
        self.done.contains(message_id)
    }

    /// Returns the nodes that get new messages. [One of them](View::first_holder) accepts or refuses each message.
    #[must_use]
    pub fn holders(&self) -> &[NodeId] {
        &self.holders
    }

    /// Returns a checksum of the holders and their terms, which travels with each new message.
    #[must_use]
    pub const fn placement(&self) -> u32 {
        self.placement
    }

    /// Returns true while older messages may still arrive, and new messages are parked.
    #[must_use]
    pub const fn is_catching_up(&self) -> bool {
        self.catch_up.is_some()
    }

    /// Returns true until all nodes have said which messages are done. A client that is served earlier gets duplicates.
    #[must_use]
    pub fn is_asking(&self) -> bool {
        self.catch_up.as_ref().is_some_and(|catch_up| catch_up.is_asking())
    }

    /// Returns true if no message is known to be missing, here or at a holder, that a reachable node has.
    /// A backlog that waits for the grace period counts only at the node that offers it.
    #[must_use]
    pub fn is_in_step(&self) -> bool {
        self.catch_up.as_ref().is_none_or(|catch_up| catch_up.is_suspended()) && self.offer_at_ms.is_none()
    }

    /// Returns true if [`poll`](Self::poll) has nothing to do until the next input.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.is_in_step() && self.untold.is_empty() && self.unstored.is_empty() && self.replies.is_empty()
    }

    /// Returns the highest number of the writer that had arrived before.
    fn note_arrival(&mut self, message_id: MessageId) -> u64 {
        if let Some(known) = self.arrived.iter_mut().rfind(|known| known.writer == message_id.writer) {
            return std::mem::replace(known, message_id.max(*known)).number;
        }
        if self.arrived.len() >= DONE_RUNS_MAX / 2 {
            self.arrived.remove(0);
        }
        self.arrived.push(message_id);
        0
    }

    /// Merges done messages, and returns the positions of those that were held.
    ///
    /// A message ID is never used again, so "done" is final and needs no time. The ID stays in `seen`, and a copy that
    /// arrives late does not bring the message back.
    fn on_done(&mut self, view: &View, done: &MessageIdSet) -> Vec<u64> {
        let new = done.without(&self.done);
        if new.is_empty() {
            return Vec::new();
        }
        let removed: Vec<u64> = self.find(&new).map(|(position, _)| position).collect();
        for position in &removed {
            let message_id = self.held.remove(*position).expect("the message has just been found");
            self.order.remove(message_id);
        }
        self.done.add(&new);
        self.seen.add(&new);
        self.unstored.extend(new.runs().map(|(first, _)| first.writer));
        if self.holders.first() == Some(&view.own) {
            self.untold.extend(new.runs().map(|(first, _)| first.writer));
        }
        removed
    }

    fn on_receipt(&mut self, from: NodeId, theirs: &MessageIdSet) {
        if self
            .owed
            .get(&from)
            .is_some_and(|owed| owed.intersection(self.held.message_ids()).without(theirs).is_empty())
        {
            self.owed.remove(&from);
            if self.owed.is_empty() {
                self.offer_at_ms = None;
                self.offer_pause_ms = OFFER_PAUSE_MS.first;
            }
        }
    }

    fn poll_offers(&mut self, now_ms: u64, view: &View) {
        if self.offer_at_ms.take_if(|at_ms| *at_ms <= now_ms).is_none() {
            return;
        }
        if let Some(message_id) = self.lost.take().filter(|_| self.holders.contains(&view.own)) {
            // The other copy may still be on its way.
            self.catch_up.get_or_insert_default().add_gaps(now_ms, &message_id.into());
            self.catch_up();
        }
        if self.owed.is_empty() {
            let others = self.holders.iter().filter(|node| **node != view.own);
            self.owed = others.map(|node| (*node, self.held.message_ids().clone())).collect();
        }
        self.replies.extend(self.owed.keys().map(|node| (*node, Purpose::Offer)));
        if !self.owed.is_empty() {
            self.offer_at_ms = Some(now_ms + self.offer_pause_ms);
            self.offer_pause_ms = OFFER_PAUSE_MS.after(self.offer_pause_ms);
        }
    }

    fn poll_catch_up(&mut self, now_ms: u64, view: &View, out: &mut Vec<(NodeId, Report)>) {
        let Some(catch_up) = self.catch_up.as_mut().filter(|catch_up| !catch_up.is_suspended()) else { return };
        catch_up.is_paused = self.fetch_mode == FetchMode::Paced && self.order.may_send();
        if catch_up.awaits_client() {
            return;
        }
        self.rounds = self.rounds.wrapping_add(1);
        if catch_up.has_client_waited && !catch_up.is_asking() {
            // One search also settles the gaps in the pages that are still to come.
            for newest in catch_up.take_newest_reported() {
                let missing = self.gaps.before(newest, &self.seen);
                let unavailable = catch_up.unavailable(self.gaps.searchable(&missing));
                if !unavailable.is_empty() {
                    catch_up.add_gaps(now_ms, &unavailable);
                }
            }
        }
        // On a thin link an answer takes long, and a message that is known to exist is worth the wait.
        let is_patient = self.gaps.is_any_elsewhere(&catch_up.gaps().without(&self.seen));
        match catch_up.step(now_ms, view, &self.order.without_spares(&self.seen), self.rounds, is_patient) {
            Step::Wait => {}
            Step::Ask(purpose) => self.replies.extend(view.others().map(|node| (node, purpose))),
            Step::Fetch(_, held) if self.defers_backlog && held.len() >= LARGE_BACKLOG_MESSAGES => catch_up.suspend(),
            // No message is given up. The next offer starts another catch-up, and so does the client's return.
            Step::Fetch(..) if matches!(self.fetch_mode, FetchMode::Declined | FetchMode::Unwritable) => {
                self.is_new_holder &= self.fetch_mode == FetchMode::Unwritable;
                self.catch_up = None;
                self.order.end_parking();
            }
            Step::Fetch(node, held) => {
                out.push((node, Report { held, ..Report::empty(Purpose::Fetch) }));
            }
            Step::Skip(unfound) => {
                self.gaps.handle_unfound(&unfound, view, true);
                self.order.handle_change();
            }
            Step::End(unfound) => {
                self.replies.extend(catch_up.offerers.iter().map(|node| (*node, Purpose::Receipt)));
                self.gaps.handle_unfound(&unfound, view, catch_up.has_client_waited);
                self.is_new_holder = false;
                self.catch_up = None;
                self.order.end_parking();
            }
        }
    }

    /// Bounds the set of done messages. A forgotten message is delivered again if a node still holds it.
    fn forget_oldest(&mut self) {
        // Runs between held messages join when these are done.
        let excess = self.done.run_count().saturating_sub(DONE_RUNS_MAX + self.held.message_ids().run_count());
        let is_growing = |run: &(MessageId, u64)| {
            self.arrived.iter().any(|message_id| message_id.writer == run.0.writer)
                && self.done.run_up_to(run.0.with(u64::MAX)) == Some(*run)
        };
        let oldest: Vec<(MessageId, u64)> = self.done.runs().filter(|run| !is_growing(run)).take(excess).collect();
        for (first, last) in oldest {
            self.done.remove_run(first, last);
            self.seen.remove_run(first, last);
            self.unstored.insert(first.writer);
            // A search would bring the run back, only to have it forgotten again.
            if self.held.message_ids().run_up_to(first.with(u64::MAX)).is_some() {
                self.gaps.give_up(first, last);
            }
        }
    }
}

/// Intake of one message, in the steps that [`admission`] lists.
impl SessionReplica {
    /// Records that the queue has dropped a message. Expiry and overflow at the first holder count for all nodes; a
    /// full disk does not. Returns true if the message now lacks a copy.
    pub fn handle_drop(&mut self, now_ms: u64, view: &View, position: u64, dropped: Dropped) -> bool {
        let is_first = view.first_holder(self.holders()) == Some(view.own);
        match dropped {
            Dropped::ByPolicy | Dropped::Expired { is_in_doubt: false } if is_first => self.finish(position),
            // The leader may have sent the message, which then does not expire [MQTT-4.3.3-7].
            Dropped::Expired { .. } => self.remove(position),
            Dropped::ByPolicy | Dropped::Evicted => {
                self.lose(now_ms, position);
                return true;
            }
        }
        false
    }

    /// Numbers a new message, and chooses the holder that decides about it.
    ///
    /// # Errors
    /// Too few nodes answer for [`UnderReplicated::Reject`].
    pub fn address(&mut self, view: &View, short: UnderReplicated) -> Result<Addressed, Refused> {
        let holders = self.holders().to_vec();
        let is_under_replicated = holders.len() < view.copies;
        if is_under_replicated && short == UnderReplicated::Reject {
            return Err(Refused::TooFewCopies);
        }
        // A message that needs all its copies cannot do without the leader's disk.
        let first =
            if short == UnderReplicated::Accept { view.first_holder(&holders) } else { holders.first().copied() };
        Ok(Addressed { message_id: self.next_message_id(), holders, first, is_under_replicated, short })
    }

    /// Handles the refusal of a message by the publisher's own node. Returns true if the publish is refused: if that
    /// node decides, or if every copy is required. Otherwise only a copy is missing.
    ///
    /// # Panics
    /// Panics if the replica has numbered another message since.
    pub fn handle_own_refusal(&mut self, own: NodeId, message: &mut Addressed) -> bool {
        assert_eq!(message.message_id, self.last, "no other node has seen the ID, and taking it back leaves no gap");
        let is_refused = message.first == Some(own) || message.short != UnderReplicated::Accept;
        if is_refused {
            self.revoke_message_id();
        }
        message.is_under_replicated = true;
        is_refused
    }

    /// Gives up the spare copy of a fetched message, which then takes its place in the order of its source. Returns the
    /// position that the host removes before it [takes the message in](Self::take_in). Without room, the spare copy
    /// stays where it is, and waits no longer.
    pub fn replace_spare(&mut self, arrival: Arrival, has_room: bool) -> Option<u64> {
        let Arrival { message_id, path, .. } = arrival;
        let is_fetched = path == DeliveryPath::Repaired && self.is_catching_up();
        let is_twin = is_fetched && self.order.take_spare(message_id);
        if !is_twin || !has_room {
            return None;
        }
        let (position, _) = self.held.find(&message_id.into()).next()?;
        self.held.remove(position);
        self.seen.remove(message_id);
        self.order.remove(message_id);
        Some(position)
    }

    /// Decides what a holder does with a message. `room` says whether the message fits without dropping another one.
    /// `end` is the position behind the host's queue.
    pub fn take_in(&mut self, now_ms: u64, arrival: Arrival, room: Result<(), Refused>, end: u64) -> Intake {
        let Arrival { message_id, path, .. } = arrival;
        if self.has_seen(message_id) {
            return Intake::Known;
        }
        // The copy is not admitted, so that later messages see the gap and wait behind it.
        if let Some(why) = room.err().filter(|_| !arrival.decides()) {
            if path.is_new() {
                self.miss(now_ms, message_id);
            }
            return Intake::Miss(why);
        }
        // The overflow policy must not drop or refuse messages for a client that is waiting for them.
        let overflows = matches!(room, Err(Refused::QueueFull | Refused::MemoryFull));
        if overflows && self.held_back() > 0 {
            self.stop_waiting();
        }
        let position = self.admit(now_ms, message_id, path, end).expect("the message is neither held nor done");
        if arrival.decides() { Intake::ByPolicy(position) } else { Intake::Keep(position) }
    }
}

/// Messages for the client. `send_order` and `gaps` have the rules.
impl SessionReplica {
    /// Returns the position of the message that the client gets next; `None` if all have to wait. Begins a search for
    /// missing messages that are in the way.
    ///
    /// `first_from` returns the first unsent message of the host's queue from a position on. The host calls
    /// [`handle_sent`](Self::handle_sent) for the message. It asks again after each [`poll`](Self::poll) while the
    /// replica [holds messages back](Self::held_back), and polls if the replica [may unblock](Self::may_unblock).
    pub fn next_to_send(&mut self, now_ms: u64, first_from: impl Fn(u64) -> Option<u64>) -> Option<u64> {
        let with_message_id = |from| first_from(from).map(|position| (position, self.held.get(position)));
        let next = self.order.next(self.catch_up.is_some(), with_message_id, |message_id| {
            // This runs for each fetched message, so it must not visit all the gaps of a long backlog.
            if let Some(catch_up) = &self.catch_up
                && self.gaps.first_before(message_id, &self.seen).is_some_and(|first| catch_up.will_fetch(first))
            {
                return true;
            }
            let missing = self.gaps.before(message_id, &self.seen);
            let mut unsearched = self.gaps.searchable(&missing);
            if let Some(catch_up) = &self.catch_up {
                unsearched = unsearched.without(catch_up.gaps());
            }
            if !unsearched.is_empty() {
                // One search settles all gaps of the writer, of which a long backlog may have thousands.
                let newest =
                    self.held.message_ids().run_up_to(message_id.with(u64::MAX)).map_or(message_id, |(first, _)| first);
                let all = self.gaps.before(newest, &self.seen);
                self.catch_up.get_or_insert_default().add_gaps(now_ms, &self.gaps.searchable(&all));
            }
            !missing.is_empty()
        });
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.has_client_waited |= self.order.held_back_len() > 0;
        }
        next
    }

    /// Lets the messages go that wait for older ones, at the cost of the order.
    pub fn stop_waiting(&mut self) {
        let searched = self.catch_up.as_ref().map(|catch_up| catch_up.gaps().clone());
        self.gaps.give_up_all(&searched.unwrap_or_default());
        self.order.end_parking();
    }

    /// Records that a message is on its way to the client.
    pub fn handle_sent(&mut self, position: u64) {
        if let Some(message_id) = self.held.get(position) {
            self.order.remove(message_id);
        }
    }

    /// Records that all held messages have to be sent anew.
    pub fn handle_all_unsent(&mut self) {
        self.order.take_back(self.held.message_ids());
    }

    /// Records that the client has gone, and waits for no message.
    pub fn handle_disconnect(&mut self) {
        self.order.rewind();
    }

    /// Returns the number of messages that have had to wait for their turn, and are still unsent.
    #[must_use]
    pub fn held_back(&self) -> usize {
        self.order.held_back_len()
    }

    /// Returns true if the client could take a message, and all have to wait.
    #[must_use]
    pub const fn is_blocked(&self) -> bool {
        self.order.is_blocked()
    }

    /// Returns true if the replica [is blocked](Self::is_blocked), and something has changed since.
    #[must_use]
    pub const fn may_unblock(&self) -> bool {
        self.order.may_unblock()
    }

    /// Returns the lowest position that a later message may get, if that lies before the end of the host's queue.
    #[must_use]
    pub fn first_reserved(&self) -> Option<u64> {
        self.order.first_reserved()
    }

    /// Returns the missing messages that are known to exist, if the host's store has to learn of a change.
    pub fn take_unstored_gaps(&mut self) -> Option<&MessageIdSet> {
        self.gaps.take_unstored()
    }

    /// Takes back the messages of [`take_unstored_gaps`](Self::take_unstored_gaps) after a restart.
    pub fn restore_gaps(&mut self, missing: MessageIdSet) {
        self.gaps.restore(missing);
    }

    /// Returns the position from which messages are spare copies, if the host's store has to learn of a change.
    pub fn take_unstored_spares(&mut self) -> Option<u64> {
        self.order.take_unstored_spares()
    }

    /// Takes back the last result of [`take_unstored_spares`](Self::take_unstored_spares), after the messages.
    pub fn restore_spares(&mut self, from: u64) {
        if from < u64::MAX {
            self.order.restore_spares(from, self.held.iter());
        }
    }
}

/// Change into a [`ReplicaStub`], the small form of a replica that holds no message (docs/design/replication.md#stubs).
impl SessionReplica {
    /// Returns true if the replica knows no message, and has nothing to do.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.seen.is_empty() && self.gaps.elsewhere().is_empty() && self.leftovers.is_empty() && self.is_idle()
    }

    /// Leaves the replica without its holders, and returns its stub. The stub lacks the done messages.
    ///
    /// # Panics
    /// Panics if the replica holds a message.
    pub fn take_stub(&mut self) -> ReplicaStub {
        assert!(self.held.message_ids().is_empty(), "a stub has no messages");
        let holders = std::mem::take(&mut self.holders).into();
        let Self { last, placement, is_new_holder, defers_backlog, rounds, .. } = *self;
        ReplicaStub { last, holders, placement, is_new_holder, defers_backlog, rounds, past: None }
    }

    /// Like [`take_stub`](Self::take_stub), but the stub keeps the done messages. Returns `None`, and changes nothing,
    /// if the replica has messages or work.
    pub fn hibernate(&mut self) -> Option<ReplicaStub> {
        let has_work = !self.is_idle() || self.lost.is_some() || !self.leftovers.is_empty() || !self.owed.is_empty();
        if has_work || !self.held.message_ids().is_empty() || self.seen != self.done {
            return None;
        }
        let past = Past {
            cursor: self.order.cursor_if_empty()?,
            done: self.done.runs().collect(),
            arrived: std::mem::take(&mut self.arrived).into(),
            gaps: (self.gaps != Gaps::default()).then(|| Box::new(std::mem::take(&mut self.gaps))),
            offer_pause_ms: self.offer_pause_ms,
        };
        let past = (past != Past::default()).then(|| Box::new(past));
        Some(ReplicaStub { past, ..self.take_stub() })
    }
}

/// The replica goes on with the same writer, because only the numbers of one writer keep the order of a publisher.
impl From<ReplicaStub> for SessionReplica {
    fn from(
        ReplicaStub { last, holders, placement, is_new_holder, defers_backlog, rounds, past }: ReplicaStub,
    ) -> Self {
        let past = past.map_or_else(Past::default, |past| *past);
        let mut done = MessageIdSet::default();
        for (first, last) in past.done {
            done.insert_run(first, last);
        }
        Self {
            last,
            holders: holders.into(),
            placement,
            is_new_holder,
            defers_backlog,
            rounds,
            arrived: past.arrived.into(),
            gaps: past.gaps.map(|gaps| *gaps).unwrap_or_default(),
            order: SendOrder::at(past.cursor),
            offer_pause_ms: past.offer_pause_ms,
            ..Self::new(last.writer, done)
        }
    }
}

/// Knowledge that is left of the messages that are done.
#[derive(Debug, PartialEq)]
struct Past {
    /// Runs of the done messages. A [`MessageIdSet`] takes 280 bytes even for one run.
    done: Box<[(MessageId, u64)]>,
    arrived: Box<[MessageId]>,
    gaps: Option<Box<Gaps>>,
    cursor: u64,
    offer_pause_ms: u64,
}

impl Default for Past {
    fn default() -> Self {
        Self {
            done: Box::default(),
            arrived: Box::default(),
            gaps: None,
            cursor: 0,
            offer_pause_ms: OFFER_PAUSE_MS.first,
        }
    }
}

#[cfg(test)]
mod tests;
