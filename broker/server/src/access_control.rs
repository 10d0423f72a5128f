//! Access control of a running broker: the authenticator, the ACL, the device registry, bans and quotas together.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use primer::Node;
use primer_mqtt::{ReasonCode, codec::packet::QoS};
use tokio::sync::Semaphore;

use crate::{
    access::{Authenticator, Decider, Identity},
    bans,
    device_service::DevicePort,
    limits::CONTROL_TASKS_MAX,
    quotas::Quotas,
};

/// Everything that decides who may connect, and what a client may do.
pub(crate) struct AccessControl {
    /// Node with the table of the bans.
    node: Node,
    pub(crate) authenticator: Arc<dyn Authenticator>,
    pub(crate) decider: Box<dyn Decider>,
    pub(crate) devices: DevicePort,
    pub(crate) quotas: Quotas,
    /// Secret for the salts of unknown users.
    pub(crate) secret: [u8; 32],
    /// Permits for the requests with commands that are executed at the same time.
    pub(crate) control_tasks: Arc<Semaphore>,
    /// Locked while the marker files of the accounts are written.
    pub(crate) marker_writer: Arc<tokio::sync::Mutex<()>>,
    /// True while the node has never had the accounts of its cluster.
    pub(crate) lacks_accounts: AtomicBool,
    changes: AtomicU64,
}

impl AccessControl {
    pub(crate) fn new(
        node: Node,
        authenticator: Arc<dyn Authenticator>,
        decider: Box<dyn Decider>,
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

    /// Returns true if the broker may publish what a client has left with it: a will, or a delayed message.
    pub(crate) fn may_still_publish(&self, by: &Identity, topic: &str, qos: QoS, retain: bool) -> bool {
        if !by.credential.holds() || by.credential.secret().is_some_and(|secret| !secret.is_current(&self.node)) {
            return false;
        }
        let present = self.devices.service().and_then(|service| service.present_identity(by));
        let by = present.as_ref().unwrap_or(by);
        // A bridge does not log in, so no list of users has it.
        let exists = by.is_bridge() || self.may_stay(by);
        exists && !bans::is_banned(&self.node, by) && self.decider.may_publish(by, topic, qos, retain)
    }

    /// Returns the reason to end whatever a login has opened: its user or its credential is gone, or it is banned.
    pub(crate) fn revocation(&self, identity: &Identity) -> Option<ReasonCode> {
        if bans::is_banned(&self.node, identity) {
            return Some(ReasonCode::ADMINISTRATIVE_ACTION);
        }
        let holds = identity.credential.holds() && self.may_stay(identity);
        (!holds).then_some(ReasonCode::NOT_AUTHORIZED)
    }

    /// Returns true if `newcomer` may have the session of `owner`. A registered device may always have its own.
    pub(crate) fn may_take_over(&self, owner: &Identity, newcomer: &Identity) -> bool {
        newcomer.grant.as_ref().is_some_and(|grant| grant.revision.is_some())
            || self.authenticator.may_take_over(owner, newcomer)
    }

    /// Returns the number of access changes so far.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    /// Counts an access change. Must be called before the sessions are checked.
    pub(crate) fn count_change(&self) {
        self.changes.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns true if neither the authenticator nor the registry has anything against an admitted client.
    fn may_stay(&self, identity: &Identity) -> bool {
        self.authenticator.may_stay(identity) && self.devices.service().is_none_or(|service| service.may_stay(identity))
    }
}
