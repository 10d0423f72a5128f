//! Replicas of the messages of a session (docs/decisions/0041).
//!
//! The publisher's node gives each message a [`MessageId`], and sends the message to the [holders](View::holders) of
//! the session. A replica consists of two sets: the messages that the node *holds*, and the messages that are *done*.
//! Two replicas merge by the union of both sets, and "done" wins (a two-phase set; Shapiro et al., 2011). Merging is
//! therefore safe at any time and in any order. A move, a take-over, a restart, an empty disk and the end of a network
//! partition are all the same merge.
//!
//! The host keeps the messages in a queue, and passes only their positions. The replica says where each message goes,
//! and which one the client gets next (docs/decisions/0065).

pub mod absences;
pub mod agenda;
pub mod bundles;
mod catch_up;
pub mod claim;
pub mod exchanges;
mod gaps;
mod held;
pub mod intake;
mod message_ids;
pub mod ownership;
pub mod packet_ids;
mod report;
mod send_order;
mod sending;
pub mod stopping;
mod stub;
pub mod take_over;
#[cfg(test)]
mod tests;
pub mod wills;
pub mod wire;

use std::collections::{BTreeMap, BTreeSet};

use self::{
    catch_up::{CatchUp, Step},
    gaps::Gaps,
    held::HeldMessages,
    send_order::SendOrder,
};
pub use self::{
    message_ids::{MessageId, MessageIdSet, new_writer},
    report::{Purpose, Report},
    send_order::in_sending_order,
    stub::ReplicaStub,
};
pub use crate::placement::{Candidate, View};
use crate::{
    id::NodeId,
    limits::{DONE_RUNS_MAX, LARGE_BACKLOG_MESSAGES, OFFER_PAUSE_MS, RUNS_PER_WRITER_MAX},
};

/// Way on which a message reaches a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Supply {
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
    /// the message (docs/decisions/0069).
    Spare,
}

impl Supply {
    /// Returns true for a message that comes at the time of its publish.
    #[must_use]
    pub const fn is_new(self) -> bool {
        matches!(self, Self::Published { .. })
    }
}

/// Knowledge of one node about the messages of one session.
#[derive(Debug)]
pub struct Replica {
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
    order: SendOrder,
    gaps: Gaps,
    rounds: u64,
    replies: Vec<(NodeId, Purpose)>,
}

impl Replica {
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
    pub fn admit(&mut self, now_ms: u64, message_id: MessageId, supply: Supply, end: u64) -> Option<u64> {
        if self.seen.contains(message_id) {
            return None;
        }
        if supply == Supply::Spare {
            // The node needs no earlier message. The offer makes the holders tell it when the message is done.
            self.offer(now_ms + OFFER_PAUSE_MS.first);
            let position = self.order.place_fetched(end);
            self.order.add_spare(message_id, position);
            return Some(position);
        }
        let seen = self.seen.run_up_to(message_id).map_or(0, |(_, last)| last);
        let arrived = if supply.is_new() { self.note_arrival(message_id) } else { 0 };
        let mut gap = MessageIdSet::default();
        gap.insert_run(message_id.with(seen.max(arrived).saturating_add(1)), message_id.number.saturating_sub(1));
        if !gap.is_empty() {
            self.catch_up.get_or_insert_default().add_gaps(now_ms, &gap);
            // Any other gap may be a message that another thread has not sent yet, and never will if its node dies.
            let is_backlog = match supply {
                Supply::Published { is_merging } => is_merging || arrived == 0,
                Supply::Stale => true,
                Supply::Repaired | Supply::Spare => false,
            };
            if is_backlog {
                self.gaps.add_elsewhere(&gap);
            }
        }
        // A later catch-up would put older messages behind this one, also those of a publisher that has just moved.
        let may_lack_older = self.is_new_holder || self.order.has_spares();
        if supply.is_new() && may_lack_older && self.catch_up.is_none() {
            self.catch_up();
        }
        let Some(catch_up) = &mut self.catch_up else { return Some(end) };
        if !supply.is_new() {
            catch_up.handle_fetched(now_ms);
            let position = self.order.place_fetched(end);
            if supply == Supply::Stale {
                // Older messages may be fetched after this one.
                self.order.add_spare(message_id, position);
            }
            return Some(position);
        }
        if self.order.first_reserved().is_none() {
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
        self.gaps.tidy(&self.seen);
        out
    }

    /// Removes a request for messages from the reports of a [`poll`](Self::poll), because the host has no place for
    /// them. Each new message would otherwise bring a whole page of the backlog over the link.
    ///
    /// The catch-up ends, and gives no message up. The next offer begins another one, and so does the client.
    pub fn cancel_fetch(&mut self, reports: &mut Vec<(NodeId, Report)>) {
        let is_fetching = reports.extract_if(.., |(_, report)| report.purpose == Purpose::Fetch).count() > 0;
        if is_fetching {
            self.catch_up = None;
            self.order.end_parking();
        }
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

    /// Returns the number of entries with which the memory of the replica grows. Consecutive messages share one.
    #[must_use]
    pub fn entry_count(&self) -> usize {
        self.held.entry_count() + self.held_back()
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
        self.rounds = self.rounds.wrapping_add(1);
        // On a thin link an answer takes long, and a message that is known to exist is worth the wait.
        let is_patient = self.gaps.is_any_elsewhere(&catch_up.gaps().without(&self.seen));
        match catch_up.step(now_ms, view, &self.order.without_spares(&self.seen), self.rounds, is_patient) {
            Step::Wait => {}
            Step::Ask(purpose) => self.replies.extend(view.others().map(|node| (node, purpose))),
            Step::Fetch(_, held) if self.defers_backlog && held.len() >= LARGE_BACKLOG_MESSAGES => catch_up.suspend(),
            Step::Fetch(node, held) => {
                out.push((node, Report { held, ..Report::empty(Purpose::Fetch) }));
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
        let excess = self.done.runs().len().saturating_sub(DONE_RUNS_MAX + self.held.message_ids().runs().len());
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
