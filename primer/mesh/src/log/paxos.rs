//! The directory register. Each version is decided by one instance of single-decree Paxos (Lamport, "Paxos Made
//! Simple") among the voters named in the previous version (V1).
//!
//! The caller must make [`PaxosRegister::voter`] durable before sending any vote (V2), and is responsible for spreading
//! decisions.

use std::collections::BTreeSet;

use super::wire::{Ballot, Directory, DirectoryRank, IncarnationId, Vote, Voter};

/// One node's voter and proposer.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct PaxosRegister {
    voter: Voter,
    /// This process's latest ballot, carrying the highest round seen.
    ballot: Ballot,
    attempt: Option<ProposalAttempt>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ProposalAttempt {
    value: Directory,
    /// The ballot in which a voter previously accepted `value`.
    accepted_in: Ballot,
    is_second_phase: bool,
    answered: BTreeSet<IncarnationId>,
}

impl PaxosRegister {
    /// Creates a process's register. `start` must differ from that of every earlier process of this incarnation.
    #[must_use]
    pub const fn new(incarnation: IncarnationId, start: u64, voter: Voter) -> Self {
        Self { voter, ballot: Ballot { round: 0, incarnation, start }, attempt: None }
    }

    /// Adopts a decision, unless a later one is already known.
    ///
    /// Within one founding and era, a rank identifies a single decided value, so no further vote is needed. Existing
    /// promises and accepted values concerned the old directory's successor. They can be discarded, because `handle`
    /// ignores votes about it.
    pub fn learn(&mut self, decided: Directory) {
        if decided.rank > self.voter.decided.rank {
            self.voter = Voter { decided, ..Voter::default() };
            self.attempt = None;
        }
    }

    /// Starts an attempt to decide the next version, abandoning any earlier attempt. Returns the votes to send.
    pub fn propose(&mut self, mut value: Directory) -> Vec<(IncarnationId, Vote)> {
        value.rank.version = self.rank().version.saturating_add(1);
        self.ballot.round = self.ballot.round.max(self.voter.promised.round).saturating_add(1);
        self.attempt = Some(ProposalAttempt {
            value,
            accepted_in: Ballot::default(),
            is_second_phase: false,
            answered: BTreeSet::new(),
        });
        self.ask_voters(None)
    }

    /// Handles a vote, which may be this node's own. Returns the votes to send.
    pub fn handle(&mut self, from: IncarnationId, vote: Vote) -> Vec<(IncarnationId, Vote)> {
        if vote.base != self.rank() {
            return Vec::new(); // V5
        }
        if vote.is_answer { self.on_answer(from, vote) } else { vec![(from, self.on_request(vote))] }
    }

    /// Returns the durable state.
    #[must_use]
    pub const fn voter(&self) -> &Voter {
        &self.voter
    }

    /// Returns the rank of the latest known decision.
    #[must_use]
    pub const fn rank(&self) -> DirectoryRank {
        self.voter.decided.rank
    }

    /// Responds as an acceptor: promises the highest ballot seen, and only accepts a value in that ballot.
    ///
    /// After a promise, no lower ballot can win this vote. The response therefore shows the proposer the latest value
    /// that this voter could have helped decide in a lower ballot.
    fn on_request(&mut self, request: Vote) -> Vote {
        let voter = &mut self.voter;
        voter.promised = voter.promised.max(request.ballot);
        let answer = Vote { ballot: voter.promised, is_answer: true, value: None, ..request };
        if request.is_second_phase && request.ballot == voter.promised {
            voter.accepted_in = request.ballot;
            voter.accepted = request.value;
            return answer;
        }
        // A rejection is also a promise for the higher ballot, and may reach that ballot's proposer.
        Vote { is_second_phase: false, value: voter.accepted.clone(), accepted_in: voter.accepted_in, ..answer }
    }

    /// Counts a response as the proposer. A majority completes the phase.
    ///
    /// Any two majorities share a voter, so if a lower ballot decided a value, the first phase learns of it as the
    /// value with the highest `accepted_in`. The proposer then proposes that value instead of its own (V4), so
    /// competing proposers reach the same decision. Timeouts and clocks only affect liveness.
    fn on_answer(&mut self, from: IncarnationId, answer: Vote) -> Vec<(IncarnationId, Vote)> {
        if answer.ballot > self.ballot {
            self.ballot.round = answer.ballot.round;
            self.attempt = None;
        }
        let is_awaited = |attempt: &&mut ProposalAttempt| {
            answer.ballot == self.ballot && answer.is_second_phase == attempt.is_second_phase
        };
        let Some(attempt) = self.attempt.as_mut().filter(is_awaited) else { return Vec::new() };
        if let Some(value) = answer.value.filter(|_| answer.accepted_in > attempt.accepted_in) {
            attempt.value = value;
            attempt.accepted_in = answer.accepted_in; // V4
        }
        attempt.answered.insert(from);
        if !self.voter.decided.is_majority(|voter| attempt.answered.contains(&voter)) {
            return Vec::new();
        }
        let value = attempt.value.clone();
        if attempt.is_second_phase {
            self.learn(value);
            return Vec::new();
        }
        attempt.is_second_phase = true;
        attempt.answered = BTreeSet::new();
        self.ask_voters(Some(value))
    }

    fn ask_voters(&self, value: Option<Directory>) -> Vec<(IncarnationId, Vote)> {
        let vote =
            Vote { base: self.rank(), ballot: self.ballot, is_second_phase: value.is_some(), value, ..Vote::default() };
        self.voter.decided.voters.iter().map(|voter| (*voter, vote.clone())).collect()
    }
}
