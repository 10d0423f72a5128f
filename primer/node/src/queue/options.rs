//! Options of a consumer, and the credit that follows from them.

use std::time::Duration;

use primer_core::{queue::Credit, shares::TenantId};

use crate::{clock::millis, definition::GroupDefinition};

/// Options of a consumer.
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
    /// Maximum number of unsettled messages, including those in the consumer's buffer; at least 1.
    pub prefetch: u32,
    /// True if `prefetch` is only the upper bound. The consumer then begins with one message and holds about a second
    /// of its work, unless the definition fixes the number.
    pub is_adaptive: bool,
    /// True if an adaptive consumer answers each message explicitly. Such a worker does real work, whose time no
    /// earlier message predicts, so it holds one message unless the definition has a number. For frontends.
    ///
    /// Not public API: see [`internal`](crate::internal).
    #[doc(hidden)]
    pub is_explicit: bool,
    /// Time for which the consumer may work on a message before another consumer gets it. The time begins when the
    /// consumer has settled all earlier messages. `None` for the lease in the definition, or else one minute.
    pub lease: Option<Duration>,
    /// True if the consumer may hold messages for as long as it exists, unless this struct or the queue's definition
    /// sets a lease.
    pub keeps_leases: bool,
    /// True if, in a cluster, only the exclusive consumers of one node get the messages of the group. Those at other
    /// nodes stand by, and take over when that node is lost. Each side of a network partition has an active node.
    pub is_exclusive: bool,
    /// User in whose share a group counts that is created for the consumer. For frontends.
    ///
    /// Not public API: see [`internal`](crate::internal).
    #[doc(hidden)]
    pub tenant: TenantId,
}

impl ConsumeOptions {
    /// Lease of a consumer if neither its options nor the definition have one.
    pub const LEASE: Duration = Duration::from_secs(60);

    /// Returns options for `prefetch` messages at a time, with the queue's lease.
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

    /// Returns the credit under a definition, of which `lease` and `group` are parts.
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
