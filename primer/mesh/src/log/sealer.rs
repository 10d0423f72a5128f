//! Roll from one range to the next. Any replica can be the sealer.
//!
//! The sealer fences itself, so that nothing beyond its own end can be committed any more (R3, R4). It then hands its
//! tail and its entries to all replicas of the next chain (R6, R10), and only then proposes to close the range (R5).

use std::collections::{BTreeMap, BTreeSet};

use super::{
    directory::Amendment,
    limits::{RESEND_MS, ROLL_PAUSE_MS, SHUN_MS, STALL_MS},
    replica::Replica,
    view::LogView,
    wire::{ClosedRange, Incarnation, Mark, Part},
};

#[derive(Debug, Default)]
pub(super) struct Sealer {
    opened_ms: u64,
    due_since_ms: Option<u64>,
    seal: Option<Seal>,
    /// Nodes that have not answered a hand-over, each with the time until which it is left out.
    shunned: BTreeMap<Incarnation, u64>,
}

#[derive(Debug, Default)]
struct Seal {
    end: Mark,
    chain: Vec<Incarnation>,
    /// Times of the first hand-over to a node, and of the next one.
    asked: BTreeMap<Incarnation, (u64, u64)>,
    copied: BTreeSet<Incarnation>,
}

impl Sealer {
    pub(super) fn begin_range(&mut self, now_ms: u64) {
        self.opened_ms = now_ms;
        self.due_since_ms = None;
        self.seal = None;
    }

    pub(super) fn on_answer(&mut self, from: Incarnation, end: Mark) {
        // All replicas have prefixes of one sequence (R1), so a longer replica has the whole range too.
        if let Some(seal) = self.seal.as_mut().filter(|seal| end == seal.end || end.index > seal.end.index) {
            seal.copied.insert(from);
        }
    }

    /// Gives all nodes another chance, because the view has changed.
    pub(super) fn forgive(&mut self) {
        self.shunned.clear();
        self.seal.iter_mut().for_each(|seal| seal.asked.clear());
    }
}

impl Replica {
    /// Begins or continues a roll if one is due. Returns the amendment once the next chain has the range.
    ///
    /// A commit needs every replica of the chain. Each replica therefore has all committed batches, and one fence stops
    /// further commits beyond its end. Two sealers may propose different ends, but both ends cover all that was
    /// acknowledged, and the register decides for one. A wrong suspicion thus costs a roll, and never a record.
    pub(super) fn roll(&mut self, now_ms: u64, view: &LogView) -> Option<Amendment> {
        if !self.is_member() {
            return None;
        }
        let Sealer { opened_ms, shunned, seal, .. } = &mut self.sealer;
        shunned.retain(|_, until_ms| now_ms < *until_ms);
        if let Some(Seal { asked, copied, .. }) = seal {
            let silent = asked.extract_if(.., |incarnation, (since_ms, _)| {
                !copied.contains(incarnation) && now_ms >= *since_ms + STALL_MS
            });
            shunned.extend(silent.map(|(incarnation, _)| (incarnation, now_ms + SHUN_MS)));
        }
        // A new replica blocks the log until it has answered, so a slow node waits for its link, but not for ever
        // while a copy is missing.
        let stays = |incarnation: &Incarnation| view.get(*incarnation).is_some_and(|peer| !peer.is_draining);
        let staying = self.layout.chain.iter().filter(|incarnation| stays(incarnation)).count();
        let can_wait = staying >= self.layout.copies as usize || staying > 0 && now_ms < *opened_ms + SHUN_MS;
        let is_slow_newcomer = |incarnation| {
            view.get(incarnation).is_some_and(|peer| peer.is_slow) && !self.layout.chain.contains(&incarnation)
        };
        let is_left_out = |incarnation| shunned.contains_key(&incarnation) || can_wait && is_slow_newcomer(incarnation);
        let chain = view.chain(&self.layout, |incarnation| !is_left_out(incarnation));
        if chain.is_empty() {
            return None;
        }
        if self.sealer.seal.is_none() && self.is_turn_to_seal(now_ms, view, &chain) {
            self.fence();
            self.sealer.seal = Some(Seal { end: self.end(), ..Seal::default() });
        }
        let seal = self.sealer.seal.as_mut()?;
        seal.chain = chain;
        let range = ClosedRange { epoch: self.layout.epoch, end: Some(seal.end) };
        seal.chain
            .iter()
            .all(|incarnation| seal.copied.contains(incarnation))
            .then(|| Amendment::Close(self.layout.id, range, seal.chain.clone()))
    }

    /// Replicas take turns in the order of the chain, so that sealers rarely compete.
    fn is_turn_to_seal(&mut self, now_ms: u64, view: &LogView, best: &[Incarnation]) -> bool {
        let chain = &self.layout.chain;
        if !view.is_settled && chain.iter().any(|incarnation| view.get(*incarnation).is_none()) {
            return false;
        }
        let is_urgent = chain.iter().any(|incarnation| view.get(*incarnation).is_none_or(|peer| peer.is_draining));
        let can_improve = best != chain && (is_urgent || now_ms >= self.sealer.opened_ms + ROLL_PAUSE_MS);
        if !can_improve && self.is_open() && !self.followers.is_stalled(now_ms) {
            self.sealer.due_since_ms = None;
            return false;
        }
        let before = chain
            .iter()
            .take_while(|incarnation| **incarnation != self.own)
            .filter(|incarnation| view.get(**incarnation).is_some())
            .count();
        now_ms >= *self.sealer.due_since_ms.get_or_insert(now_ms) + before as u64 * ROLL_PAUSE_MS
    }

    pub(super) fn hand_over(&mut self, now_ms: u64, out: &mut Vec<(Incarnation, Part)>) {
        let Some(mut seal) = self.sealer.seal.take() else { return };
        seal.copied.insert(self.own); // only now is the own tail durable
        for incarnation in seal.chain.iter().filter(|incarnation| !seal.copied.contains(incarnation)) {
            let (_, due_ms) = seal.asked.entry(*incarnation).or_insert((now_ms, now_ms));
            if now_ms >= *due_ms {
                *due_ms = now_ms + RESEND_MS;
                out.push((*incarnation, Part { is_seal: true, entries: self.entries.to_vec(), ..self.part(0) }));
            }
        }
        self.sealer.seal = Some(seal);
    }
}
