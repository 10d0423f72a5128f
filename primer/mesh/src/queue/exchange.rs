//! Exchange of updates. Messages leave in the order of the queue, so that no message overtakes an older one.

use super::{
    Changes, QueueReplica,
    round::{Mark, Round, Unconfirmed},
    summary::Summary,
    wire::Update,
};
use crate::{
    id::NodeId,
    limits::{PAGE_BYTES_MAX, REFUSAL_PAUSE_MS},
    replica::{MessageId, MessageIdSet},
};

/// Answer of the host that is asked for a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lookup {
    /// The message travels with the update, and has so many bytes.
    Sent(usize),
    /// The message has to be read first.
    Later,
    /// The message must not leave the node, until [`QueueReplica::rewind`].
    Withheld,
}

impl<W> QueueReplica<W> {
    /// Handles an update of the replica `writer` at another node.
    pub fn handle(&mut self, now_ms: u64, from: NodeId, writer: u64, update: &Update) -> Changes {
        // Messages of a former round still count. On a slow link, a large message can take longer than any round lasts.
        let follows = self.unbroken.remove(&from) == Some((writer, update.round, update.number.wrapping_sub(1)));
        let is_sender_gone = self.rounds.get(&from).is_none_or(|round| round.writer != writer);
        let in_round = self.continue_round(now_ms, from, writer, update);
        let Some(takes_copies) = in_round.or(follows.then_some(true)) else { return Changes::default() };
        if in_round.is_none() && is_sender_gone {
            // The sender may have reached no other node with this, and the present rounds would not pass it on.
            self.begin_all_rounds(now_ms);
        }
        if takes_copies {
            self.unbroken.insert(from, (writer, update.round, update.number));
        }
        self.placement.set_stepped_back(from, !update.keeps_place);
        self.release_former();
        let changes = Changes { takes_copies, ..self.merge(&update.summary) };
        let is_of_present_queue = update.summary.deleted_ms == self.summary.deleted_ms;
        if self.summary.leader.holder() == Some(from) && is_of_present_queue {
            self.take_outline(update.outline.as_ref());
        }
        if self.has_hole(&update.seen) {
            self.intact_node = Some(from);
        }
        changes
    }

    /// Returns true if one of these messages is missing here, although a later message of its writer is held. A damaged
    /// disk leaves such holes. The missing message then goes to the end of the queue, out of its order.
    fn has_hole(&self, elsewhere: &MessageIdSet) -> bool {
        let is_overtaken =
            |first: MessageId| self.positions.runs(first..=MessageId { number: u64::MAX, ..first }).next().is_some();
        elsewhere.without(&self.seen).runs().any(|(first, _)| is_overtaken(first))
    }

    /// Returns whether the round takes the messages of an update; `None` for an update outside of the round.
    fn continue_round(&mut self, now_ms: u64, from: NodeId, writer: u64, update: &Update) -> Option<bool> {
        self.last_round = self.last_round.max(update.round);
        let round = self.rounds.get_mut(&from)?;
        let is_for_us = update.receiver == 0 || update.receiver == self.last.writer;
        if update.round > round.id && update.number == 1 {
            *round = Round::begin(now_ms, update.round, writer);
        }
        if update.round < round.id && writer == round.writer {
            return None; // the first update of the present round has the same news
        }
        let is_next = (update.round, update.number) == (round.id, round.received + 1);
        if !is_for_us || !is_next || round.writer != 0 && round.writer != writer {
            self.last_round = self.last_round.saturating_add(1);
            *round = Round::begin(now_ms, self.last_round, writer);
            return None;
        }
        round.receive(now_ms, update);
        if update.number == 1 {
            round.writer = writer;
            round.horizon = self.end;
            round.lacking = self.seen.without(&self.summary.done).without(&round.has).len();
            if round.lacking == 0 {
                round.cursor.position = self.end;
            }
        }
        Some(round.refuses_until_ms.is_none())
    }

    /// Records that the local node has no room. Other nodes stop sending, and try again after a pause.
    /// The pause doubles until a message leaves the queue, a copy is taken, or the view changes.
    pub fn refuse(&mut self, now_ms: u64) {
        self.unbroken.clear();
        let begin = |pause_ms| (pause_ms, now_ms + pause_ms);
        let (_, end_ms) = *self.refusal_ms.insert(match self.refusal_ms {
            Some(running @ (_, end_ms)) if now_ms < end_ms => running,
            Some((pause_ms, _)) => begin(REFUSAL_PAUSE_MS.after(pause_ms)),
            None => begin(REFUSAL_PAUSE_MS.first),
        });
        for round in self.rounds.values_mut().filter(|round| round.refuses_until_ms.is_none()) {
            round.refuses_until_ms = Some(end_ms);
            round.owes_answer = true;
        }
    }

    /// Sends withheld messages after all, from a position on.
    pub fn rewind(&mut self, position: u64) {
        self.rounds.values_mut().for_each(|round| round.cursor.position = round.cursor.position.min(position));
    }

    /// Returns the next update for a node, if there is any. Calls `look` with each message that the node lacks.
    pub fn poll(&mut self, now_ms: u64, to: NodeId, mut look: impl FnMut(u64, MessageId) -> Lookup) -> Option<Update> {
        self.fit_round(now_ms, to);
        let round = self.rounds.get_mut(&to)?;
        if round.is_stalled(now_ms) && !round.owes_answer {
            return None;
        }
        let before = round.cursor;
        let mut bytes = 0;
        let mut is_last = false;
        if round.takes_messages() {
            let mut from = before.position;
            let stop = loop {
                let Some((position, run)) = self.message_ids.runs(from..=u64::MAX).next() else { break None };
                let message_id = run.first_value;
                let is_wanted = position < round.horizon || message_id.writer == self.last.writer;
                let skipped = if is_wanted { round.has.run_len_from(message_id).min(run.len) } else { run.len };
                from = position + skipped.max(1);
                if skipped > 0 {
                    continue;
                }
                match if bytes < PAGE_BYTES_MAX { look(position, message_id) } else { Lookup::Later } {
                    Lookup::Sent(more) => {
                        bytes += more.max(1);
                        round.has.insert(message_id);
                    }
                    Lookup::Later => break Some(position),
                    Lookup::Withheld => {}
                }
            };
            round.cursor.position = stop.unwrap_or(self.end);
            is_last = stop.is_none();
        }
        round.cursor.wait = self.last_wait;
        let is_awaited = if round.is_to_holder {
            let has_progress = |mark: Mark| before.position < mark.position.min(round.cursor.position);
            before.wait < self.last_wait || self.publishers.back().is_some_and(|(mark, _)| has_progress(*mark))
        } else {
            self.barriers.back().is_some_and(|(mark, _)| before.wait < mark.wait)
        };
        let catches_up = is_last && !round.is_caught_up && !round.unconfirmed.iter().any(|sent| sent.is_last);
        let wants_answer = bytes > 0 || round.sent == 0 || is_awaited || catches_up;
        if wants_answer {
            if round.unconfirmed.is_empty() {
                round.awaited_since_ms = now_ms;
            }
            round.unconfirmed.push_back(Unconfirmed { number: round.sent + 1, mark: round.cursor, bytes, is_last });
        }
        let is_backlog = before.position < round.horizon;
        let is_due = wants_answer || round.owes_answer || round.tells_all || round.is_news_due(now_ms, to);
        is_due.then(|| self.next_update(now_ms, to, wants_answer, is_backlog))?
    }

    /// Begins a new round after a pause for lack of room, and with a node that has become a holder.
    fn fit_round(&mut self, now_ms: u64, to: NodeId) {
        let is_to_holder = self.is_holder(to);
        let Some(round) = self.rounds.get(&to) else { return };
        let is_deferred = self.defers_backlog(to, round);
        let has_become_holder = is_to_holder && !round.is_to_holder && round.sent > 0;
        if has_become_holder || round.refuses_until_ms.is_some_and(|until_ms| until_ms <= now_ms) {
            self.begin_round(now_ms, to);
        }
        if let Some(round) = self.rounds.get_mut(&to) {
            round.is_deferred = is_deferred;
            round.owes_answer |= std::mem::replace(&mut round.is_to_holder, is_to_holder) != is_to_holder;
        }
    }

    fn next_update(&mut self, now_ms: u64, to: NodeId, wants_answer: bool, is_backlog: bool) -> Option<Update> {
        let outline = self.outline_for(to);
        let round = self.rounds.get_mut(&to)?;
        let untold = std::mem::take(&mut round.untold);
        let tells_all = std::mem::take(&mut round.tells_all);
        round.owes_answer = false;
        round.has_new_figures = false;
        round.sent_ms = now_ms;
        round.sent += 1;
        round.has.add(&untold.done); // closes the gaps of messages that were done before they were sent
        let Summary { leader, token_holder, deleted_ms, .. } = self.summary;
        let summary =
            if tells_all { self.summary.clone() } else { Summary { leader, token_holder, deleted_ms, ..untold } };
        let summary = self.without_hidden_ends(summary);
        let round = self.rounds.get(&to)?;
        Some(Update {
            receiver: round.writer,
            round: round.id,
            number: round.sent,
            confirmed: round.received,
            wants_answer,
            is_backlog,
            has_backlog: round.has_backlog(),
            is_chosen: self.placement.is_chosen(self.placement.own),
            keeps_place: !self.placement.has_stepped_back(self.placement.own),
            is_to_holder: round.is_to_holder,
            wants_stored: self.placement.asks_to_store(to) && !round.is_caught_up,
            outline,
            is_refusing: round.refuses_until_ms.is_some(),
            summary,
            seen: if round.sent == 1 { self.seen.clone() } else { MessageIdSet::default() },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::{Candidate, View};

    type Replica = QueueReplica<()>;

    /// Shows these nodes to the replica of the node `own`, whose writer is the same number.
    fn look(replica: &mut Replica, own: u64, nodes: &[u64]) {
        let nodes = nodes.iter().map(|node| Candidate { node: NodeId(*node), ..Candidate::default() }).collect();
        replica.place(0, &View { own: NodeId(own), nodes, ..View::default() }, "jobs", 3);
    }

    /// Lets two replicas talk until they are silent. Returns the messages that the first one has sent.
    fn talk(replicas: &mut [Replica; 3], [first, second]: [usize; 2]) -> Vec<MessageId> {
        let mut sent = Vec::new();
        for [from, to] in [[first, second], [second, first]].repeat(5) {
            let update = replicas[from].poll(0, NodeId(to as u64), |_, message_id| {
                sent.push(message_id);
                Lookup::Sent(1)
            });
            let writer = replicas[from].next_message_id().writer;
            update.iter().for_each(|update| drop(replicas[to].handle(0, NodeId(from as u64), writer, update)));
        }
        sent
    }

    /// Regression: a program took queues, only to hand them on to a broker, which repeated jobs.
    #[test]
    fn a_program_leaves_a_vacant_queue_to_a_broker() {
        let candidate = |node| Candidate { node: NodeId(node), is_program: node == 0, ..Candidate::default() };
        let view = View { own: NodeId(0), nodes: vec![candidate(0), candidate(1)], ..View::default() };
        for name in (0..20).map(|number| format!("queue-{number}")) {
            let mut replicas = [1, 2, 3].map(Replica::new);
            (0..2).zip(&mut replicas).for_each(|(own, replica)| look(replica, own, &[0, 1]));
            talk(&mut replicas, [0, 1]);
            replicas[0].elect(0, &view, &name, false);
            assert_eq!(replicas[0].summary().leader.holder(), None);
        }
    }

    /// Regression: the last message of a dead node had waited on its way, and came after the survivors had compared
    /// their queues. It never reached the leader (seeds 217311 and 222169 of the simulator of brokers).
    #[test]
    fn a_late_message_of_a_dead_node_is_passed_on() {
        let mut replicas = [1, 2, 3].map(Replica::new);
        (0..).zip(&mut replicas).for_each(|(own, replica)| look(replica, own, &[0, 1, 2]));
        talk(&mut replicas, [0, 1]);
        let message_id = replicas[0].next_message_id();
        replicas[0].insert(0, message_id);
        let late = replicas[0].poll(0, NodeId(1), |_, _| Lookup::Sent(1)).unwrap();

        (0..).zip(&mut replicas).skip(1).for_each(|(own, replica)| look(replica, own, &[1, 2]));
        assert_eq!(talk(&mut replicas, [1, 2]), []);
        assert!(replicas[1].handle(0, NodeId(0), message_id.writer, &late).takes_copies);
        replicas[1].insert(0, message_id);
        assert_eq!(talk(&mut replicas, [1, 2]), [message_id]);
    }
}
