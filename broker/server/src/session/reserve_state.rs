//! The state of the overload reserve. [`reserve`](super::reserve) decides who may use it.

use std::{
    collections::BTreeSet,
    fs::File,
    sync::{Arc, Weak, atomic::AtomicUsize},
};

use parking_lot::Mutex;
use primer_core::shares::TenantId;

use crate::access::Identity;

/// Number of operator socket connections that are exempt from connection limits.
pub(crate) const OPERATOR_CONNECTIONS: usize = 16;

/// Spare file descriptors, and how many of them the HTTP server must leave for the operator socket.
const SPARE_FILES: usize = 8;
pub(crate) const OPERATOR_FILES: usize = 4;

/// Addresses of non-empty queues, and filters of share groups that have pending messages.
pub(super) type Backlogs = BTreeSet<String>;

#[derive(Debug, Default)]
pub(crate) struct OverloadReserve {
    /// Number of open [`OPERATOR_CONNECTIONS`].
    pub(crate) operators: AtomicUsize,
    /// Number of open remote administrator connections beyond the limits.
    pub(crate) administrators: AtomicUsize,
    /// Oldest first. Locked before any session.
    pub(super) slots: Mutex<Vec<ReserveSlot>>,
    /// Cached list, with its expiry time in milliseconds.
    pub(super) backlogs: Mutex<(u64, Arc<Backlogs>)>,
    /// Open only to hold file descriptors for the operator socket and the HTTP server.
    spare_files: Mutex<Vec<File>>,
}

#[derive(Debug)]
pub(super) struct ReserveSlot {
    pub(super) client_id: Arc<str>,
    pub(super) tenant: TenantId,
    pub(super) is_admin: bool,
    /// Subscriptions that were accepted because of this slot.
    pub(super) filters: Vec<Box<str>>,
    /// True if any of them is not a queue subscription, so messages are stored in the session itself.
    pub(super) is_subscriber: bool,
    /// Keeps the slot occupied during the handshake, before the session exists.
    pub(super) handshake: Weak<Identity>,
}

impl OverloadReserve {
    /// Sets aside spare file descriptors, if the process has any left.
    pub(crate) fn refill_spare_files(&self) {
        let mut files = self.spare_files.lock();
        let missing = SPARE_FILES - files.len();
        files.extend((0..missing).map_while(|_| File::open("/dev/null").ok()));
    }

    /// Frees one file descriptor. Returns false if no more than `keep` spares are left.
    pub(crate) fn close_spare_file(&self, keep: usize) -> bool {
        let mut files = self.spare_files.lock();
        files.len() > keep && files.pop().is_some()
    }
}

impl ReserveSlot {
    pub(super) fn has_filter(&self, filter: &str) -> bool {
        self.filters.iter().any(|known| **known == *filter)
    }
}
