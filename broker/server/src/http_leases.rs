//! Leases for connectionless workers that pull messages over HTTP. The node that served a pull holds its leases. Each
//! token identifies that node, so the worker can respond to any node.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use parking_lot::Mutex;
use primer::{
    NodeId,
    frontend::delivery::{Lease, WorkerAnswer},
};
use primer_core::queue::Verdict;
use primer_diagnostic::Hint;
use serde::{Deserialize, Serialize};

use crate::limits::{PULL_KEPT_LEASES, PULLS_OPEN_MAX};

/// A node's open pulls, keyed by random ID.
#[derive(Debug, Default)]
pub(crate) struct OpenPulls(Mutex<HashMap<u64, OpenPull>>);

#[derive(Debug)]
struct OpenPull {
    owner: String,
    /// Unacknowledged messages, keyed by their index in the pull.
    leases: BTreeMap<usize, Lease>,
    /// How long the pull is kept after its last response.
    kept_ms: u64,
    forget_at_ms: u64,
}

/// A worker's response to one pulled message, to be routed to the node that served the pull.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PullAnswer {
    pub(crate) token: String,
    /// Name of the worker.
    pub(crate) owner: String,
    pub(crate) answer: WorkerAnswer,
}

/// An error from a pull, or from responding to one of its messages. No message was changed unless the variant says
/// otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PullError {
    /// Too many pulls are awaiting acknowledgement.
    #[error("too many unacknowledged pull requests (limit {PULLS_OPEN_MAX})")]
    TooMany,
    /// The caller has no lease with this token.
    #[error(
        "lease not found: the message was already acknowledged, its lease expired, or it was redelivered to another \
         worker"
    )]
    NoLease,
    /// The node that served the pull is not responding. The response may still reach it.
    #[error("node holding the lease is unreachable; the message will be redelivered unless the node recovers in time")]
    Unreachable,
}

impl Hint for PullError {
    fn hint(&self) -> Option<String> {
        let hint = "acknowledge the pulled messages, or retry after their leases expire";
        (*self == Self::TooMany).then(|| hint.to_owned())
    }
}

/// A parsed token. The format is `NODE-PULL-PLACE`, with each part in hexadecimal.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseToken {
    pub(crate) node: NodeId,
    pull: u64,
    place: usize,
}

impl LeaseToken {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let numbers: Option<Vec<u64>> = text.split('-').map(|part| u64::from_str_radix(part, 16).ok()).collect();
        let [node, pull, place] = numbers?.try_into().ok()?;
        Some(Self { node: NodeId(node), pull, place: place.try_into().ok()? })
    }
}

impl OpenPulls {
    /// Stores a pull's leases, each valid for `lease`, and returns their tokens.
    pub(crate) fn add(
        &self,
        now_ms: u64,
        node: NodeId,
        owner: &str,
        leases: Vec<Lease>,
        lease: Duration,
    ) -> Result<Vec<String>, PullError> {
        if leases.is_empty() {
            return Ok(Vec::new());
        }
        let mut pulls = self.0.lock();
        let mut secret = [0; 8];
        let number = primer::frontend::system::fill_secret(&mut secret).ok().map(|()| u64::from_le_bytes(secret));
        let number = number.filter(|number| pulls.len() < PULLS_OPEN_MAX && !pulls.contains_key(number));
        let Some(number) = number else {
            drop(pulls);
            end_all(leases, Verdict::Release);
            return Err(PullError::TooMany);
        };
        let tokens = (0..leases.len()).map(|place| format!("{:x}-{number:x}-{place:x}", node.0)).collect();
        let kept_ms = millis(lease).saturating_mul(PULL_KEPT_LEASES);
        let leases = leases.into_iter().enumerate().collect();
        let forget_at_ms = now_ms.saturating_add(kept_ms);
        pulls.insert(number, OpenPull { owner: owner.to_owned(), leases, kept_ms, forget_at_ms });
        Ok(tokens)
    }

    /// Applies a worker's response to a pull served by this node.
    pub(crate) fn answer(
        &self,
        now_ms: u64,
        PullAnswer { token, owner, answer }: &PullAnswer,
    ) -> Result<(), PullError> {
        let token = LeaseToken::parse(token).ok_or(PullError::NoLease)?;
        let mut pulls = self.0.lock();
        let pull = pulls.get_mut(&token.pull).filter(|pull| pull.owner == *owner).ok_or(PullError::NoLease)?;
        let answered = pull.leases.get_mut(&token.place).ok_or(PullError::NoLease)?.answer(answer);
        let extra_ms = if let WorkerAnswer::Extend(Some(time)) = answer { millis(*time) } else { 0 };
        pull.forget_at_ms = pull.forget_at_ms.max(now_ms.saturating_add(extra_ms).saturating_add(pull.kept_ms));
        if answer.is_final() {
            pull.leases.remove(&token.place);
        }
        if pull.leases.is_empty() {
            pulls.remove(&token.pull);
        }
        answered.map_err(|_| PullError::NoLease)
    }

    /// Discards pulls that, as of `now_ms`, have had no response for several lease durations.
    pub(crate) fn forget(&self, now_ms: u64) {
        let old: Vec<(u64, OpenPull)> = self.0.lock().extract_if(|_, pull| pull.forget_at_ms <= now_ms).collect();
        end_all(old.into_iter().flat_map(|(_, pull)| pull.leases.into_values()), Verdict::Abandon);
    }
}

fn end_all(leases: impl IntoIterator<Item = Lease>, verdict: Verdict) {
    for mut lease in leases {
        // The lease may already have ended.
        let _ = lease.end(verdict, None);
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
