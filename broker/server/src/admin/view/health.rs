//! Resource usage, and the problems that the broker's own parts detect.

use std::collections::BTreeMap;

use primer_diagnostic::Diagnostic;

use super::BrokerView;
use crate::{
    accounts,
    diagnostics::model::{Finding, Severity},
    sys,
};

/// How much of the memory budget is in use.
#[derive(Debug, Clone, Copy)]
pub struct MemoryUsage {
    /// Bytes charged to the budget.
    pub used_bytes: usize,
    /// Size of the budget.
    pub limit_bytes: usize,
}

/// The memory used by the sessions of one user or address.
#[derive(Debug, Clone)]
pub struct TenantUsage {
    /// A description for use in a sentence, such as `user "ann"`.
    pub tenant: String,
    /// Bytes charged to the tenant.
    pub used_bytes: usize,
}

/// A cycle of bridges that returns this broker's messages to it.
#[derive(Debug, Clone)]
pub struct BridgeLoop {
    /// Client IDs through which the messages return.
    pub entries: Vec<Box<str>>,
    /// Client IDs of this broker's outgoing bridges. Empty if the loop consists of other brokers' bridges.
    pub exits: Vec<String>,
}

/// # Health
impl BrokerView {
    /// Returns the usage of the node's memory budget.
    #[must_use]
    pub fn memory(&self) -> MemoryUsage {
        let budget = &self.hub.plane.budget;
        MemoryUsage { used_bytes: budget.used(), limit_bytes: budget.limit() }
    }

    /// Returns the user or address whose sessions use the most memory.
    #[must_use]
    pub fn largest_tenant(&self) -> Option<TenantUsage> {
        self.hub.tenants.largest().map(|(name, used_bytes)| TenantUsage { tenant: name.to_string(), used_bytes })
    }

    /// Describes everything that is wrong with the store, such as corrupt files or a full disk.
    #[must_use]
    pub fn store_problems(&self) -> Option<Diagnostic> {
        sys::store::problems(&self.hub)
    }

    /// Returns how many bytes the store may write per day, or 0 if there is no budget.
    #[must_use]
    pub fn daily_write_budget_bytes(&self) -> u64 {
        sys::store::daily_budget(&self.hub.settings)
    }

    /// Returns true if the store rejects the messages that it could not evict later: those in queues, and retained
    /// ones.
    #[must_use]
    pub fn rejects_unevictable(&self) -> bool {
        let plane = &self.hub.plane;
        plane.storage().is_some_and(|storage| storage.admits_unevictable(&plane.budget).is_err())
    }

    /// Returns alarms for the listeners' certificates that expire soon or could not be renewed, and for up to
    /// `clients_max` expiring client certificates.
    #[must_use]
    pub fn certificate_alarms(&self, clients_max: usize) -> Vec<Finding> {
        let unix_ms = self.clock().unix_ms();
        let mut alarms = Vec::new();
        for (listener, expiries) in &*self.hub.diagnostics.certificates.lock() {
            let owner = format!("listener {listener}");
            alarms.extend(expiries.iter().filter_map(|expiry| expiry.alarm(&owner, unix_ms)));
        }
        alarms.extend(self.hub.diagnostics.client_certificates.lock().alarms(unix_ms, clients_max));

        // Listeners usually share one certificate, which needs only one alarm.
        let problems = self.hub.certificate_renewal.problems.lock();
        let distinct: BTreeMap<_, _> =
            problems.values().map(|problem| (&problem.message, problem.hint.clone())).collect();
        for (text, hint) in distinct {
            alarms.push(Finding::new(Severity::Warning, "certificate", text, hint.unwrap_or_default()));
        }
        alarms
    }

    /// Returns alarms for password and ACL files that are ignored, or that differ between nodes.
    #[must_use]
    pub fn access_file_alarms(&self) -> Vec<Finding> {
        accounts::files::alarms(&self.hub.plane, &self.hub.access)
    }

    /// Returns the alarm about subscriptions that slow down routing, if it was last raised at or after `since_ms`.
    #[must_use]
    pub fn subscription_load_alarm(&self, since_ms: u64) -> Option<Finding> {
        self.hub.diagnostics.subscription_load.raised_since(since_ms)
    }

    /// Returns the bridge loop that the broker is currently dropping messages from.
    #[must_use]
    pub fn bridge_loop(&self) -> Option<BridgeLoop> {
        let entries = self.hub.loops.rings(self.clock().now_ms());
        let outlets = self.hub.outlets.all();
        let outgoing = outlets.iter().filter(|outlet| !outlet.routes.is_empty());
        let exits = outgoing.map(|outlet| outlet.identity.client_id.to_string()).collect();
        (!entries.is_empty()).then_some(BridgeLoop { entries, exits })
    }
}
