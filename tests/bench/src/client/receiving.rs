//! The subscribing half of a client: reads stamps, checks sequence numbers and records latencies.

use hashbrown::HashMap;
use primer_mqtt::codec::packet::{Publish, QoS};

use super::ExpectedMessages;
use crate::{
    stamp::Stamp,
    tally::Tally,
    track::{Faults, Sent, SequenceTracker},
};

/// Identifies a publisher by run number and publisher index.
type From = (u32, u32);

#[derive(Debug)]
pub(crate) struct SubscriberState {
    expects: ExpectedMessages,
    /// QoS at which this run's messages must arrive.
    qos: QoS,
    tracks: Vec<SequenceTracker>,
    by_from: HashMap<From, usize>,
    /// Publisher of the last message, cached because consecutive messages usually come from the same one.
    last: Option<(From, usize)>,
    /// A publisher and the number of its deliveries not yet reported.
    batch: (u32, u64),
}

impl SubscriberState {
    pub(crate) fn new(expects: &ExpectedMessages, qos: QoS) -> Self {
        Self { expects: expects.clone(), qos, tracks: Vec::new(), by_from: HashMap::new(), last: None, batch: (0, 0) }
    }

    /// Processes a received message.
    ///
    /// # Errors
    /// Fails if the message belongs to this run but is not meant for this client, or has the wrong QoS.
    #[inline]
    pub(super) fn take(&mut self, publish: &Publish<'_>, now_ns: u64, tally: &mut Tally) -> Result<(), String> {
        let stamp = Stamp::read(publish.payload);
        if matches!(self.expects, ExpectedMessages::Others) {
            self.record_external_message(stamp, now_ns, tally);
            return Ok(());
        }
        let Some(stamp) = stamp.filter(|stamp| stamp.run == tally.run) else {
            tally.foreign += 1;
            return Ok(());
        };
        if publish.qos != self.qos {
            let is = publish.qos as u8;
            let was = self.qos as u8;
            return Err(format!("the broker delivered a message at QoS {is}, expected QoS {was}"));
        }
        let publisher = stamp.publisher;
        let (is_new, progress) = match &self.expects {
            ExpectedMessages::All(publishers) if publishers.contains(&publisher) => {
                let track = self.track((stamp.run, publisher), 0);
                let before = track.next();
                (track.note(stamp.sequence), track.next() - before)
            }
            ExpectedMessages::Part(publishers) if publishers.contains(&publisher) => {
                let is_new = tally.record_shared_delivery(publisher, stamp.sequence);
                if is_new {
                    self.track((stamp.run, publisher), 0).record_increasing(stamp.sequence);
                }
                (is_new, u64::from(is_new))
            }
            _ => return Err("the broker delivered a message that this client did not subscribe to".to_owned()),
        };
        if is_new {
            tally.received += 1;
            tally.latencies.record(stamp.due_ns, now_ns);
        }
        if self.batch.0 != publisher {
            self.end_batch(tally);
            self.batch.0 = publisher;
        }
        self.batch.1 = self.batch.1.saturating_add(progress);
        Ok(())
    }

    fn record_external_message(&mut self, stamp: Option<Stamp>, now_ns: u64, tally: &mut Tally) {
        let Some(stamp) = stamp else {
            tally.received += 1; // a program without stamps: nothing to check
            return;
        };
        if self.track((stamp.run, stamp.publisher), stamp.sequence).note(stamp.sequence) {
            tally.received += 1;
            tally.latencies.record(stamp.due_ns, now_ns);
        }
    }

    /// Reports the received messages to the publisher.
    #[inline]
    pub(super) fn end_batch(&mut self, tally: &mut Tally) {
        if self.batch.1 > 0 {
            tally.delivered(self.batch.0, std::mem::take(&mut self.batch.1));
        }
    }

    /// Computes the delivery faults from what each publisher sent. Rejected messages are not counted as lost.
    pub(crate) fn faults(&self, run: u32, sent: &[Sent]) -> Faults {
        let mut faults = Faults::default();
        match &self.expects {
            ExpectedMessages::Nothing => {}
            ExpectedMessages::All(publishers) => {
                for publisher in publishers.clone() {
                    let sent = sent.get(publisher as usize).copied().unwrap_or_default();
                    let track = self.by_from.get(&(run, publisher)).and_then(|at| self.tracks.get(*at));
                    let nothing = SequenceTracker::default();
                    let found = track.unwrap_or(&nothing).faults(Some(sent.messages));
                    faults.add(Faults { lost: found.lost.saturating_sub(sent.refused), ..found });
                }
            }
            ExpectedMessages::Part(_) => {
                for track in &self.tracks {
                    faults.add(Faults { lost: 0, ..track.faults(None) });
                }
            }
            ExpectedMessages::Others => self.tracks.iter().for_each(|track| faults.add(track.faults(None))),
        }
        faults
    }

    #[inline]
    fn track(&mut self, from: From, first: u64) -> &mut SequenceTracker {
        let at = match self.last {
            Some((last, at)) if last == from => at,
            _ => {
                let at = *self.by_from.entry(from).or_insert_with(|| {
                    self.tracks.push(SequenceTracker::from(first));
                    self.tracks.len() - 1
                });
                self.last = Some((from, at));
                at
            }
        };
        &mut self.tracks[at]
    }
}
