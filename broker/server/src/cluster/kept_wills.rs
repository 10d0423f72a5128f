//! List of the wills that are published, and stay in their rows until they are confirmed (docs/decisions/0066).

use std::{collections::BTreeMap, sync::Arc};

use primer::{
    cluster::{Confirmation, Stamp, replica::claim},
    journal::CommitId,
};

/// Will that is published, and not confirmed yet.
#[derive(Debug)]
pub(super) struct KeptWill {
    pub(super) client_id: Arc<str>,
    /// Stamp of the row at the time of the publish.
    pub(super) stamp: Stamp,
    /// Answers of the other nodes.
    pub(super) confirmations: Vec<Arc<Confirmation>>,
    /// Commit with the will's own record. If it fails, the will is published again.
    pub(super) own_commit: Option<CommitId>,
    /// Commit that makes the will durable at the local destinations; `None` if none is awaited.
    pub(super) commit: Option<CommitId>,
}

/// Kept wills by client identifier and claim, so that a later connection of the client is not affected.
#[derive(Debug, Default)]
pub(super) struct KeptWills(BTreeMap<(Arc<str>, Stamp), KeptWill>);

impl KeptWills {
    /// Adds a will, which replaces an earlier attempt to publish it.
    pub(super) fn insert(&mut self, will: KeptWill) {
        self.0.insert((Arc::clone(&will.client_id), claim::of(will.stamp)), will);
    }

    /// Returns true if the row with this stamp keeps a published will.
    pub(super) fn contains(&self, client_id: &str, stamp: Stamp) -> bool {
        !self.is_empty() && self.0.contains_key(&(client_id.into(), claim::of(stamp)))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes and returns the wills that wait no longer.
    pub(super) fn take_if(&mut self, is_over: impl Fn(&KeptWill) -> bool) -> Vec<KeptWill> {
        self.0.extract_if(.., |_, will| is_over(will)).map(|(_, will)| will).collect()
    }
}
