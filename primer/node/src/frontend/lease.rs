//! Leases for frontends: the right to settle a delivery of a queue or of a log, and the answers of workers in words.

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

/// Right to settle one delivery. Holds no message. A lease that is dropped has the effect of a dropped delivery.
#[derive(Debug)]
pub struct Lease(Source);

#[derive(Debug)]
enum Source {
    Queue(QueueLease),
    Log(LogLease),
}

/// Answer of a worker to a delivery.
///
/// ```
/// use std::time::Duration;
/// use primer::internal::frontend::WorkerAnswer;
/// assert_eq!("ack".parse(), Ok(WorkerAnswer::Ack));
/// assert_eq!("nack 30s".parse(), Ok(WorkerAnswer::Nack(Some(Duration::from_secs(30)))));
/// assert_eq!("reject no such printer".parse(), Ok(WorkerAnswer::Reject("no such printer".to_owned())));
/// assert_eq!("Extend\n".parse(), Ok(WorkerAnswer::Extend(None)));
/// assert!("ack 1".parse::<WorkerAnswer>().is_err() && "".parse::<WorkerAnswer>().is_err());
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerAnswer {
    /// `ack`: the message is handled.
    Ack,
    /// `nack` or `nack TIME`: the attempt has failed. The message comes again after the time, or the retry delay.
    Nack(Option<Duration>),
    /// `reject` or `reject REASON`: the message goes to the dead letters.
    Reject(String),
    /// `extend` or `extend TIME`: the lease ends this time from now, or after its usual duration.
    Extend(Option<Duration>),
}

/// Acknowledgements that arrive together, and cost a queue only one turn.
#[derive(Debug, Default)]
pub struct Acknowledgements(Vec<QueueLease>);

impl Acknowledgements {
    /// Adds the acknowledgement of a message, which counts at the latest after [`send`](Self::send).
    #[inline]
    pub fn add(&mut self, lease: Lease) {
        match lease.0 {
            Source::Queue(lease) => self.0.push(lease),
            Source::Log(mut lease) => {
                // If the verdict is lost, the record comes again.
                let _ = lease.end(Verdict::Ack, None);
            }
        }
    }

    /// Passes the acknowledgements to their queues. Returns the number of leases that were over.
    pub fn send(&mut self) -> usize {
        QueueLease::ack_all(&mut std::mem::take(&mut self.0))
    }
}

impl Lease {
    /// Renews the first lease of each consumer, because the messages have only waited so far.
    pub fn renew_first<'l>(waiting: impl IntoIterator<Item = &'l Self>) {
        let mut consumers = HashSet::new();
        for lease in waiting {
            // The lease may have ended meanwhile.
            let _ = match &lease.0 {
                Source::Queue(lease) if consumers.insert(lease.consumer_key()) => lease.extend(None),
                Source::Log(lease) if consumers.insert(lease.consumer_key()) => lease.extend(None),
                _ => Ok(()),
            };
        }
    }

    /// Returns true if the group has dispatched the message alone, to find out whether the message is to blame.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        match &self.0 {
            Source::Queue(lease) => lease.attempts.is_suspect() && lease.has_limit(),
            Source::Log(_) => self.attempts().is_suspect(),
        }
    }

    /// Ends the lease. `why` is the reason of a rejection, for the dead letter.
    ///
    /// # Errors
    /// Fails if the lease is over, as far as this node knows.
    pub fn end(&mut self, verdict: Verdict, why: Option<&str>) -> Result<(), LeaseOver> {
        let why = why.filter(|why| !why.is_empty());
        match &mut self.0 {
            Source::Queue(lease) => lease.end(verdict, why.map(Box::from)).map(drop),
            Source::Log(lease) => lease.end(verdict, why),
        }
    }

    /// Carries out the answer of a worker. Every answer but [`WorkerAnswer::Extend`] ends the lease.
    ///
    /// # Errors
    /// Fails if the lease is over, as far as this node knows.
    pub fn answer(&mut self, answer: &WorkerAnswer) -> Result<(), LeaseOver> {
        match (answer, &self.0) {
            (WorkerAnswer::Ack, _) => self.end(Verdict::Ack, None),
            (WorkerAnswer::Nack(delay), _) => self.end(Verdict::Nack { delay_ms: delay.map(millis) }, None),
            (WorkerAnswer::Reject(why), _) => self.end(Verdict::Reject, Some(why)),
            (WorkerAnswer::Extend(time), Source::Queue(lease)) => lease.extend(*time),
            (WorkerAnswer::Extend(time), Source::Log(lease)) => lease.extend(*time),
        }
    }

    /// Returns the earlier deliveries of the message to its group.
    #[must_use]
    pub const fn attempts(&self) -> Attempts {
        match &self.0 {
            Source::Queue(lease) => lease.attempts,
            Source::Log(lease) => lease.attempts,
        }
    }
}

impl From<Delivery> for Lease {
    fn from(delivery: Delivery) -> Self {
        Self(Source::Queue(delivery.into_lease()))
    }
}

impl From<LogDelivery> for Lease {
    fn from(delivery: LogDelivery) -> Self {
        Self(Source::Log(delivery.into_lease()))
    }
}

impl WorkerAnswer {
    /// Returns true if the answer is the last one for its delivery.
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
