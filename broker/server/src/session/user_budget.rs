//! Tenants that share the node's budgets. A tenant is a user, or an address for unauthenticated clients. All of a
//! tenant's sessions are counted together.
//!
//! No tenant is limited while there is enough memory. [`Budget::excess`] defines a tenant's share.

pub(crate) mod filter_quota;

use std::{collections::BTreeMap, fmt, net::IpAddr, sync::Arc};

use hashbrown::HashMap;
use parking_lot::Mutex;
use primer::{
    Node, Queue,
    frontend::{
        cluster::LinkShare,
        memory::{Budget, BudgetGuard, Charge},
    },
};
use primer_core::shares::TenantId;
use primer_diagnostic::Diagnostic;

use self::filter_quota::{FilterUsage, NewFilter};
use crate::{
    access::{Identity, customer_network},
    limits::{BROWSES_MAX, cut},
};

/// Identifies a tenant.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum TenantName {
    User(Arc<str>),
    /// The client's [network](customer_network).
    Address(IpAddr),
}

impl TenantName {
    fn of(identity: &Identity) -> Self {
        identity
            .proven()
            .map_or_else(|| Self::Address(customer_network(identity.peer.ip())), |user| Self::User(user.into()))
    }
}

impl fmt::Display for TenantName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(user) => write!(f, "user {:?}", cut(user)),
            Self::Address(address) => write!(f, "anonymous clients at {address}"),
        }
    }
}

/// Number of queues a tenant may create implicitly even when memory is low or the node has many queues.
const QUEUES_FREE: usize = 1_000;

/// The lock that a `$browse` subscription holds while it has a page in memory. Each subscription has a clone.
pub(crate) type BrowseTurn = Arc<tokio::sync::Mutex<()>>;

/// A tenant's resource usage.
#[derive(Debug)]
pub(crate) struct Tenant {
    name: TenantName,
    memory: Budget,
    filters: Mutex<FilterUsage>,
    /// Budget charged with the queues that the tenant's publishes and subscriptions have created. Each of these queues
    /// holds a clone.
    queues: Arc<Budget>,
    /// The size in bytes of the tenant's retained and delayed messages, and the number of delayed ones. Each message
    /// holds a clone.
    pub(super) kept: Arc<Budget>,
    pub(super) delayed: Arc<Budget>,
    link_share: Arc<LinkShare>,
    browse_turn: BrowseTurn,
}

impl Tenant {
    fn new(name: &TenantName) -> Self {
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

    /// Returns true if the tenant is so close to its share that its longest backlogs must shrink.
    pub(crate) fn lacks_headroom(&self, node: &Budget) -> bool {
        self.is_greedy(node) || node.remaining_share(self.memory.used()) < Budget::headroom(self.memory.used())
    }

    /// Returns the bytes by which the tenant exceeds its share.
    pub(crate) fn excess(&self, node: &Budget) -> usize {
        node.excess(self.memory.used())
    }

    /// Charges a new queue to the tenant. Returns false if the tenant has already created more queues than the node has
    /// left, or if it has created many and the node is running out of memory for them.
    fn begins(&self, node: &Node, budget: &Budget, queue: &Queue) -> bool {
        let begun = Arc::strong_count(&self.queues) - 1;
        let has_capacity = || !budget.is_short() && !node.backend().has_many_queues();
        let may = begun <= node.backend().remaining_queue_capacity() && (begun < QUEUES_FREE || has_capacity());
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

/// Deposits for the size and number of delayed messages, keyed by due time.
#[derive(Debug, Default)]
pub(crate) struct DelayedDeposits(pub(super) Mutex<BTreeMap<u64, Vec<BudgetGuard>>>);

impl DelayedDeposits {
    /// Releases the deposits for messages that are due.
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
    by_name: Mutex<HashMap<TenantName, Arc<Tenant>>>,
    pub(crate) delayed: DelayedDeposits,
    /// Bytes that all tenants keep in the [reserve](super::kept_messages::KeptPool::Reserve).
    pub(super) reserve: Arc<Budget>,
}

impl Default for Tenants {
    fn default() -> Self {
        let reserve = Arc::new(Budget::new(usize::MAX));
        Self { by_name: Mutex::default(), delayed: DelayedDeposits::default(), reserve }
    }
}

impl Tenants {
    /// Returns a client's tenant.
    pub(super) fn of(&self, identity: &Identity) -> Arc<Tenant> {
        self.named(TenantName::of(identity))
    }

    /// Returns the cluster link share for a client's tenant.
    pub(crate) fn link_share(&self, identity: &Identity) -> Arc<LinkShare> {
        Arc::clone(&self.of(identity).link_share)
    }

    fn named(&self, name: TenantName) -> Arc<Tenant> {
        let mut tenants = self.by_name.lock();
        // Transient users must not make the map grow. Half of the map is free afterward, so this rarely runs.
        if tenants.len() == tenants.capacity() {
            tenants.retain(|_, tenant| is_used(tenant));
            let used = tenants.len();
            tenants.reserve(used);
        }
        Arc::clone(tenants.entry(name).or_insert_with_key(|name| Arc::new(Tenant::new(name))))
    }

    /// Returns true if a client's tenant is over its share. A client without a session is then rejected.
    pub(crate) fn is_greedy(&self, node: &Budget, identity: &Identity) -> bool {
        self.by_name.lock().get(&TenantName::of(identity)).is_some_and(|tenant| tenant.is_greedy(node))
    }

    /// Removes tenants that have no sessions, queues or kept messages.
    pub(crate) fn give_back(&self) {
        self.by_name.lock().retain(|_, tenant| is_used(tenant));
    }

    /// Returns the tenant whose sessions use the most memory, and that amount in bytes.
    pub(crate) fn largest(&self) -> Option<(TenantName, usize)> {
        let tenants = self.by_name.lock();
        let largest = tenants.values().max_by_key(|tenant| tenant.memory.used())?;
        Some((largest.name.clone(), largest.memory.used()))
    }

    /// Returns the tenant using the most memory, if it has eaten into its headroom.
    pub(crate) fn greediest(&self, node: &Budget) -> Option<Arc<Tenant>> {
        let tenants = self.by_name.lock();
        let most = tenants.values().max_by_key(|tenant| tenant.memory.used());
        most.filter(|tenant| tenant.lacks_headroom(node)).map(Arc::clone)
    }
}

/// Links a session to its tenant, and tracks the memory the session uses.
#[derive(Debug, Default)]
pub(crate) struct TenantAccount {
    tenant: Option<Arc<Tenant>>,
    charge: Charge,
}

impl TenantAccount {
    /// Assigns the session to a client's tenant. If the tenant changes, the session's `filters` move to the new
    /// tenant's quotas.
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

    pub(crate) fn tenant_name(&self) -> Option<&TenantName> {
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

    /// Returns true if the tenant must not receive a message of `bytes`, because the node's budget is exhausted or the
    /// tenant is using twice its share. A burst can arrive faster than old messages are evicted, and the rest of the
    /// budget belongs to others.
    pub(crate) fn is_at_hard_limit(&self, node: &Budget, bytes: usize) -> bool {
        // A message being sent is in both the queue and the buffer. It must not take the last free bytes from smaller
        // ones, but a node with enough memory accepts a message of any size.
        let exhausts_memory = node.is_short() && node.used() + 2 * bytes >= node.limit();
        exhausts_memory || self.tenant.as_ref().is_some_and(|tenant| node.excess(tenant.memory.used() / 2) > 0)
    }

    /// Returns true if the tenant has used half of the headroom that long backlogs leave.
    pub(crate) fn is_nearly_greedy(&self, node: &Budget) -> bool {
        self.tenant.as_ref().is_some_and(|tenant| {
            node.remaining_share(tenant.memory.used()) < Budget::headroom(tenant.memory.used()) / 2
        })
    }

    /// Returns true if a backlog of `bytes` must be trimmed to keep the tenant within its share.
    pub(crate) fn is_crowded_by(&self, node: &Budget, bytes: usize) -> bool {
        self.tenant.as_ref().is_some_and(|tenant| node.must_trim_backlog(bytes, tenant.memory.used()))
    }

    /// Returns false if `queue` was just created implicitly and the tenant may not create another.
    pub(crate) fn may_begin(&self, node: &Node, budget: &Budget, queue: &Queue) -> bool {
        !queue.backend().take_implicitly_created() || self.begins(node, budget, queue)
    }

    /// Like [`Self::may_begin`], for a queue that is known to have just been created.
    pub(crate) fn begins(&self, node: &Node, budget: &Budget, queue: &Queue) -> bool {
        self.tenant.as_ref().is_none_or(|tenant| tenant.begins(node, budget, queue))
    }

    /// Returns the number of bytes that the tenant may still use.
    pub(crate) fn remaining_bytes(&self, node: &Budget) -> usize {
        self.tenant.as_ref().map_or_else(|| node.free(), |tenant| node.remaining_share(tenant.memory.used()))
    }

    /// Returns a slot for another `$browse` subscription, or `None` if the tenant has too many.
    pub(crate) fn browse(&self) -> Option<BrowseTurn> {
        let turn = &self.tenant.as_ref()?.browse_turn;
        (Arc::strong_count(turn) <= BROWSES_MAX).then(|| Arc::clone(turn))
    }

    /// Returns an ID shared by all of the tenant's sessions.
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
    fn transient_users_do_not_leak_tenants() {
        let tenants = Tenants::default();
        let user = |number: u32| TenantName::User(number.to_string().into());
        let staying = tenants.named(user(0));
        (1..10_000).for_each(|number| drop(tenants.named(user(number))));
        assert!(tenants.by_name.lock().capacity() < 32 && Arc::ptr_eq(&staying, &tenants.named(user(0))));
    }

    /// No matter how many tenants are greedy, there is space for another.
    #[test]
    fn each_greedy_tenant_leaves_one_fifth_free() {
        let node = Budget::new(1_000_000);
        let mut charges = Vec::new();
        let mut had = Vec::new();
        for _ in 0..4 {
            let tenant = Tenant::new(&TenantName::User("x".into()));
            let mut node_charge = Charge::default();
            let mut tenant_charge = Charge::default();
            let mut bytes = 0;
            while !tenant.is_greedy(&node) {
                bytes += 100;
                node_charge.set(&node, bytes);
                tenant_charge.set(&tenant.memory, bytes);
            }
            had.push(bytes / 1_000);
            charges.push(node_charge);
        }
        assert_eq!(had, [800, 160, 32, 6]);
        assert!(node.used() < node.limit());
    }
}
