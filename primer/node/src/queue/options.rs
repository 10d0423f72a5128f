//! Consumer options, and the credit derived from them.

use std::time::Duration;

use primer_core::{queue::Credit, shares::TenantId};

use crate::{clock::millis, definition::GroupDefinition};

/// Options for creating a consumer.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// use std::time::Duration;
/// use primer::ConsumeOptions;
/// let jobs = node.queue("jobs")?;
/// let long = ConsumeOptions { lease: Some(Duration::from_secs(3600)), ..ConsumeOptions::prefetch(1) };
/// let worker = jobs.group("default")?.consume_with(long)?;
/// assert_eq!(worker.queue(), "jobs");
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConsumeOptions {
    /// Maximum number of unsettled messages, including those in the consumer's buffer. The minimum is 1.
    pub prefetch: u32,
    /// Whether `prefetch` is only an upper bound. If so, the consumer starts with one message and adapts to hold about
    /// one second of work, unless the queue's definition sets a fixed prefetch.
    pub is_adaptive: bool,
    /// True if an adaptive consumer acknowledges each message explicitly. Such a consumer does real work whose duration
    /// can't be predicted from earlier messages, so it holds one message at a time unless the definition sets a
    /// prefetch. For frontends.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    pub is_explicit: bool,
    /// How long the consumer may work on a message before it is redelivered to another consumer. The timer starts once
    /// the consumer has settled all earlier messages. If `None`, the lease from the queue's definition is used, or one
    /// minute if there is none.
    pub lease: Option<Duration>,
    /// Whether the consumer may hold messages for its entire lifetime. Ignored if a lease is set here or in the queue's
    /// definition.
    pub keeps_leases: bool,
    /// Whether the consumer is exclusive. In a cluster, only one node's exclusive consumers receive the group's
    /// messages. Those on other nodes are on standby and take over if that node fails. During a network partition, each
    /// side has an active node.
    pub is_exclusive: bool,
    /// The user whose share is charged if a group is created for this consumer. For frontends.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    pub tenant: TenantId,
}

impl ConsumeOptions {
    /// The lease used if neither the consumer's options nor the queue's definition sets one.
    pub const LEASE: Duration = Duration::from_secs(60);

    /// Creates options with the given prefetch and the queue's lease.
    #[must_use]
    pub const fn prefetch(prefetch: u32) -> Self {
        Self {
            prefetch,
            is_adaptive: false,
            is_explicit: false,
            lease: None,
            keeps_leases: false,
            is_exclusive: false,
            tenant: TenantId::NOBODY,
        }
    }

    /// Computes the credit, given the `lease` and `group` settings from the queue's definition.
    pub(crate) fn credit(self, lease: Option<Duration>, group: GroupDefinition) -> Credit {
        let lease = self.lease.or(lease).or((!self.keeps_leases).then_some(Self::LEASE));
        let is_explicit = self.is_explicit || group.needs_explicit_ack();
        let fixed = group.prefetch.or(is_explicit.then_some(1)).filter(|_| self.is_adaptive);
        Credit {
            messages: fixed.map_or(self.prefetch, |fixed| fixed.min(self.prefetch)),
            is_adaptive: self.is_adaptive && fixed.is_none(),
            lease_ms: lease.map(|lease| millis(lease).max(1)),
        }
    }
}
