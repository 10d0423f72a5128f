//! Per-worker counters for messages, latencies and errors.

use std::{collections::BTreeMap, sync::Arc};

use hdrhistogram::Histogram;

use crate::{flow::Flow, track::ReceivedBitmap};

/// Largest latency recorded exactly: ten minutes, in nanoseconds.
const LATENCY_NS_MAX: u64 = 600_000_000_000;

/// Latencies of messages that were due during the measured period.
#[derive(Debug)]
pub(crate) struct Latencies {
    pub(crate) histogram: Histogram<u64>,
    from_ns: u64,
    to_ns: u64,
}

impl Latencies {
    fn new() -> Self {
        let histogram = Histogram::new_with_bounds(1, LATENCY_NS_MAX, 3).expect("the histogram bounds are valid");
        Self { histogram, from_ns: u64::MAX, to_ns: u64::MAX }
    }

    /// Sets the measured period. Only messages due within it are recorded.
    pub(crate) const fn measure(&mut self, from_ns: u64, to_ns: u64) {
        self.from_ns = from_ns;
        self.to_ns = to_ns;
    }

    #[inline]
    pub(crate) fn record(&mut self, due_ns: u64, now_ns: u64) {
        if due_ns >= self.from_ns && due_ns < self.to_ns {
            self.histogram.saturating_record(now_ns.saturating_sub(due_ns).max(1));
        }
    }
}

/// One worker's counters.
#[derive(Debug)]
pub(crate) struct Tally {
    pub(crate) run: u32,
    pub(crate) sent: u64,
    pub(crate) acknowledged: u64,
    /// Publishes that the broker rejected.
    pub(crate) refused: u64,
    /// Messages from this run, excluding duplicates.
    pub(crate) received: u64,
    /// Messages from outside this run.
    pub(crate) foreign: u64,
    /// Open loop: messages that are due but cannot be sent yet.
    pub(crate) late: u64,
    /// Open loop: messages that were due but never sent.
    pub(crate) unsent: u64,
    /// Publishers whose final PINGREQ was answered, or whose connection was lost.
    pub(crate) drained: u64,
    pub(crate) latencies: Latencies,
    pub(crate) acknowledgements: Latencies,
    /// Client errors, each with the number of clients affected.
    pub(crate) errors: BTreeMap<String, u64>,
    /// Messages received by share groups, by publisher.
    pub(crate) parts: Vec<ReceivedBitmap>,
    /// Publishers that can resume, as (worker, client).
    pub(crate) resumed: Vec<(usize, usize)>,
    flows: Arc<[Option<Arc<Flow>>]>,
}

impl Tally {
    pub(crate) fn new(run: u32, flows: Arc<[Option<Arc<Flow>>]>) -> Self {
        Self {
            run,
            sent: 0,
            acknowledged: 0,
            refused: 0,
            received: 0,
            foreign: 0,
            late: 0,
            unsent: 0,
            drained: 0,
            latencies: Latencies::new(),
            acknowledgements: Latencies::new(),
            errors: BTreeMap::new(),
            parts: Vec::new(),
            resumed: Vec::new(),
            flows,
        }
    }

    /// Records deliveries of a publisher's messages, and queues the publisher if it can resume.
    pub(crate) fn delivered(&mut self, publisher: u32, messages: u64) {
        if let Some(Some(flow)) = self.flows.get(publisher as usize)
            && flow.delivered(messages)
        {
            self.resumed.push((flow.worker, flow.client));
        }
    }

    /// Records a message received by a share group member. Returns true if the group has not seen it before.
    pub(crate) fn record_shared_delivery(&mut self, publisher: u32, sequence: u64) -> bool {
        let at = publisher as usize;
        if at >= self.parts.len() {
            self.parts.resize(at + 1, ReceivedBitmap::default());
        }
        self.parts[at].note(sequence)
    }

    pub(crate) fn fault(&mut self, what: &str) {
        *self.errors.entry(what.to_owned()).or_default() += 1;
    }
}
