//! Leases for frontends: the right to settle a queue or log delivery, and workers' textual responses.

use std::{collections::HashSet, str::FromStr, time::Duration};

use primer_core::{
    commit::Refused,
    quantity,
    queue::{Attempts, Verdict},
};
use serde::{Deserialize, Serialize};

use crate::{
    clock::millis,
    log::{LogDelivery, LogLease},
    queue::{Delivery, LeaseOver, QueueLease},
};

/// The right to settle one delivery, without the message itself. Dropping a lease has the same effect as dropping its
/// delivery.
#[derive(Debug)]
pub struct Lease(LeaseSource);

#[derive(Debug)]
enum LeaseSource {
    Queue(QueueLease),
    Log(LogLease),
}

/// A worker's response to a delivery.
///
/// ```
/// use std::time::Duration;
/// use primer::frontend::delivery::WorkerAnswer;
/// assert_eq!("ack".parse(), Ok(WorkerAnswer::Ack));
/// assert_eq!("nack 30s".parse(), Ok(WorkerAnswer::Nack(Some(Duration::from_secs(30)))));
/// assert_eq!("reject no such printer".parse(), Ok(WorkerAnswer::Reject("no such printer".to_owned())));
/// assert_eq!("Extend\n".parse(), Ok(WorkerAnswer::Extend(None)));
/// assert!("ack 1".parse::<WorkerAnswer>().is_err() && "".parse::<WorkerAnswer>().is_err());
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerAnswer {
    /// `ack`: the message was processed.
    Ack,
    /// `nack` or `nack TIME`: the attempt failed. The message is redelivered after the given time, or after the retry
    /// delay.
    Nack(Option<Duration>),
    /// `reject` or `reject REASON`: the message is dead-lettered.
    Reject(String),
    /// `extend` or `extend TIME`: the lease expires after the given time from now, or after its default duration.
    Extend(Option<Duration>),
}

/// A batch of acknowledgments that arrived together, so that they cost a queue only one turn.
#[derive(Debug, Default)]
pub struct Acknowledgements(Vec<QueueLease>);

impl Acknowledgements {
    /// Adds a message's acknowledgment, which takes effect no later than [`send`](Self::send).
    #[inline]
    pub fn add(&mut self, lease: Lease) {
        match lease.0 {
            LeaseSource::Queue(lease) => self.0.push(lease),
            LeaseSource::Log(mut lease) => {
                // If the verdict is lost, the record is redelivered.
                let _ = lease.end(Verdict::Ack, None);
            }
        }
    }

    /// Passes the acknowledgments to their queues. Returns the number of leases that had already ended.
    pub fn send(&mut self) -> usize {
        QueueLease::ack_all(&mut std::mem::take(&mut self.0))
    }
}

impl Lease {
    /// Renews each consumer's first lease, because the messages have only been waiting so far.
    pub fn renew_first<'l>(waiting: impl IntoIterator<Item = &'l Self>) {
        let mut consumers = HashSet::new();
        for lease in waiting {
            // The lease may have ended in the meantime.
            let _ = match &lease.0 {
                LeaseSource::Queue(lease) if consumers.insert(lease.consumer_key()) => lease.extend(None),
                LeaseSource::Log(lease) if consumers.insert(lease.consumer_key()) => lease.extend(None),
                _ => Ok(()),
            };
        }
    }

    /// Returns true if the group dispatched the message in isolation, to find out whether it causes the failures.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        match &self.0 {
            LeaseSource::Queue(lease) => lease.attempts.is_suspect() && lease.has_delivery_limit(),
            LeaseSource::Log(_) => self.attempts().is_suspect(),
        }
    }

    /// Ends the lease. `why` is the rejection reason to record in the dead letter.
    ///
    /// # Errors
    /// Fails if this node knows that the lease has already ended.
    pub fn end(&mut self, verdict: Verdict, why: Option<&str>) -> Result<(), LeaseOver> {
        let why = why.filter(|why| !why.is_empty());
        match &mut self.0 {
            LeaseSource::Queue(lease) => lease.end(verdict, why.map(Box::from)).map(drop),
            LeaseSource::Log(lease) => lease.end(verdict, why),
        }
    }

    /// Applies a worker's response. Every response except [`WorkerAnswer::Extend`] ends the lease.
    ///
    /// # Errors
    /// Fails if this node knows that the lease has already ended.
    pub fn answer(&mut self, answer: &WorkerAnswer) -> Result<(), LeaseOver> {
        match (answer, &self.0) {
            (WorkerAnswer::Ack, _) => self.end(Verdict::Ack, None),
            (WorkerAnswer::Nack(delay), _) => self.end(Verdict::Nack { delay_ms: delay.map(millis) }, None),
            (WorkerAnswer::Reject(why), _) => self.end(Verdict::Reject, Some(why)),
            (WorkerAnswer::Extend(time), LeaseSource::Queue(lease)) => lease.extend(*time),
            (WorkerAnswer::Extend(time), LeaseSource::Log(lease)) => lease.extend(*time),
        }
    }

    /// Returns the earlier attempts to deliver the message to its group.
    #[must_use]
    pub const fn attempts(&self) -> Attempts {
        match &self.0 {
            LeaseSource::Queue(lease) => lease.attempts,
            LeaseSource::Log(lease) => lease.attempts,
        }
    }
}

impl From<Delivery> for Lease {
    fn from(delivery: Delivery) -> Self {
        Self(LeaseSource::Queue(delivery.into_lease()))
    }
}

impl From<LogDelivery> for Lease {
    fn from(delivery: LogDelivery) -> Self {
        Self(LeaseSource::Log(delivery.into_lease()))
    }
}

impl WorkerAnswer {
    /// Returns true if this response settles its delivery.
    #[must_use]
    pub const fn is_final(&self) -> bool {
        !matches!(self, Self::Extend(_))
    }
}

impl FromStr for WorkerAnswer {
    type Err = Refused;

    fn from_str(text: &str) -> Result<Self, Refused> {
        let text = text.trim();
        let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
        let rest = rest.trim_start();
        let time = || if rest.is_empty() { Ok(None) } else { quantity::time(rest).map(Some) };
        match word.to_ascii_lowercase().as_str() {
            "ack" if rest.is_empty() => Ok(Self::Ack),
            "nack" => time().map(Self::Nack).map_err(|_| Refused::InvalidAnswer),
            "reject" => Ok(Self::Reject(rest.to_owned())),
            "extend" => time().map(Self::Extend).map_err(|_| Refused::InvalidAnswer),
            _ => Err(Refused::InvalidAnswer),
        }
    }
}
