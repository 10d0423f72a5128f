//! Capacity beyond the memory and connection limits, for the clients that can end an overload: operators,
//! administrators, and consumers of a backlog.
//!
//! The reserve counts sessions instead of bytes, because a broker that restarts with a lower limit can be arbitrarily
//! far above it.

use std::{
    cmp::Reverse,
    fs::File,
    sync::{Arc, Weak, atomic::AtomicUsize},
};

use parking_lot::Mutex;
use primer_core::{address::queue_rule_topic, shares::TenantId};
use primer_mqtt::{ReasonCode, codec::packet::QoS};

use super::{hub::Hub, subscription_rights::reading};
use crate::access::{Identity, Reading};

/// Operator connections that count toward no connection limit.
pub(crate) const OPERATOR_CONNECTIONS: usize = 16;

/// Sessions in the reserve. Administrators and consumers have this many each.
const SESSIONS_MAX: usize = 64;
const SESSIONS_PER_USER_MAX: usize = 16;

/// Number of subscriptions up to which a session can use the reserve, and the largest cost of each in bytes.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 8;
pub(crate) const SUBSCRIPTION_BYTES_MAX: usize = 8 * 1024;

/// Time that a presumed consumer has to subscribe before it can be disconnected in favor of another client.
const SUBSCRIBE_GRACE_MS: u64 = 5_000;

/// Number of the longest queues whose consumers are admitted, and the time for which their names are cached.
const BACKLOGS_MAX: usize = 256;
const BACKLOGS_CACHE_MS: u64 = 1_000;

const SPARE_FILES: usize = 4;

#[derive(Debug, Default)]
pub(crate) struct Reserve {
    /// Number of open operator connections.
    pub(crate) operators: AtomicUsize,
    slots: Mutex<Vec<Slot>>,
    /// Expiry time in milliseconds, and the addresses of the longest queues.
    backlogs: Mutex<(u64, Arc<[String]>)>,
    /// Open only to hold file descriptors for the operator socket.
    spare_files: Mutex<Vec<File>>,
}

#[derive(Debug)]
struct Slot {
    client_id: Arc<str>,
    tenant: TenantId,
    is_admin: bool,
    since_ms: u64,
    /// Keeps the slot occupied during the handshake, before the session exists.
    handshake: Weak<Identity>,
}

impl Reserve {
    /// Returns true if a client may open a new session although memory is exhausted. CONNECT does not say whether a
    /// client is a consumer, so its permissions decide.
    pub(crate) fn admit(&self, hub: &Hub, identity: &Arc<Identity>) -> bool {
        if identity.is_operator {
            return true;
        }
        let is_admin = is_admin(hub, identity);
        if !is_admin && !self.may_drain_backlog(hub, identity) {
            return false;
        }
        let is_admitted = self.take_slot(hub, identity, is_admin, Arc::downgrade(identity));
        if !is_admitted {
            self.disconnect_non_consumers(hub);
        }
        is_admitted
    }

    /// Returns true if a connected client may subscribe although memory is exhausted. Do not hold a session lock.
    pub(crate) fn admit_subscription(&self, hub: &Hub, identity: &Identity, is_to_queue: bool) -> bool {
        let is_admin = is_admin(hub, identity);
        identity.is_operator || (is_admin || is_to_queue) && self.take_slot(hub, identity, is_admin, Weak::new())
    }

    /// Frees the slots of sessions that fit within the limits again. Call this when `identity` has memory available.
    pub(crate) fn release(&self, hub: &Hub, identity: &Identity) {
        self.slots.lock().retain(|slot| hub.plane.budget.is_short() && slot.tenant != identity.tenant());
    }

    fn take_slot(&self, hub: &Hub, identity: &Identity, is_admin: bool, handshake: Weak<Identity>) -> bool {
        let tenant = identity.tenant();
        let mut slots = self.slots.lock();
        slots.retain(|slot| slot.handshake.strong_count() > 0 || hub.registry.get(&slot.client_id).is_some());
        if slots.iter().any(|slot| slot.client_id == identity.client_id) {
            return true;
        }
        let same_kind = || slots.iter().filter(|slot| slot.is_admin == is_admin);
        let fits = same_kind().count() < SESSIONS_MAX
            && same_kind().filter(|slot| slot.tenant == tenant).count() < SESSIONS_PER_USER_MAX;
        if fits {
            let client_id = Arc::clone(&identity.client_id);
            slots.push(Slot { client_id, tenant, is_admin, since_ms: hub.plane.clock.now_ms(), handshake });
        }
        fits
    }

    /// Devices that share a login with the consumers must not occupy the consumers' slots.
    fn disconnect_non_consumers(&self, hub: &Hub) {
        let now_ms = hub.plane.clock.now_ms();
        let is_overdue = |slot: &&Slot| !slot.is_admin && now_ms >= slot.since_ms + SUBSCRIBE_GRACE_MS;
        let overdue: Vec<_> =
            self.slots.lock().iter().filter(is_overdue).filter_map(|slot| hub.registry.get(&slot.client_id)).collect();
        for session in overdue {
            let mut state = session.lock();
            if state.is_connected() && state.consuming.is_none() {
                state.attachment.force_close(ReasonCode::SERVER_BUSY);
                state.attachment.wake();
            }
        }
    }

    fn may_drain_backlog(&self, hub: &Hub, identity: &Identity) -> bool {
        let may_consume = |queue: &String| {
            reading(&*hub.access.decider, identity, queue, hub.settings.address_of(queue), false) == Reading::All
        };
        !identity.is_provisioning() && self.backlogs(hub).iter().any(may_consume)
    }

    /// The result is cached, so that a flood of rejected clients does not scan all queues for each CONNECT.
    fn backlogs(&self, hub: &Hub) -> Arc<[String]> {
        let now_ms = hub.plane.clock.now_ms();
        let mut cache = self.backlogs.lock();
        if now_ms >= cache.0 {
            let mut queues = hub.plane.node.infos();
            queues.retain(|queue| queue.messages > 0);
            queues.sort_unstable_by_key(|queue| Reverse(queue.messages));
            let addresses = queues.into_iter().take(BACKLOGS_MAX).map(|queue| queue_rule_topic(&queue.name)).collect();
            *cache = (now_ms + BACKLOGS_CACHE_MS, addresses);
        }
        Arc::clone(&cache.1)
    }

    /// Sets file descriptors aside, as far as the process has any left.
    pub(crate) fn refill_spare_files(&self) {
        let mut files = self.spare_files.lock();
        let missing = SPARE_FILES - files.len();
        files.extend((0..missing).map_while(|_| File::open("/dev/null").ok()));
    }

    /// Frees one file descriptor. Returns false if no spare is left.
    pub(crate) fn close_spare_file(&self) -> bool {
        self.spare_files.lock().pop().is_some()
    }
}

/// Returns true for an authenticated user who may send commands.
fn is_admin(hub: &Hub, identity: &Identity) -> bool {
    identity.proven().is_some()
        && hub.access.decider.may_publish(identity, "$CONTROL/broker/v1", QoS::AtLeastOnce, false)
}
