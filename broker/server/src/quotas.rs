//! Enforces the connection and publish [quotas](Quota).

use std::{net::IpAddr, sync::Arc};

use hashbrown::HashMap;
use ipnet::IpNet;
use parking_lot::Mutex;

use crate::{
    access::Identity,
    options::{Options, Quota, QuotaScope},
    token_bucket::TokenBucket,
};

/// Connections that share one quota.
#[derive(Debug)]
struct QuotaPool {
    /// Connection count by client ID. A client has two during a takeover.
    members: HashMap<Arc<str>, u32>,
    /// `None` in a pool that limits connections.
    publishes: Option<TokenBucket>,
}

/// Pools keyed by quota kind (true for publishes), quota index, limit, and the name of the user, group or address.
/// Changing a limit therefore creates new pools.
type QuotaPools = HashMap<(bool, usize, u32, String), Arc<Mutex<QuotaPool>>>;

/// The pools currently in use.
#[derive(Debug, Default)]
pub(crate) struct Quotas(Mutex<QuotaPools>);

/// A connection's slot in its pools, released on drop.
#[derive(Debug)]
pub(crate) struct QuotaPermit {
    client_id: Arc<str>,
    pools: Vec<Arc<Mutex<QuotaPool>>>,
}

impl Quotas {
    /// Adds a client to its pools. Returns `None` if no quota applies.
    ///
    /// # Errors
    /// If a pool is at its connection limit, returns the reason to report to the client.
    pub(crate) fn admit(&self, options: &Options, identity: &Identity) -> Result<Option<QuotaPermit>, &'static str> {
        match self.enter(options, identity, false) {
            (permit, None) => Ok(permit),
            (_, Some(QuotaScope::User(_))) => Err("connection quota exceeded for this user"),
            (_, Some(QuotaScope::Group(_))) => Err("connection quota exceeded for this group"),
            (_, Some(QuotaScope::Address(_))) => Err("connection quota exceeded for this IP address"),
        }
    }

    /// Adds a connected client to its pools after a reload, even if they are full.
    pub(crate) fn keep(&self, options: &Options, identity: &Identity) -> Option<QuotaPermit> {
        self.enter(options, identity, true).0
    }

    /// Returns the permit, or the scope of the pool that rejected the client. A connected client is never rejected.
    fn enter<'o>(
        &self,
        options: &'o Options,
        identity: &Identity,
        is_connected: bool,
    ) -> (Option<QuotaPermit>, Option<&'o QuotaScope>) {
        let mut permit = QuotaPermit { client_id: Arc::clone(&identity.client_id), pools: Vec::new() };
        for (is_rate, quotas) in [(false, &options.connection_quotas), (true, &options.publish_quotas)] {
            for (number, quota) in quotas.iter().enumerate().filter(|_| !identity.is_operator) {
                for name in pool_names(quota, quotas, identity) {
                    let publishes = is_rate.then(|| TokenBucket::new(quota.max));
                    let new = || Arc::new(Mutex::new(QuotaPool { members: HashMap::new(), publishes }));
                    let key = (is_rate, number, quota.max, name);
                    let shared = Arc::clone(self.0.lock().entry(key).or_insert_with(new));
                    let mut pool = shared.lock();
                    let is_full = !is_rate && pool.members.len() >= quota.max as usize;
                    if is_full && !is_connected && !pool.members.contains_key(&identity.client_id) {
                        return (None, Some(&quota.scope));
                    }
                    *pool.members.entry(Arc::clone(&identity.client_id)).or_default() += 1;
                    drop(pool);
                    permit.pools.push(shared);
                }
            }
        }
        ((!permit.pools.is_empty()).then_some(permit), None)
    }

    /// Removes unused pools. A pool in debt is kept, so reconnecting doesn't reset the limit.
    pub(crate) fn tidy(&self, now_ms: u64) {
        let is_in_debt =
            |pool: &mut QuotaPool| pool.publishes.as_mut().is_some_and(|bucket| bucket.spend(0, now_ms) > 0);
        self.0.lock().retain(|_, pool| Arc::strong_count(pool) > 1 || is_in_debt(&mut pool.lock()));
    }
}

/// Returns the names of a client's pools for one of `quotas`.
fn pool_names(quota: &Quota, quotas: &[Quota], identity: &Identity) -> Vec<String> {
    let is_named = |scope: QuotaScope| quotas.iter().any(|other| other.scope == scope);
    let choose = |name: &&str, wanted: &Option<String>, scope: fn(Option<String>) -> QuotaScope| match wanted {
        Some(wanted) => wanted == name,
        None => !is_named(scope(Some((*name).to_owned()))),
    };
    let ip = identity.peer.ip().to_canonical();
    let contains = |other: &Quota| matches!(other.scope, QuotaScope::Address(Some(network)) if network.contains(&ip));
    match &quota.scope {
        QuotaScope::User(wanted) => {
            let user = identity.username.as_deref().filter(|_| identity.is_provisioning()).or(identity.proven());
            Vec::from_iter(user.filter(|user| choose(user, wanted, QuotaScope::User)).map(str::to_owned))
        }
        QuotaScope::Group(wanted) => {
            let groups = identity.grant.iter().flat_map(|grant| &grant.groups).map(String::as_str);
            groups.filter(|group| choose(group, wanted, QuotaScope::Group)).map(str::to_owned).collect()
        }
        QuotaScope::Address(Some(_)) => Vec::from_iter(contains(quota).then(String::new)),
        QuotaScope::Address(None) => {
            let customer = IpNet::new_assert(ip, if matches!(ip, IpAddr::V4(_)) { 32 } else { 64 }).trunc();
            Vec::from_iter((!quotas.iter().any(contains)).then(|| customer.to_string()))
        }
    }
}

impl QuotaPermit {
    /// Charges publishes to the pools. Returns how long the connection must pause, in milliseconds.
    pub(crate) fn spend(&self, publishes: u64, now_ms: u64) -> u64 {
        /// Longest pause that one member can impose on the others, in seconds. The member itself pays in full.
        const DEBT_S_MAX: u32 = 2;
        let spend = |pool: &Arc<Mutex<QuotaPool>>| {
            let mut pool = pool.lock();
            let bucket = pool.publishes.as_mut()?;
            let wait_ms = bucket.spend(publishes, now_ms);
            bucket.limit_debt(DEBT_S_MAX, now_ms);
            Some(wait_ms)
        };
        self.pools.iter().filter_map(spend).max().unwrap_or(0)
    }
}

impl Drop for QuotaPermit {
    fn drop(&mut self) {
        for pool in &self.pools {
            let members = &mut pool.lock().members;
            members.get_mut(&self.client_id).into_iter().for_each(|count| *count -= 1);
            if members.get(&self.client_id) == Some(&0) {
                members.remove(&self.client_id);
            }
        }
    }
}
