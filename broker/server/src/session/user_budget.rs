//! Parties that share the node's budgets. A party is a user, or an address if no user name is proven. All sessions of a
//! party count together.
//!
//! While there is enough memory, no party is limited. [`Budget::excess`] defines the share of a party.

pub(crate) mod kept_messages;

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use hashbrown::HashMap;
use parking_lot::Mutex;
use primer::{
    Node, Queue,
    internal::{
        cluster::LinkShare,
        frontend::{Budget, Charge, Deposit},
    },
};
use primer_core::shares::PartyId;

use crate::{
    access::{Identity, network_of},
    limits::BROWSES_MAX,
};

/// Name of a party.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Name {
    User(Arc<str>),
    /// [Network](network_of) of the client.
    Address(IpAddr),
}

impl Name {
    fn of(identity: &Identity) -> Self {
        identity.proven().map_or_else(|| Self::Address(network_of(identity.peer.ip())), |user| Self::User(user.into()))
    }
}

/// Number of queues that a party may have created by using their names when memory is short.
const QUEUES_FREE: usize = 1_000;

/// Lock that a `$browse` subscription holds while it has a page in memory. Each of them has a clone.
pub(crate) type BrowseTurn = Arc<tokio::sync::Mutex<()>>;

/// Resources of a party.
#[derive(Debug)]
pub(crate) struct Party {
    memory: Budget,
    /// Budget charged with the queues that the party's publishes and subscriptions have created. Each of these queues
    /// holds a clone.
    queues: Arc<Budget>,
    /// Bytes of the party's retained and delayed messages, and the number of the delayed ones. Each message holds a
    /// clone.
    kept: Arc<Budget>,
    delayed: Arc<Budget>,
    link_share: Arc<LinkShare>,
    browse_turn: BrowseTurn,
}

impl Party {
    fn new(name: &Name) -> Self {
        let link_share = Arc::new(LinkShare::of(PartyId::named(name)));
        let [queues, kept, delayed] = [(); 3].map(|()| Arc::new(Budget::new(usize::MAX)));
        Self { memory: Budget::new(usize::MAX), queues, kept, delayed, link_share, browse_turn: Arc::default() }
    }

    /// Returns true if the party exceeds its share.
    pub(crate) fn is_greedy(&self, node: &Budget) -> bool {
        self.excess(node) > 0
    }

    /// Returns true if the party is so near its share that its longest backlogs have to shrink.
    pub(crate) fn lacks_headroom(&self, node: &Budget) -> bool {
        self.is_greedy(node) || node.room_of(self.memory.used()) < Budget::headroom(self.memory.used())
    }

    /// Returns the bytes by which the party exceeds its share.
    pub(crate) fn excess(&self, node: &Budget) -> usize {
        node.excess(self.memory.used())
    }

    /// Charges a new queue to the party. Returns false if the party has created more queues than there are names left,
    /// or if it has created many and memory is short.
    fn begins(&self, node: &Node, budget: &Budget, queue: &Queue) -> bool {
        let begun = Arc::strong_count(&self.queues) - 1;
        let may = begun <= node.backend().queues_left() && (begun < QUEUES_FREE || !budget.is_short());
        if may {
            queue.backend().begun_by(&self.queues);
        }
        may
    }
}

/// Returns true if a party has sessions, queues or kept messages.
fn is_used(party: &Arc<Party>) -> bool {
    Arc::strong_count(party) > 1 || Arc::strong_count(&party.queues) > 1 || Arc::strong_count(&party.kept) > 1
}

/// Deposits for the bytes and the number of delayed messages, by the time at which the messages are due.
#[derive(Debug, Default)]
pub(crate) struct DelayedDeposits(Mutex<BTreeMap<u64, Vec<Deposit>>>);

impl DelayedDeposits {
    /// Releases the deposits of the messages that are due.
    pub(crate) fn release(&self, now_ms: u64) {
        let mut deposits = self.0.lock();
        while let Some(due) = deposits.first_entry().filter(|first| *first.key() <= now_ms) {
            due.remove();
        }
    }
}

/// Parties with sessions, queues or kept messages.
#[derive(Debug)]
pub(crate) struct Parties {
    by_name: Mutex<HashMap<Name, Arc<Party>>>,
    pub(crate) delayed: DelayedDeposits,
    /// Bytes that all parties keep in the [reserve](kept_messages::Pool::Reserve).
    reserve: Arc<Budget>,
}

impl Default for Parties {
    fn default() -> Self {
        let reserve = Arc::new(Budget::new(usize::MAX));
        Self { by_name: Mutex::default(), delayed: DelayedDeposits::default(), reserve }
    }
}

impl Parties {
    /// Returns the party of a client.
    fn of(&self, identity: &Identity) -> Arc<Party> {
        self.named(Name::of(identity))
    }

    /// Returns the share of a client's party in the links to other nodes.
    pub(crate) fn link_share(&self, identity: &Identity) -> Arc<LinkShare> {
        Arc::clone(&self.of(identity).link_share)
    }

    fn named(&self, name: Name) -> Arc<Party> {
        let mut parties = self.by_name.lock();
        // Users that come and go must not make the map grow. Afterwards, half of the map is free, so this is rare.
        if parties.len() == parties.capacity() {
            parties.retain(|_, party| is_used(party));
            let used = parties.len();
            parties.reserve(used);
        }
        Arc::clone(parties.entry(name).or_insert_with_key(|name| Arc::new(Party::new(name))))
    }

    /// Returns true if the party of a client exceeds its share. A client without a session is then refused.
    pub(crate) fn is_greedy(&self, node: &Budget, identity: &Identity) -> bool {
        self.by_name.lock().get(&Name::of(identity)).is_some_and(|party| party.is_greedy(node))
    }

    /// Removes parties without sessions, queues and kept messages.
    pub(crate) fn give_back(&self) {
        self.by_name.lock().retain(|_, party| is_used(party));
    }

    /// Returns the party with the most memory if its headroom is in use.
    pub(crate) fn greediest(&self, node: &Budget) -> Option<Arc<Party>> {
        let parties = self.by_name.lock();
        let most = parties.values().max_by_key(|party| party.memory.used());
        most.filter(|party| party.lacks_headroom(node)).map(Arc::clone)
    }
}

/// Membership of a session in a party, with the memory used by the session.
#[derive(Debug, Default)]
pub(crate) struct Membership {
    party: Option<Arc<Party>>,
    charge: Charge,
}

impl Membership {
    /// Assigns the session to the party of a client. The party may differ from the previous one.
    pub(crate) fn join(&mut self, parties: &Parties, identity: &Identity) {
        let party = parties.of(identity);
        let bytes = self.charge.bytes();
        self.set(0);
        self.party = Some(party);
        self.set(bytes);
    }

    /// Returns true if the session has been assigned to a party.
    pub(crate) const fn has_party(&self) -> bool {
        self.party.is_some()
    }

    /// Sets the number of bytes used by the session.
    pub(crate) fn set(&mut self, bytes: usize) {
        if let Some(party) = &self.party {
            self.charge.set(&party.memory, bytes);
        }
    }

    /// Returns true if the party exceeds its share.
    pub(crate) fn is_greedy(&self, node: &Budget) -> bool {
        self.party.as_ref().is_some_and(|party| party.is_greedy(node))
    }

    /// Returns true if the party must not get a message of `bytes`: the node's budget is spent, or the party has twice
    /// its share. A burst can come faster than old messages make way, and the rest of the budget belongs to others.
    pub(crate) fn is_at_its_end(&self, node: &Budget, bytes: usize) -> bool {
        // A message that is sent is both in the queue and in the buffer. It must not take the last bytes from smaller
        // ones, but a node with enough memory takes a message of any size.
        let takes_the_rest = node.is_short() && node.used() + 2 * bytes >= node.limit();
        takes_the_rest || self.party.as_ref().is_some_and(|party| node.excess(party.memory.used() / 2) > 0)
    }

    /// Returns true if the party has used half of the headroom that long backlogs leave.
    pub(crate) fn is_nearly_greedy(&self, node: &Budget) -> bool {
        self.party
            .as_ref()
            .is_some_and(|party| node.room_of(party.memory.used()) < Budget::headroom(party.memory.used()) / 2)
    }

    /// Returns true if a backlog of `bytes` has to be trimmed, so that the party stays below its share.
    pub(crate) fn is_crowded_by(&self, node: &Budget, bytes: usize) -> bool {
        self.party.as_ref().is_some_and(|party| node.is_crowding(bytes, party.memory.used()))
    }

    /// Returns false if `queue` was just created by the use of its name, and the party may not create another queue.
    pub(crate) fn may_begin(&self, node: &Node, budget: &Budget, queue: &Queue) -> bool {
        !queue.backend().takes_begun() || self.begins(node, budget, queue)
    }

    /// Like [`Self::may_begin`], for a queue that was certainly just created.
    pub(crate) fn begins(&self, node: &Node, budget: &Budget, queue: &Queue) -> bool {
        self.party.as_ref().is_none_or(|party| party.begins(node, budget, queue))
    }

    /// Returns the number of bytes that the party may still use.
    pub(crate) fn room(&self, node: &Budget) -> usize {
        self.party.as_ref().map_or_else(|| node.free(), |party| node.room_of(party.memory.used()))
    }

    /// Returns a place for another `$browse` subscription; `None` if the party has too many.
    pub(crate) fn browse(&self) -> Option<BrowseTurn> {
        let turn = &self.party.as_ref()?.browse_turn;
        (Arc::strong_count(turn) <= BROWSES_MAX).then(|| Arc::clone(turn))
    }

    /// Returns a number common to all sessions of the party.
    pub(crate) fn number(&self) -> Option<usize> {
        self.party.as_ref().map(|party| Arc::as_ptr(party) as usize)
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_that_come_and_go_leave_no_parties_behind() {
        let parties = Parties::default();
        let user = |number: u32| Name::User(number.to_string().into());
        let staying = parties.named(user(0));
        (1..10_000).for_each(|number| drop(parties.named(user(number))));
        assert!(parties.by_name.lock().capacity() < 32 && Arc::ptr_eq(&staying, &parties.named(user(0))));
    }

    /// However many parties are greedy, there is room for another one.
    #[test]
    fn a_greedy_party_leaves_a_fifth_and_each_other_one_some_of_that() {
        let node = Budget::new(1_000_000);
        let mut charges = Vec::new();
        let mut had = Vec::new();
        for _ in 0..4 {
            let party = Party::new(&Name::User("x".into()));
            let mut of_node = Charge::default();
            let mut of_party = Charge::default();
            let mut bytes = 0;
            while !party.is_greedy(&node) {
                bytes += 100;
                of_node.set(&node, bytes);
                of_party.set(&party.memory, bytes);
            }
            had.push(bytes / 1_000);
            charges.push(of_node);
        }
        assert_eq!(had, [800, 160, 32, 6]);
        assert!(node.used() < node.limit());
    }
}
