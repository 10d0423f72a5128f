//! Aggregates the workers' results for a stage.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;

use super::{Snapshot, seconds};
use crate::{
    client::{Client, ExpectedMessages, PublisherState},
    number::{float, per},
    process::Usage,
    track::{Faults, ReceivedBitmap, Sent},
    worker::Done,
};

/// Result of a stage. Counts and costs cover the measured period; faults cover the whole stage.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) clients: u64,
    pub(crate) seconds: f64,
    /// Seconds until all clients were ready.
    pub(crate) connect_seconds: f64,
    pub(crate) sent: u64,
    pub(crate) acknowledged: u64,
    pub(crate) received: u64,
    pub(crate) before: Option<Usage>,
    pub(crate) after: Option<Usage>,
    /// Resource usage at the moment all clients were ready.
    pub(crate) connected: Option<Usage>,
    pub(crate) latencies: Histogram<u64>,
    pub(crate) acknowledgements: Histogram<u64>,
    pub(crate) faults: Faults,
    /// Messages that the broker acknowledged or rejected, by publisher. These are always the earliest messages sent.
    pub(crate) answered: Vec<Sent>,
    pub(crate) refused: u64,
    pub(crate) unacknowledged: u64,
    pub(crate) unsent: u64,
    pub(crate) foreign: u64,
    pub(crate) errors: Vec<(String, u64)>,
}

/// Measurements taken by the coordinator.
#[derive(Debug, Clone, Copy)]
pub(super) struct StageMeasurements {
    pub(super) connected: Option<Usage>,
    pub(super) first: Snapshot,
    pub(super) last: Snapshot,
}

/// Aggregates the workers' results. `sent_before` holds the messages that an earlier stage published to this stage's
/// subscribers.
pub(super) fn sum_up(
    run: u32,
    done: Vec<Done>,
    seen: StageMeasurements,
    sent_before: Vec<Sent>,
    connect_seconds: f64,
) -> Outcome {
    let StageMeasurements { connected, first, last } = seen;
    let clients = || done.iter().flat_map(|done| &done.clients);
    let mut outcome = Outcome {
        clients: clients().count() as u64,
        seconds: seconds(first.at_ns, last.at_ns),
        connect_seconds,
        sent: last.sent - first.sent,
        acknowledged: last.acknowledged - first.acknowledged,
        received: last.received - first.received,
        before: first.usage,
        after: last.usage,
        connected,
        latencies: Histogram::new(3).expect("three digits is a valid histogram precision"),
        acknowledgements: Histogram::new(3).expect("three digits is a valid histogram precision"),
        faults: faults(run, &done, sent_before),
        answered: answered(&done),
        refused: 0,
        unacknowledged: clients().filter_map(|client| Some(client.publishing.as_ref()?.unacknowledged() as u64)).sum(),
        unsent: 0,
        foreign: 0,
        errors: Vec::new(),
    };
    let mut errors = BTreeMap::new();
    for Done { tally, .. } in done {
        let added = outcome.latencies.add(&tally.latencies.histogram);
        let added = added.and_then(|()| outcome.acknowledgements.add(&tally.acknowledgements.histogram));
        debug_assert!(added.is_ok(), "merging into an unbounded histogram cannot fail");
        outcome.refused += tally.refused;
        outcome.unsent = outcome.unsent.saturating_add(tally.unsent);
        outcome.foreign += tally.foreign;
        for (error, clients) in tally.errors {
            *errors.entry(error).or_default() += clients;
        }
    }
    outcome.errors = errors.into_iter().collect();
    outcome
}

fn faults(run: u32, done: &[Done], sent_before: Vec<Sent>) -> Faults {
    let clients = || done.iter().flat_map(|done| &done.clients);
    let mut sent_by = sent_before;
    for (at, sent) in clients().filter_map(publisher_sent_count) {
        sent_by.resize(sent_by.len().max(at + 1), Sent::default());
        sent_by[at] = sent;
    }
    let mut faults = Faults::default();
    clients().for_each(|client| faults.add(client.receiving.faults(run, &sent_by)));
    if clients().any(|client| matches!(client.plan.expects, ExpectedMessages::Part(_))) {
        // All group members run on the same worker.
        let parts = done.iter().map(|done| &done.tally.parts).find(|parts| !parts.is_empty());
        let nothing = ReceivedBitmap::default();
        for (at, sent) in sent_by.iter().enumerate() {
            let bits = parts.and_then(|parts| parts.get(at)).unwrap_or(&nothing);
            let found = bits.faults(sent.messages);
            faults.add(Faults { lost: found.lost.saturating_sub(sent.refused), ..found });
        }
    }
    faults
}

/// Returns the answered messages by publisher. Acknowledgments arrive in order (MQTT 4.6), so any unanswered messages
/// were sent last.
fn answered(done: &[Done]) -> Vec<Sent> {
    let mut by_publisher = Vec::new();
    for client in done.iter().flat_map(|done| &done.clients) {
        if let (Some((at, sent)), Some(publishing)) = (publisher_sent_count(client), &client.publishing) {
            by_publisher.resize(by_publisher.len().max(at + 1), Sent::default());
            by_publisher[at] = Sent { messages: sent.messages - publishing.unacknowledged() as u64, ..sent };
        }
    }
    by_publisher
}

/// Returns a publisher's index in the run and the messages it has sent.
fn publisher_sent_count(client: &Client) -> Option<(usize, Sent)> {
    let publisher = client.plan.publish.as_ref()?.publisher;
    Some((publisher as usize, client.publishing.as_ref().map(PublisherState::sent)?))
}

impl Outcome {
    pub(crate) fn acknowledged_per_second(&self) -> f64 {
        per(float(self.acknowledged), self.seconds)
    }

    /// Returns the broker's CPU seconds per million acknowledged messages.
    pub(crate) fn cpu_seconds_per_million(&self) -> Option<f64> {
        let before = self.before?;
        let after = self.after?;
        // One nanosecond per message equals one millisecond per million messages.
        let ns = after.cpu_ns.saturating_sub(before.cpu_ns);
        Some(per(float(ns) / 1e3, float(self.acknowledged)))
    }
}

#[cfg(test)]
impl Outcome {
    /// Returns the result of an empty stage.
    pub(crate) fn empty() -> Self {
        let nothing = Snapshot { at_ns: 0, sent: 0, acknowledged: 0, refused: 0, received: 0, usage: None };
        sum_up(0, Vec::new(), StageMeasurements { connected: None, first: nothing, last: nothing }, Vec::new(), 0.0)
    }
}
