//! Tenants that share the node's budgets. A tenant is a user, or an address if no user name is proven. All sessions of
//! a tenant count together.
//!
//! While there is enough memory, no tenant is limited. [`Budget::excess`] defines the share of a tenant.

pub(crate) mod filter_quota;
pub(crate) mod kept_messages;

use std::{collections::BTreeMap, fmt, net::IpAddr, sync::Arc};

use hashbrown::HashMap;
use parking_lot::Mutex;
use primer::{
    Node, Queue,
    internal::{
        cluster::LinkShare,
        frontend::{Budget, Charge, Deposit},
    },
};
use primer_core::shares::TenantId;
use primer_diagnostic::Diagnostic;

use self::filter_quota::{FilterUsage, NewFilter};
use crate::{
    access::{Identity, network_of},
    limits::{BROWSES_MAX, cut},
};

/// Name of a tenant.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Name {
    User(Arc<str>),
    /// [Network](network_of) of the client.
    Address(IpAddr),
}

impl Name {
    fn of(identity: &Identity) -> Self {
        identity.proven().map_or_else(|| Self::Address(network_of(identity.peer.ip())), |user| Self::User(user.into()))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(user) => write!(f, "user {:?}", cut(user)),
            Self::Address(address) => write!(f, "anonymous clients at {address}"),
        }
    }
}

/// Number of queues that a tenant may have created by using their names when memory is short, or when the
/// node has many queues.
const QUEUES_FREE: usize = 1_000;

/// Lock that a `$browse` subscription holds while it has a page in memory. Each of them has a clone.
pub(crate) type BrowseTurn = Arc<tokio::sync::Mutex<()>>;

/// Resources of a tenant.
#[derive(Debug)]
pub(crate) struct Tenant {
    name: Name,
    memory: Budget,
    filters: Mutex<FilterUsage>,
    /// Budget charged with the queues that the tenant's publishes and subscriptions have created. Each of these queues
    /// holds a clone.
    queues: Arc<Budget>,
    /// Bytes of the tenant's retained and delayed messages, and the number of the delayed ones. Each message holds a
    /// clone.
    kept: Arc<Budget>,
    delayed: Arc<Budget>,
    link_share: Arc<LinkShare>,
    browse_turn: BrowseTurn,
}

impl Tenant {
    fn new(name: &Name) -> Self {
        let link_share = Arc::new(LinkShare::of(TenantId::named(name)));
        let [queues, kept, delayed] = [(); 3].map(|()| Arc::new(Budget::new(usize::MAX)));
        Self {
            name: name.clone(),
            memory: Budget::new(usize::MAX),
            filters: Mutex::default(),
            queues,
            kept,
            delayed,
            link_share,
            browse_turn: Arc::default(),
        }
    }

    /// Returns true if the tenant exceeds its share.
    pub(crate) fn is_greedy(&self, node: &Budget) -> bool {
        self.excess(node) > 0
    }

    /// Returns true if the tenant is so near its share that its longest backlogs have to shrink.
    pub(crate) fn lacks_headroom(&self, node: &Budget) -> bool {
        self.is_greedy(node) || node.room_of(self.memory.used()) < Budget::headroom(self.memory.used())
    }

    /// Returns the bytes by which the tenant exceeds its share.
    pub(crate) fn excess(&self, node: &Budget) -> usize {
        node.excess(self.memory.used())
    }

    /// Charges a new queue to the tenant. Returns false if the tenant has created more queues than there are names
    /// left, or if it has created many and the node is running out of memory for them.
    fn begins(&self, node: &Node, budget: &Budget, queue: &Queue) -> bool {
        let begun = Arc::strong_count(&self.queues) - 1;
        let has_room = || !budget.is_short() && !node.backend().has_many_queues();
        let may = begun <= node.backend().queues_left() && (begun < QUEUES_FREE || has_room());
        if may {
            queue.backend().begun_by(&self.queues);
        }
        may
    }
}

/// Returns true if a tenant has sessions, queues or kept messages.
fn is_used(tenant: &Arc<Tenant>) -> bool {
    Arc::strong_count(tenant) > 1 || Arc::strong_count(&tenant.queues) > 1 || Arc::strong_count(&tenant.kept) > 1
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

/// Tenants with sessions, queues or kept messages.
#[derive(Debug)]
pub(crate) struct Tenants {
    by_name: Mutex<HashMap<Name, Arc<Tenant>>>,
    pub(crate) delayed: DelayedDeposits,
    /// Bytes that all tenants keep in the [reserve](kept_messages::Pool::Reserve).
    reserve: Arc<Budget>,
}

impl Default for Tenants {
    fn default() -> Self {
        let reserve = Arc::new(Budget::new(usize::MAX));
        Self { by_name: Mutex::default(), delayed: DelayedDeposits::default(), reserve }
    }
}

impl Tenants {
    /// Returns the tenant of a client.
    fn of(&self, identity: &Identity) -> Arc<Tenant> {
        self.named(Name::of(identity))
    }

    /// Returns the share of a client's tenant in the links to other nodes.
    pub(crate) fn link_share(&self, identity: &Identity) -> Arc<LinkShare> {
        Arc::clone(&self.of(identity).link_share)
    }

    fn named(&self, name: Name) -> Arc<Tenant> {
        let mut tenants = self.by_name.lock();
        // Users that come and go must not make the map grow. Afterwards, half of the map is free, so this is rare.
        if tenants.len() == tenants.capacity() {
            tenants.retain(|_, tenant| is_used(tenant));
            let used = tenants.len();
            tenants.reserve(used);
        }
        Arc::clone(tenants.entry(name).or_insert_with_key(|name| Arc::new(Tenant::new(name))))
    }

    /// Returns true if the tenant of a client exceeds its share. A client without a session is then refused.
    pub(crate) fn is_greedy(&self, node: &Budget, identity: &Identity) -> bool {
        self.by_name.lock().get(&Name::of(identity)).is_some_and(|tenant| tenant.is_greedy(node))
    }

    /// Removes tenants without sessions, queues and kept messages.
    pub(crate) fn give_back(&self) {
        self.by_name.lock().retain(|_, tenant| is_used(tenant));
    }

    /// Returns the tenant whose sessions use the most memory, and that amount in bytes.
    pub(crate) fn largest(&self) -> Option<(Name, usize)> {
        let tenants = self.by_name.lock();
        let largest = tenants.values().max_by_key(|tenant| tenant.memory.used())?;
        Some((largest.name.clone(), largest.memory.used()))
    }

    /// Returns the tenant with the most memory if its headroom is in use.
    pub(crate) fn greediest(&self, node: &Budget) -> Option<Arc<Tenant>> {
        let tenants = self.by_name.lock();
        let most = tenants.values().max_by_key(|tenant| tenant.memory.used());
        most.filter(|tenant| tenant.lacks_headroom(node)).map(Arc::clone)
    }
}

/// Account of a session with its tenant, with the memory used by the session.
#[derive(Debug, Default)]
pub(crate) struct TenantAccount {
    tenant: Option<Arc<Tenant>>,
    charge: Charge,
}

impl TenantAccount {
    /// Assigns the session to the tenant of a client. The tenant may differ from the previous one, in which case the
    /// session's `filters` move to the new tenant's quotas.
    pub(crate) fn join<'f>(&mut self, tenants: &Tenants, identity: &Identity, filters: impl Iterator<Item = &'f str>) {
        let tenant = tenants.of(identity);
        if self.tenant.as_ref().is_some_and(|current| Arc::ptr_eq(current, &tenant)) {
            return;
        }
        for whole in filters.filter(|whole| filter_quota::is_counted(whole)) {
            self.remove_filter(whole);
            tenant.filters.lock().add(whole);
        }
        let bytes = self.charge.bytes();
        self.set(0);
        self.tenant = Some(tenant);
        self.set(bytes);
    }

    pub(crate) fn tenant_name(&self) -> Option<&Name> {
        self.tenant.as_ref().map(|tenant| &tenant.name)
    }

    /// Checks that a new subscription fits into the tenant's [filter quotas](filter_quota).
    pub(crate) fn check_filter(&self, new: NewFilter<'_>, complex_max: usize) -> Result<(), Diagnostic> {
        let Some(tenant) = self.tenant_if_counted(new.whole) else { return Ok(()) };
        let mut checked = tenant.filters.lock().check(new, complex_max);
        if let Err(error) = &mut checked {
            error.message = format!("{} for {}", error.message, tenant.name);
        }
        checked
    }

    pub(crate) fn add_filter(&self, whole: &str) {
        if let Some(tenant) = self.tenant_if_counted(whole) {
            tenant.filters.lock().add(whole);
        }
    }

    pub(crate) fn remove_filter(&self, whole: &str) {
        if let Some(tenant) = self.tenant_if_counted(whole) {
            tenant.filters.lock().remove(whole);
        }
    }

    fn tenant_if_counted(&self, whole: &str) -> Option<&Tenant> {
        self.tenant.as_deref().filter(|_| filter_quota::is_counted(whole))
    }

    /// Returns true if the session has been assigned to a tenant.
    pub(crate) const fn has_tenant(&self) -> bool {
        self.tenant.is_some()
    }

    /// Sets the number of bytes used by the session.
    pub(crate) fn set(&mut self, bytes: usize) {
        if let Some(tenant) = &self.tenant {
            self.charge.set(&tenant.memory, bytes);
        }
    }

    /// Returns true if the tenant exceeds its share.
    pub(crate) fn is_greedy(&self, node: &Budget) -> bool {
        self.tenant.as_ref().is_some_and(|tenant| tenant.is_greedy(node))
    }

    /// Returns true if the tenant must not get a message of `bytes`: the node's budget is spent, or the tenant has
    /// twice its share. A burst can come faster than old messages make way, and the rest of the budget belongs to
    /// others.
    pub(crate) fn is_at_its_end(&self, node: &Budget, bytes: usize) -> bool {
        // A message that is sent is both in the queue and in the buffer. It must not take the last bytes from smaller
        // ones, but a node with enough memory takes a message of any size.
        let takes_the_rest = node.is_short() && node.used() + 2 * bytes >= node.limit();
        takes_the_rest || self.tenant.as_ref().is_some_and(|tenant| node.excess(tenant.memory.used() / 2) > 0)
    }

    /// Returns true if the tenant has used half of the headroom that long backlogs leave.
    pub(crate) fn is_nearly_greedy(&self, node: &Budget) -> bool {
        self.tenant
            .as_ref()
            .is_some_and(|tenant| node.room_of(tenant.memory.used()) < Budget::headroom(tenant.memory.used()) / 2)
    }

    /// Returns true if a backlog of `bytes` has to be trimmed, so that the tenant stays below its share.
    pub(crate) fn is_crowded_by(&self, node: &Budget, bytes: usize) -> bool {
        self.tenant.as_ref().is_some_and(|tenant| node.is_crowding(bytes, tenant.memory.used()))
    }

    /// Returns false if `queue` was just created by the use of its name, and the tenant may not create another queue.
    pub(crate) fn may_begin(&self, node: &Node, budget: &Budget, queue: &Queue) -> bool {
        !queue.backend().takes_begun() || self.begins(node, budget, queue)
    }

    /// Like [`Self::may_begin`], for a queue that was certainly just created.
    pub(crate) fn begins(&self, node: &Node, budget: &Budget, queue: &Queue) -> bool {
        self.tenant.as_ref().is_none_or(|tenant| tenant.begins(node, budget, queue))
    }

    /// Returns the number of bytes that the tenant may still use.
    pub(crate) fn room(&self, node: &Budget) -> usize {
        self.tenant.as_ref().map_or_else(|| node.free(), |tenant| node.room_of(tenant.memory.used()))
    }

    /// Returns a place for another `$browse` subscription; `None` if the tenant has too many.
    pub(crate) fn browse(&self) -> Option<BrowseTurn> {
        let turn = &self.tenant.as_ref()?.browse_turn;
        (Arc::strong_count(turn) <= BROWSES_MAX).then(|| Arc::clone(turn))
    }

    /// Returns a number common to all sessions of the tenant.
    pub(crate) fn number(&self) -> Option<usize> {
        self.tenant.as_ref().map(|tenant| Arc::as_ptr(tenant) as usize)
    }
}

impl Drop for TenantAccount {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_that_come_and_go_leave_no_parties_behind() {
        let tenants = Tenants::default();
        let user = |number: u32| Name::User(number.to_string().into());
        let staying = tenants.named(user(0));
        (1..10_000).for_each(|number| drop(tenants.named(user(number))));
        assert!(tenants.by_name.lock().capacity() < 32 && Arc::ptr_eq(&staying, &tenants.named(user(0))));
    }

    /// However many tenants are greedy, there is room for another one.
    #[test]
    fn a_greedy_party_leaves_a_fifth_and_each_other_one_some_of_that() {
        let node = Budget::new(1_000_000);
        let mut charges = Vec::new();
        let mut had = Vec::new();
        for _ in 0..4 {
            let tenant = Tenant::new(&Name::User("x".into()));
            let mut of_node = Charge::default();
            let mut of_tenant = Charge::default();
            let mut bytes = 0;
            while !tenant.is_greedy(&node) {
                bytes += 100;
                of_node.set(&node, bytes);
                of_tenant.set(&tenant.memory, bytes);
            }
            had.push(bytes / 1_000);
            charges.push(of_node);
        }
        assert_eq!(had, [800, 160, 32, 6]);
        assert!(node.used() < node.limit());
    }
}
