//! Exhaustive model check of the real register using stateright, with three voters and two proposers whose values
//! change the voters. Any vote may be delayed or lost, and one node may restart.

use std::collections::BTreeSet;

use primer_mesh::log::{
    PaxosRegister,
    wire::{Ballot, Directory, IncarnationId, Message, Vote, Voter},
};
use stateright::{Checker, Model, Property, util::HashableHashSet};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// V1: one voter answers on behalf of all.
    MinorityDecides,
    /// V2.
    PromiseForgotten,
    /// V3.
    BallotReused,
    /// V4.
    AcceptedIgnored,
    /// V5.
    BaseIgnored,
}

#[derive(Debug, Clone, PartialEq, Hash)]
struct State {
    registers: Vec<PaxosRegister>,
    /// Sender, receiver and encoded vote.
    network: BTreeSet<(IncarnationId, IncarnationId, Vec<u8>)>,
    proposals: usize,
    has_restarted: bool,
    decisions: HashableHashSet<Directory>,
}

#[derive(Debug, Clone, PartialEq)]
enum Action {
    Propose(IncarnationId),
    Restart,
    Deliver((IncarnationId, IncarnationId, Vec<u8>)),
}

/// The nodes that propose, in order, and the node that may restart.
struct Paxos(&'static [IncarnationId], IncarnationId, Option<Mutant>);

impl Paxos {
    fn deliver(&self, state: &mut State, from: IncarnationId, to: IncarnationId, mut vote: Vote) {
        let register = &mut state.registers[to as usize];
        if self.2 == Some(Mutant::BaseIgnored) {
            vote.base = register.rank();
        }
        state.decisions.iter().filter(|known| known.rank == vote.base).for_each(|known| register.learn(known.clone()));
        let mut senders = from..=from;
        match self.2 {
            Some(Mutant::MinorityDecides) if vote.is_answer => senders = 0..=2,
            Some(Mutant::AcceptedIgnored) if vote.is_answer => vote.value = None,

            _ => {}
        }
        let votes = senders.flat_map(|from| register.handle(from, vote.clone())).collect();
        state.decisions.insert(register.voter().decided.clone());
        self.send(state, to, votes);
    }

    fn send(&self, state: &mut State, from: IncarnationId, votes: Vec<(IncarnationId, Vote)>) {
        for (to, vote) in votes {
            if to == from {
                self.deliver(state, from, to, vote);
            } else if (from, to) != (3, 2) {
                // This one link is always cut, to keep the state space small.
                state.network.insert((from, to, vote.encode_to_vec()));
            }
        }
    }
}

impl Model for Paxos {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let voter = Voter { decided: Directory { voters: vec![0, 1, 2], ..Directory::default() }, ..Voter::default() };
        let registers = (0..4).map(|incarnation| PaxosRegister::new(incarnation, 0, voter.clone())).collect();
        vec![State {
            registers,
            network: BTreeSet::new(),
            proposals: 0,
            has_restarted: false,
            decisions: HashableHashSet::new(),
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(self.0.get(state.proposals).copied().map(Action::Propose));
        actions.extend((!state.has_restarted).then_some(Action::Restart));
        actions.extend(state.network.iter().cloned().map(Action::Deliver));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Propose(incarnation) => {
                state.proposals += 1;
                let value =
                    Directory { voters: vec![1, 2, 3], founder: state.proposals as u64, ..Directory::default() };
                let votes = state.registers[incarnation as usize].propose(value);
                self.send(&mut state, incarnation, votes);
            }
            Action::Restart => {
                let incarnation = self.1;
                let mut voter = state.registers[incarnation as usize].voter().clone();
                if self.2 == Some(Mutant::PromiseForgotten) {
                    voter.promised = Ballot::default();
                }
                state.registers[incarnation as usize] =
                    PaxosRegister::new(incarnation, u64::from(self.2 != Some(Mutant::BallotReused)), voter);
                state.has_restarted = true;
            }
            Action::Deliver(one) => {
                state.network.remove(&one);
                self.deliver(&mut state, one.0, one.1, Vote::decode(&*one.2).unwrap());
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("one value for each version", |_, state: &State| {
            // Two values in one ballot are the first step toward two decisions.
            let accepted: Vec<_> =
                state.registers.iter().map(PaxosRegister::voter).filter(|voter| voter.accepted.is_some()).collect();
            let agree = |a: &Voter, b: &Voter| {
                (a.decided.rank, a.accepted_in) != (b.decided.rank, b.accepted_in) || a.accepted == b.accepted
            };
            state.decisions.iter().all(|a| state.decisions.iter().all(|b| a.rank != b.rank || a == b))
                && accepted.iter().all(|a| accepted.iter().all(|b| agree(a, b)))
        })]
    }
}

/// Returns true if every state in every scenario is safe.
fn is_safe(mutant: Option<Mutant>) -> bool {
    [(&[0, 1][..], 2), (&[3, 3], 3), (&[0, 0], 0), (&[3, 1], 0)].into_iter().all(|(proposers, restarts)| {
        let checker = Paxos(proposers, restarts, mutant).checker().spawn_dfs().join();
        println!("{mutant:?}, proposers {proposers:?}: {} states", checker.unique_state_count());
        checker.discoveries().is_empty()
    })
}

#[test]
#[ignore = "slow"]
fn no_vote_order_decides_two_values() {
    assert!(is_safe(None));
}

#[test]
#[ignore = "slow"]
fn every_rule_violation_is_caught() {
    use Mutant::*;
    for mutant in [MinorityDecides, PromiseForgotten, BallotReused, AcceptedIgnored, BaseIgnored] {
        assert!(!is_safe(Some(mutant)), "{mutant:?} was not caught");
    }
}
