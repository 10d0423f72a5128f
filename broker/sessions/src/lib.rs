//! Replication of a session's messages (docs/design/replication.md#sessions).
//!
//! The publisher's node assigns each message a [`MessageId`] and sends it to the session's
//! [holders](ClusterView::holders). A replica consists of two sets: the messages that the node *holds* and the messages
//! that are *done*. Replicas merge by taking the union of each set, with "done" winning (a two-phase set; Shapiro et
//! al., 2011). Merging is therefore safe at any time and in any order. A move, a takeover, a restart, an empty disk and
//! the end of a network partition are all handled by the same merge.
//!
//! The host keeps the messages in a queue and only passes in their positions. The replica decides where each message
//! goes and which one the client receives next (docs/design/replication.md#ordering).

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod absences;
pub mod admission;
pub mod bundles;
mod catch_up;
pub mod claim;
mod gaps;
mod held_messages;
pub mod in_flight;
mod inspect_view;
mod limits;
pub mod ownership;
pub mod packet_ids;
pub mod pending_work;
mod report;
mod send_order;
mod sending_view;
pub mod stop_checks;
mod storage_view;
pub mod take_over;
pub mod wills;
pub mod wire;

use std::collections::{BTreeMap, BTreeSet};

use primer_core::commit::Refused;
use primer_mesh::{
    copies::{placement::ClusterView, redundancy::UnderReplicated},
    id::NodeId,
    limits::LARGE_BACKLOG_MESSAGES,
    message_id::{MessageId, MessageIdSet},
};

use self::{
    admission::{AddressedMessage, DropReason, HolderArrival, IntakeAction},
    catch_up::{CatchUp, CatchUpStep},
    gaps::Gaps,
    held_messages::HeldMessages,
    send_order::SendOrder,
    wire::Exchanges,
};
pub use self::{
    inspect_view::SessionReplicaView,
    report::{ReplicaReport, ReportPurpose},
    send_order::in_sending_order,
    sending_view::SendingView,
    storage_view::ReplicaStorageView,
};
use crate::limits::{DONE_RUNS_MAX, OFFER_PAUSE_MS, RUNS_PER_WRITER_MAX};

/// How a message reaches a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryPath {
    /// From the publisher's node, at publish time.
    Published {
        /// True shortly after a start or a healed partition, when a gap indicates a backlog that may not have been
        /// offered yet.
        is_merging: bool,
    },
    /// From the publisher's node, before it learned that this node had restarted or paused. Older messages may exist
    /// elsewhere.
    Stale,
    /// Later, from a node that holds the message.
    Repaired,
    /// From a local publisher even though this node was not a holder, either during a partition or in place of a holder
    /// that did not accept the message (docs/design/replication.md#spare-copies).
    Spare,
}

impl DeliveryPath {
    /// Returns true for a message that arrives at publish time.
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

/// A compact replica with no messages and no pending work. It retains enough state to number and address the next
/// message.
#[derive(Debug, Default)]
pub struct ReplicaStub {
    last: MessageId,
    holders: Box<[NodeId]>,
    placement: u32,
    is_new_holder: bool,
    defers_backlog: bool,
    rounds: u64,
    past: Option<Box<StubHistory>>,
}

/// What one node knows about one session's messages. It performs no I/O and has no clock. The host stores the messages,
/// and identifies them by their positions in its queue.
///
/// At startup, the host [inserts](Self::insert) its stored messages, and then restores the rest through
/// [`storage`](Self::storage). It reports these inputs as they occur:
///
/// - **The view or the session's leader changes:** [`place`](Self::place).
/// - **A message is published here:** [`address`](Self::address) it, and send it to the holders. If this node is one of
///   them and rejects the message, call [`handle_own_refusal`](Self::handle_own_refusal). A message that no publisher
///   waits for only needs [`next_message_id`](Self::next_message_id), [`insert`](Self::insert) and an
///   [`offer`](Self::offer).
/// - **A message reaches this holder:** [`check_placement`](Self::check_placement) if it is new, then
///   [`replace_spare`](Self::replace_spare), [`take_in`](Self::take_in), and [`insert`](Self::insert) if it is stored.
///   [`admission`] describes the protocol.
/// - **A message leaves the queue:** [`finish`](Self::finish) if all nodes must drop it, [`lose`](Self::lose) if it
///   must be fetched again, or [`remove`](Self::remove) if it was rejected. [`handle_drop`](Self::handle_drop) chooses
///   among these for a message that the queue itself dropped.
/// - **A report arrives:** [`handle_report`](Self::handle_report), and remove the returned messages. Respond to a fetch
///   with the messages from [`find`](Self::find), followed by a [`report`](Self::report).
/// - **The client connects here:** [`catch_up`](Self::catch_up). Serving the client while the replica [has pending
///   requests](SessionReplicaView::has_pending_requests) causes duplicates.
///
/// After each report, and every few milliseconds until the replica [is idle](Self::is_idle), the host collects the
/// outputs:
///
/// 1. Call [`set_fetch_mode`](Self::set_fetch_mode) and [`poll`](Self::poll), and send the returned reports. A
///    report that carries exchanges must first pass through [`add_released`](Self::add_released).
/// 2. Persist the changes from [`storage`](Self::storage).
/// 3. Resume [`sending`](Self::sending) to the client, if messages were [held back](SessionReplicaView::held_back) or a
///    catch-up has ended.
///
/// A replica without messages can be shrunk with [`hibernate`](Self::hibernate) or [`take_stub`](Self::take_stub).
/// Queries that are not part of these steps are in [`inspect`](Self::inspect).
#[derive(Debug)]
pub struct SessionReplica {
    /// The last message ID that this replica assigned.
    last: MessageId,
    held: HeldMessages,
    /// Held and done messages.
    seen: MessageIdSet,
    done: MessageIdSet,
    /// The highest number received from each writer, or 0 until the first message after the node became a holder.
    /// Rejected messages below this number are not searched for.
    arrived: Vec<MessageId>,
    /// Writers with done messages that have not been reported to other nodes.
    unreported: BTreeSet<u64>,
    /// Writers whose progress reports may not have been sent yet. See [`Self::add_released`].
    recently_reported: BTreeSet<u64>,
    /// Writers with done messages that the host has not persisted.
    unstored: BTreeSet<u64>,
    holders: Vec<NodeId>,
    placement: u32,
    /// True from when the node becomes a holder until it has caught up.
    is_new_holder: bool,
    /// True unless the node is among the [`ClusterView::backlog_holders`].
    defers_backlog: bool,
    /// Messages held by nodes that are not holders. Those nodes receive progress reports until their messages are done.
    leftovers: BTreeMap<NodeId, MessageIdSet>,
    /// Offered messages that a holder has not confirmed.
    owed: BTreeMap<NodeId, MessageIdSet>,
    offer_at_ms: Option<u64>,
    offer_pause_ms: u64,
    /// The last message that was lost on this node. If set, the next offer also starts a catch-up.
    lost: Option<MessageId>,
    catch_up: Option<Box<CatchUp>>,
    fetch_mode: FetchMode,
    order: SendOrder,
    gaps: Gaps,
    rounds: u64,
    replies: Vec<(NodeId, ReportPurpose)>,
}

impl SessionReplica {
    /// Creates an empty replica. No other replica of the session, past or present, may have the same `writer`. Later
    /// replicas should have higher writer IDs.
    #[must_use]
    pub fn new(writer: u64, done: MessageIdSet) -> Self {
        Self {
            last: MessageId { writer, number: 0 },
            held: HeldMessages::default(),
            seen: done.clone(),
            done,
            arrived: Vec::new(),
            unreported: BTreeSet::new(),
            recently_reported: BTreeSet::new(),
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

    /// Sets the holders and offers all held messages. The host calls this whenever the view or the leader changes.
    pub fn place(&mut self, view: &ClusterView, name: &str, leader: NodeId) {
        let was_holder = self.holders.contains(&view.own);
        self.is_new_holder |= !was_holder && !self.holders.is_empty();
        self.holders = view.holders(name, leader);
        self.is_new_holder &= self.holders.contains(&view.own);
        self.defers_backlog = !view.backlog_holders(name, Some(leader), view.copies).contains(&view.own);
        if self.defers_backlog {
            // Later messages may go to other nodes, and a fetch would then put them ahead of the parked ones.
            self.order.mark_parked_as_spare(&self.held);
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
            self.unreported.extend(self.done.runs().map(|(first, _)| first.writer));
        }
        if !self.held.message_ids().is_empty() {
            self.offer_at_ms = Some(0);
            self.offer_pause_ms = OFFER_PAUSE_MS.first;
        }
    }

    /// Allows a large backlog to be fetched immediately under the current holders, because publishers are waiting for
    /// all copies.
    pub const fn waive_grace_period(&mut self) {
        self.defers_backlog = false;
    }

    /// Schedules an offer of all held messages, because a holder may be missing some.
    pub fn offer(&mut self, at_ms: u64) {
        self.owed.clear();
        self.offer_at_ms = Some(self.offer_at_ms.map_or(at_ms, |known| known.min(at_ms)));
    }

    /// Compares the [`placement`](Self::placement) of a message's sender with the local one. If they differ, a holder
    /// may be missing the message, so an offer is scheduled.
    pub fn check_placement(&mut self, now_ms: u64, placement: u32) {
        if placement != self.placement {
            self.offer(now_ms);
        }
    }

    /// Starts fetching all messages that other nodes hold.
    pub fn catch_up(&mut self) {
        self.catch_up.get_or_insert_default().ask();
    }

    /// Allocates the ID for a new message.
    pub const fn next_message_id(&mut self) -> MessageId {
        self.last.number += 1;
        self.last
    }

    /// Revokes the last ID, whose message was rejected and never left the node.
    const fn revoke_message_id(&mut self) {
        self.last.number -= 1;
    }

    /// Returns the position for a message, or `None` if it is already held or done. `end` is the position just past the
    /// host's queue. The host then calls [`insert`](Self::insert), unless it rejects the message.
    fn admit(&mut self, now_ms: u64, message_id: MessageId, path: DeliveryPath, end: u64) -> Option<u64> {
        if self.seen.contains(message_id) {
            return None;
        }
        if path == DeliveryPath::Spare {
            // This node needs no earlier messages. The offer makes the holders notify it when the message is done.
            self.offer(now_ms + OFFER_PAUSE_MS.first);
            let position = self.order.place_fetched(end);
            self.order.add_spare(message_id, position);
            return Some(position);
        }
        let seen = self.seen.run_up_to(message_id).map_or(0, |(_, last)| last);
        let arrived = if path.is_new() { self.record_arrival(message_id) } else { 0 };
        let mut gap = MessageIdSet::default();
        gap.insert_run(message_id.with(seen.max(arrived).saturating_add(1)), message_id.number.saturating_sub(1));
        if path == DeliveryPath::Repaired {
            gap = self.gaps.unsettled(&gap);
        }
        if !gap.is_empty() {
            self.catch_up.get_or_insert_default().add_gaps(now_ms, &gap);
            // Any other gap may be a message that another thread has not sent yet, and never will send if its node
            // dies.
            let is_backlog = match path {
                DeliveryPath::Published { is_merging } => is_merging || arrived == 0,
                DeliveryPath::Stale => true,
                DeliveryPath::Repaired | DeliveryPath::Spare => false,
            };
            if is_backlog {
                self.gaps.add_elsewhere(&gap);
            }
        }
        // A later catch-up would put older messages after this one, including those from a publisher that has just
        // moved.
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
            // Each reserve makes the positions jump. Many such jumps would make a long backlog too sparse for bitmaps.
            if self.fetch_mode == FetchMode::Declined {
                return Some(end);
            }
            // The search so far may have failed for lack of space, and has not delayed any new message.
            catch_up.restart_search(now_ms);
        }
        let position = self.order.park(end);
        if self.defers_backlog {
            // The node may only receive some of the messages, so it does not know where they belong among the others.
            self.order.add_spare(message_id, position);
        }
        Some(position)
    }

    /// Records that the host holds a message. Returns false and records nothing if the message is already held or done.
    pub fn insert(&mut self, position: u64, message_id: MessageId) -> bool {
        if self.seen.contains(message_id) {
            return false;
        }
        self.seen.insert(message_id);
        self.held.insert(position, message_id);
        self.order.insert(position, message_id);
        true
    }

    /// Undoes an [`insert`](Self::insert) for a message that was rejected or has expired. Later messages do not wait
    /// for it.
    pub fn remove(&mut self, position: u64) {
        if let Some(message_id) = self.held.remove(position) {
            self.seen.remove(message_id);
            self.order.remove(message_id);
            self.gaps.give_up(message_id, message_id.number);
        }
    }

    /// Records that a message is done, because the client acknowledged it or a policy dropped it. All nodes then drop
    /// the message.
    pub fn finish(&mut self, position: u64) {
        if let Some(message_id) = self.held.remove(position) {
            self.order.remove(message_id);
            self.done.insert(message_id);
            self.unreported.insert(message_id.writer);
            self.unstored.insert(message_id.writer);
        }
    }

    /// Records that a message was lost on this node only, due to lack of space or a fault. Other nodes keep it.
    pub fn lose(&mut self, now_ms: u64, position: u64) {
        let Some(message_id) = self.held.remove(position) else { return };
        self.seen.remove(message_id);
        self.miss(now_ms, message_id);
        let was_unsent = self.order.remove(message_id);
        if !was_unsent {
            self.gaps.give_up(message_id, message_id.number);
        }
    }

    /// Records that the local node had no space for a message, and schedules a catch-up.
    fn miss(&mut self, now_ms: u64, message_id: MessageId) {
        self.gaps.add_elsewhere(&message_id.into());
        if self.lost.replace(message_id).is_none() {
            self.replies.extend(self.holders.iter().map(|node| (*node, ReportPurpose::Lost)));
        }
        self.offer(now_ms + OFFER_PAUSE_MS.first);
    }

    /// Handles a report. Returns the positions of messages that are done elsewhere, which the host must remove. The
    /// host responds to [`ReportPurpose::Fetch`] with [messages](Self::find) and a [report](Self::report).
    pub fn handle_report(&mut self, view: &ClusterView, from: NodeId, report: &ReplicaReport) -> Vec<u64> {
        let ReplicaReport { purpose, done, held, missing } = report;
        // A rejected message must also be removed from the followers that accepted it. A message that is held here
        // stays, because one packet can name several sessions and another of them may have caused the rejection.
        if *purpose == ReportPurpose::Withdraw {
            return self.on_done(view, &held.without(&self.seen));
        }
        let removed = self.on_done(view, done);
        if matches!(purpose, ReportPurpose::Progress | ReportPurpose::Fetch) {
            return removed;
        }
        if self.holders.contains(&from) || held.is_empty() {
            self.leftovers.remove(&from);
        } else {
            self.leftovers.insert(from, held.clone());
        }
        let lacking = held.without(&self.seen);
        if matches!(purpose, ReportPurpose::Offer | ReportPurpose::Answer(_)) {
            self.gaps.add_elsewhere(&lacking);
            self.gaps.add_elsewhere(&missing.without(&self.seen));
        }
        match purpose {
            ReportPurpose::Ask(round) => self.replies.push((from, ReportPurpose::Answer(*round))),
            ReportPurpose::Offer => {
                self.replies.push((from, ReportPurpose::Receipt));
                if self.catch_up.is_none() && !lacking.is_empty() {
                    self.catch_up();
                }
            }
            ReportPurpose::Receipt => self.on_receipt(from, held),
            ReportPurpose::Lost => self.offer(0),
            _ => {}
        }
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.handle(from, report, &self.order.without_spares(&self.seen));
        }
        removed
    }

    /// Returns the reports to send now. The host calls this after each incoming report, and every few milliseconds
    /// until the replica [is idle](Self::is_idle).
    pub fn poll(&mut self, now_ms: u64, view: &ClusterView) -> Vec<(NodeId, ReplicaReport)> {
        let mut out = Vec::new();
        self.poll_offers(now_ms, view);
        self.poll_catch_up(now_ms, view, &mut out);
        self.replies.retain(|(to, _)| *to != view.own);
        out.extend(std::mem::take(&mut self.replies).into_iter().map(|(to, purpose)| (to, self.report(purpose))));
        if !self.unreported.is_empty() {
            out.extend(self.progress(view));
        }
        self.prune_done_messages();
        self.gaps.prune(&self.seen, self.catch_up.as_ref().map_or(0, |catch_up| catch_up.runs_to_fetch()));
        out
    }

    /// Sets how missing messages are fetched. The host calls this before each [`poll`](Self::poll).
    pub const fn set_fetch_mode(&mut self, mode: FetchMode) {
        self.fetch_mode = mode;
    }

    /// Returns a progress report for every node that has messages, even if no more messages are done.
    pub fn progress(&mut self, view: &ClusterView) -> Vec<(NodeId, ReplicaReport)> {
        let mut report = ReplicaReport::empty(ReportPurpose::Progress);
        for writer in std::mem::take(&mut self.unreported) {
            report.done.add(&self.done.writer_subset(writer, RUNS_PER_WRITER_MAX));
            self.recently_reported.insert(writer);
        }
        let has_messages = |node: &NodeId| self.holders.contains(node) || self.leftovers.contains_key(node);
        let reports = view.others().filter(has_messages).map(|node| (node, report.clone())).collect();
        self.leftovers.retain(|node, held| view.get(*node).is_none() || !held.without(&self.done).is_empty());
        reports
    }

    /// Marks the messages of the leader's released QoS 2 exchanges as done in `report`. The host calls this for every
    /// report that carries the session's exchanges.
    ///
    /// An earlier progress report is not enough, because another thread may still be about to send it. A follower that
    /// knew only of the release would send the PUBREL, and then deliver the message again.
    pub fn add_released(&mut self, report: &mut ReplicaReport, exchanges: &Exchanges) {
        if exchanges.released.is_empty() {
            // Each PUBREL waits for a report, so the responsive followers know of all earlier releases.
            return self.recently_reported.clear();
        }
        for writer in self.recently_reported.union(&self.unreported) {
            report.done.add(&self.done.writer_subset(*writer, RUNS_PER_WRITER_MAX));
        }
    }

    /// Returns the full state as a report.
    #[must_use]
    pub fn report(&self, purpose: ReportPurpose) -> ReplicaReport {
        let missing = self.gaps.elsewhere().without(&self.seen);
        ReplicaReport { purpose, done: self.done.clone(), held: self.held.message_ids().clone(), missing }
    }

    /// Returns the held messages among `message_ids`, in queue order.
    pub fn find(&self, message_ids: &MessageIdSet) -> impl Iterator<Item = (u64, MessageId)> {
        self.held.find(message_ids)
    }

    /// Returns true if a message is held or done.
    #[must_use]
    pub fn has_seen(&self, message_id: MessageId) -> bool {
        self.seen.contains(message_id)
    }

    /// Returns the nodes that receive new messages. [One of them](ClusterView::first_holder) decides whether to accept
    /// each message.
    #[must_use]
    pub fn holders(&self) -> &[NodeId] {
        &self.holders
    }

    /// Returns a checksum of the holders and their terms, which is sent with each new message.
    #[must_use]
    pub const fn placement(&self) -> u32 {
        self.placement
    }

    /// Returns true if [`poll`](Self::poll) has nothing to do until the next input.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.inspect().is_in_sync() && self.unreported.is_empty() && self.unstored.is_empty() && self.replies.is_empty()
    }

    /// Records a message's arrival, and returns the highest number previously received from its writer.
    fn record_arrival(&mut self, message_id: MessageId) -> u64 {
        if let Some(known) = self.arrived.iter_mut().rfind(|known| known.writer == message_id.writer) {
            return std::mem::replace(known, message_id.max(*known)).number;
        }
        if self.arrived.len() >= DONE_RUNS_MAX / 2 {
            self.arrived.remove(0);
        }
        self.arrived.push(message_id);
        0
    }

    /// Merges in done messages and returns the positions of those that were held.
    ///
    /// Message IDs are never reused, so "done" is final and needs no timestamp. The ID stays in `seen`, so a late copy
    /// does not resurrect the message.
    fn on_done(&mut self, view: &ClusterView, done: &MessageIdSet) -> Vec<u64> {
        let new = done.without(&self.done);
        if new.is_empty() {
            return Vec::new();
        }
        let removed: Vec<u64> = self.find(&new).map(|(position, _)| position).collect();
        for position in &removed {
            let message_id = self.held.remove(*position).expect("the message was just looked up");
            self.order.remove(message_id);
        }
        self.done.add(&new);
        self.seen.add(&new);
        self.unstored.extend(new.runs().map(|(first, _)| first.writer));
        if self.holders.first() == Some(&view.own) {
            self.unreported.extend(new.runs().map(|(first, _)| first.writer));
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

    fn poll_offers(&mut self, now_ms: u64, view: &ClusterView) {
        if self.offer_at_ms.take_if(|at_ms| *at_ms <= now_ms).is_none() {
            return;
        }
        if let Some(message_id) = self.lost.take().filter(|_| self.holders.contains(&view.own)) {
            // The other copy may still be in flight.
            self.catch_up.get_or_insert_default().add_gaps(now_ms, &message_id.into());
            self.catch_up();
        }
        if self.owed.is_empty() {
            let others = self.holders.iter().filter(|node| **node != view.own);
            self.owed = others.map(|node| (*node, self.held.message_ids().clone())).collect();
        }
        self.replies.extend(self.owed.keys().map(|node| (*node, ReportPurpose::Offer)));
        if !self.owed.is_empty() {
            self.offer_at_ms = Some(now_ms + self.offer_pause_ms);
            self.offer_pause_ms = OFFER_PAUSE_MS.after(self.offer_pause_ms);
        }
    }

    fn poll_catch_up(&mut self, now_ms: u64, view: &ClusterView, out: &mut Vec<(NodeId, ReplicaReport)>) {
        let Some(catch_up) = self.catch_up.as_mut().filter(|catch_up| !catch_up.is_suspended()) else { return };
        catch_up.is_paused = self.fetch_mode == FetchMode::Paced && self.order.may_send();
        if catch_up.awaits_client() {
            return;
        }
        self.rounds = self.rounds.wrapping_add(1);
        if catch_up.has_client_waited && !catch_up.has_pending_requests() {
            // A single search also resolves the gaps in pages that have not arrived yet.
            for newest in catch_up.take_newest_reported() {
                let missing = self.gaps.blocking(newest, &self.seen);
                let unavailable = catch_up.unavailable(self.gaps.searchable(&missing));
                if !unavailable.is_empty() {
                    catch_up.add_gaps(now_ms, &unavailable);
                }
            }
        }
        // Answers take a long time on a slow link, and a message that is known to exist is worth waiting for.
        let is_patient = self.gaps.contains_known_message(&catch_up.gaps().without(&self.seen));
        match catch_up.step(now_ms, view, &self.order.without_spares(&self.seen), self.rounds, is_patient) {
            CatchUpStep::Wait => {}
            CatchUpStep::Ask(purpose) => self.replies.extend(view.others().map(|node| (node, purpose))),
            CatchUpStep::Fetch(_, held) if self.defers_backlog && held.len() >= LARGE_BACKLOG_MESSAGES => {
                catch_up.suspend();
            }
            // No messages are given up. The next offer starts another catch-up, as does the client reconnecting.
            CatchUpStep::Fetch(..) if matches!(self.fetch_mode, FetchMode::Declined | FetchMode::Unwritable) => {
                self.is_new_holder &= self.fetch_mode == FetchMode::Unwritable;
                self.catch_up = None;
                self.order.end_parking();
            }
            CatchUpStep::Fetch(node, held) => {
                out.push((node, ReplicaReport { held, ..ReplicaReport::empty(ReportPurpose::Fetch) }));
            }
            CatchUpStep::Skip(unfound) => {
                self.gaps.handle_not_found(&unfound, view, true);
                self.order.handle_change();
            }
            CatchUpStep::End(unfound) => {
                self.replies.extend(catch_up.offerers.iter().map(|node| (*node, ReportPurpose::Receipt)));
                self.gaps.handle_not_found(&unfound, view, catch_up.has_client_waited);
                self.is_new_holder = false;
                self.catch_up = None;
                self.order.end_parking();
            }
        }
    }

    /// Limits the size of the done set. A pruned message is delivered again if some node still holds it.
    fn prune_done_messages(&mut self) {
        // Runs that are separated by held messages merge once those messages are done.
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
            // A search would bring the run back, only for it to be pruned again.
            if self.held.message_ids().run_up_to(first.with(u64::MAX)).is_some() {
                self.gaps.give_up(first, last);
            }
        }
    }
}

/// Admitting a message, following the steps listed in [`admission`].
impl SessionReplica {
    /// Records that the queue dropped a message. Expiry and overflow on the first holder apply to all nodes, but a full
    /// disk does not. Returns true if the message is now missing a copy.
    pub fn handle_drop(&mut self, now_ms: u64, view: &ClusterView, position: u64, dropped: DropReason) -> bool {
        let is_first = view.first_holder(self.holders()) == Some(view.own);
        match dropped {
            DropReason::ByPolicy | DropReason::Expired { is_in_doubt: false } if is_first => self.finish(position),
            // The leader may have sent the message already, in which case it does not expire [MQTT-4.3.3-7].
            DropReason::Expired { .. } => self.remove(position),
            DropReason::ByPolicy | DropReason::Evicted => {
                self.lose(now_ms, position);
                return true;
            }
        }
        false
    }

    /// Numbers a new message and chooses the holder that decides whether to accept it.
    ///
    /// # Errors
    /// Fails under [`UnderReplicated::Reject`] if too few nodes are responsive.
    pub fn address(
        &mut self,
        view: &ClusterView,
        under_replicated: UnderReplicated,
    ) -> Result<AddressedMessage, Refused> {
        let holders = self.holders().to_vec();
        let is_under_replicated = holders.len() < view.copies;
        if is_under_replicated && under_replicated == UnderReplicated::Reject {
            return Err(Refused::TooFewCopies);
        }
        // A message that requires all copies also requires the leader's disk.
        let first = if under_replicated == UnderReplicated::Accept {
            view.first_holder(&holders)
        } else {
            holders.first().copied()
        };
        Ok(AddressedMessage {
            message_id: self.next_message_id(),
            holders,
            first,
            is_under_replicated,
            under_replicated,
        })
    }

    /// Handles the publisher's own node rejecting a message. Returns true if the publish is rejected, which happens if
    /// that node is the deciding holder or every copy is required. Otherwise, the message is just missing a copy.
    ///
    /// # Panics
    /// Panics if the replica has numbered another message in the meantime.
    pub fn handle_own_refusal(&mut self, own: NodeId, message: &mut AddressedMessage) -> bool {
        assert_eq!(message.message_id, self.last, "only the latest ID can be rolled back without leaving a gap");
        let is_refused = message.first == Some(own) || message.under_replicated != UnderReplicated::Accept;
        if is_refused {
            self.revoke_message_id();
        }
        message.is_under_replicated = true;
        is_refused
    }

    /// Drops the spare copy of a fetched message, so that the message can take its place in its source's order. Returns
    /// the position that the host must remove before it [admits the message](Self::take_in). If there is no space, the
    /// spare copy stays where it is and stops waiting.
    pub fn replace_spare(&mut self, arrival: HolderArrival, has_capacity: bool) -> Option<u64> {
        let HolderArrival { message_id, path, .. } = arrival;
        let is_fetched = path == DeliveryPath::Repaired && self.inspect().is_catching_up();
        let is_twin = is_fetched && self.order.take_spare(message_id);
        if !is_twin || !has_capacity {
            return None;
        }
        let (position, _) = self.held.find(&message_id.into()).next()?;
        self.held.remove(position);
        self.seen.remove(message_id);
        self.order.remove(message_id);
        Some(position)
    }

    /// Decides what a holder does with a message. `capacity_check` indicates whether the message fits without dropping
    /// another one. `end` is the position just past the host's queue. If the host stores the message, it must then call
    /// [`insert`](Self::insert).
    pub fn take_in(
        &mut self,
        now_ms: u64,
        arrival: HolderArrival,
        capacity_check: Result<(), Refused>,
        end: u64,
    ) -> IntakeAction {
        let HolderArrival { message_id, path, .. } = arrival;
        if self.has_seen(message_id) {
            return IntakeAction::Known;
        }
        // Do not admit the copy, so that later messages see the gap and wait behind it.
        if let Some(why) = capacity_check.err().filter(|_| !arrival.decides()) {
            if path.is_new() {
                self.miss(now_ms, message_id);
            }
            return IntakeAction::Miss(why);
        }
        // The overflow policy must not drop or reject messages for a client that is waiting for them.
        let overflows = matches!(capacity_check, Err(Refused::QueueFull | Refused::MemoryFull));
        if overflows && self.inspect().held_back() > 0 {
            self.sending().stop_waiting();
        }
        let position = self.admit(now_ms, message_id, path, end).expect("the message is neither held nor done");
        if arrival.decides() { IntakeAction::ByPolicy(position) } else { IntakeAction::Keep(position) }
    }
}

/// Views.
impl SessionReplica {
    /// Chooses the next message for the client, and tracks what has been sent.
    pub const fn sending(&mut self) -> SendingView<'_> {
        SendingView { replica: self }
    }

    /// Collects and restores the state that the host persists.
    pub const fn storage(&mut self) -> ReplicaStorageView<'_> {
        ReplicaStorageView { replica: self }
    }

    /// Looks up messages and the progress of replication.
    #[must_use]
    pub const fn inspect(&self) -> SessionReplicaView<'_> {
        SessionReplicaView { replica: self }
    }
}

/// Conversion to a [`ReplicaStub`], the compact form of a replica that holds no messages
/// (docs/design/replication.md#stubs).
impl SessionReplica {
    /// Moves the replica's holders into a stub and returns it. The stub does not include the done messages.
    ///
    /// # Panics
    /// Panics if the replica holds any messages.
    pub fn take_stub(&mut self) -> ReplicaStub {
        assert!(self.held.message_ids().is_empty(), "a stub must have no messages");
        let holders = std::mem::take(&mut self.holders).into();
        let Self { last, placement, is_new_holder, defers_backlog, rounds, .. } = *self;
        ReplicaStub { last, holders, placement, is_new_holder, defers_backlog, rounds, past: None }
    }

    /// Like [`take_stub`](Self::take_stub), but the stub keeps the done messages. Returns `None` without changing
    /// anything if the replica has messages or pending work.
    pub fn hibernate(&mut self) -> Option<ReplicaStub> {
        let has_work = !self.is_idle() || self.lost.is_some() || !self.leftovers.is_empty() || !self.owed.is_empty();
        if has_work || !self.held.message_ids().is_empty() || self.seen != self.done {
            return None;
        }
        let past = StubHistory {
            cursor: self.order.cursor_if_empty()?,
            done: self.done.runs().collect(),
            arrived: std::mem::take(&mut self.arrived).into(),
            gaps: (self.gaps != Gaps::default()).then(|| Box::new(std::mem::take(&mut self.gaps))),
            offer_pause_ms: self.offer_pause_ms,
        };
        let past = (past != StubHistory::default()).then(|| Box::new(past));
        Some(ReplicaStub { past, ..self.take_stub() })
    }
}

/// The replica continues with the same writer, because only a single writer's numbering preserves a publisher's order.
impl From<ReplicaStub> for SessionReplica {
    fn from(
        ReplicaStub { last, holders, placement, is_new_holder, defers_backlog, rounds, past }: ReplicaStub,
    ) -> Self {
        let past = past.map_or_else(StubHistory::default, |past| *past);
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

/// The state that a stub retains about done messages.
#[derive(Debug, PartialEq)]
struct StubHistory {
    /// Runs of done messages. A [`MessageIdSet`] would take 280 bytes even for a single run.
    done: Box<[(MessageId, u64)]>,
    arrived: Box<[MessageId]>,
    gaps: Option<Box<Gaps>>,
    cursor: u64,
    offer_pause_ms: u64,
}

impl Default for StubHistory {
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
