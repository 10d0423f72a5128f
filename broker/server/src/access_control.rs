//! Access control for a running broker, combining the authenticator, ACL, device registry, bans and quotas.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use primer::Node;
use primer_mqtt::{ReasonCode, codec::packet::QoS};
use tokio::sync::Semaphore;

use crate::{
    access::{Authenticator, Authorizer, Identity},
    bans,
    device_service::DevicePort,
    limits::CONTROL_TASKS_MAX,
    quotas::Quotas,
};

/// Everything that decides who may connect and what a client may do.
pub(crate) struct AccessControl {
    /// The node that holds the ban table.
    node: Node,
    pub(crate) authenticator: Arc<dyn Authenticator>,
    pub(crate) decider: Box<dyn Authorizer>,
    pub(crate) devices: DevicePort,
    pub(crate) quotas: Quotas,
    /// Secret used to derive salts for unknown users.
    pub(crate) secret: [u8; 32],
    /// Limits how many command requests run concurrently.
    pub(crate) control_tasks: Arc<Semaphore>,
    /// Held while the accounts' marker files are being written.
    pub(crate) marker_writer: Arc<tokio::sync::Mutex<()>>,
    /// True until the node first receives its cluster's accounts.
    pub(crate) lacks_accounts: AtomicBool,
    changes: AtomicU64,
}

impl AccessControl {
    pub(crate) fn new(
        node: Node,
        authenticator: Arc<dyn Authenticator>,
        decider: Box<dyn Authorizer>,
        secret: [u8; 32],
    ) -> Self {
        Self {
            node,
            authenticator,
            decider,
            devices: DevicePort::default(),
            quotas: Quotas::default(),
            secret,
            control_tasks: Arc::new(Semaphore::new(CONTROL_TASKS_MAX)),
            marker_writer: Arc::default(),
            lacks_accounts: AtomicBool::new(false),
            changes: AtomicU64::new(0),
        }
    }

    /// Returns true if the broker may still publish a will or delayed message on the client's behalf.
    pub(crate) fn may_still_publish(&self, by: &Identity, topic: &str, qos: QoS, retain: bool) -> bool {
        if !by.credential.holds() || by.credential.secret().is_some_and(|secret| !secret.is_current(&self.node)) {
            return false;
        }
        let present = self.devices.service().and_then(|service| service.present_identity(by));
        let by = present.as_ref().unwrap_or(by);
        // Bridges don't log in, so they don't appear in any user list.
        let exists = by.is_bridge() || self.may_stay(by);
        exists && !bans::is_banned(&self.node, by) && self.decider.may_publish(by, topic, qos, retain)
    }

    /// Returns the reason to revoke a login, if any: its user or credential no longer exists, or it is banned.
    pub(crate) fn revocation(&self, identity: &Identity) -> Option<ReasonCode> {
        if bans::is_banned(&self.node, identity) {
            return Some(ReasonCode::ADMINISTRATIVE_ACTION);
        }
        let holds = identity.credential.holds() && self.may_stay(identity);
        (!holds).then_some(ReasonCode::NOT_AUTHORIZED)
    }

    /// Returns true if `newcomer` may take over the session of `owner`. A registered device may always take over its
    /// own.
    pub(crate) fn may_take_over(&self, owner: &Identity, newcomer: &Identity) -> bool {
        newcomer.grant.as_ref().is_some_and(|grant| grant.revision.is_some())
            || self.authenticator.may_take_over(owner, newcomer)
    }

    /// Returns the number of access changes so far.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    /// Records an access change. Must be called before the sessions are rechecked.
    pub(crate) fn count_change(&self) {
        self.changes.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns true if both the authenticator and the registry still accept an admitted client.
    fn may_stay(&self, identity: &Identity) -> bool {
        self.authenticator.may_stay(identity) && self.devices.service().is_none_or(|service| service.may_stay(identity))
    }
}
