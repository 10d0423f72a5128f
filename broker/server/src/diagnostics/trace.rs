//! Publish sampling and client tracing. Both run only for a few seconds after an operator's last request.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU8, Ordering::Relaxed},
    },
};

use parking_lot::{Mutex, RwLock};
use primer_core::address::Address;
use primer_mqtt::{
    codec::{
        DecodeOptions, EndpointRole,
        packet::{Packet, PacketId, QoS},
    },
    session::SessionStep,
};

use super::{
    incidents::IncidentEvent,
    model::{Kind, SampledMessage, cut},
    packets,
    topics::readable,
};
use crate::{
    limits::{SAMPLE_WINDOW_MS, SAMPLES_PER_SECOND, SHOWN_BYTES_MAX, TRACE_LINES_MAX, TRACES_MAX, WATCH_LEASE_MS},
    stats::traffic::AckSample,
};

const SAMPLING: u8 = 1;
const TRACING: u8 = 2;

#[derive(Debug, Default)]
pub(crate) struct TrafficMonitor {
    modes: AtomicU8,
    /// Number of steps until the next sample.
    gap: AtomicI64,
    sampler: Mutex<Sampler>,
    traces: RwLock<BTreeMap<u64, ActiveTrace>>,
}

/// A sampled publish that represents `weight` publishes.
#[derive(Debug)]
pub struct PublishSample {
    /// Time of the publish on the node's clock.
    pub at_ms: u64,
    /// The publisher's client ID, truncated for display.
    pub client: String,
    /// The topic, truncated for display.
    pub topic: String,
    /// QoS of the publish.
    pub qos: QoS,
    /// Retain flag of the publish.
    pub retain: bool,
    /// Size of the payload.
    pub bytes: u64,
    /// Number of publishes that the sample stands for; 1 unless the node is busy.
    pub weight: u64,
    /// Beginning of the payload.
    head: Box<[u8]>,
    answer: Option<AckSample>,
}

impl PublishSample {
    /// Returns the sample as operators see it, including the outcome of the publish if that is known by now.
    #[must_use]
    pub fn to_message(&self, now_ms: u64) -> SampledMessage {
        let Self { at_ms, retain, bytes, .. } = *self;
        let answer = self.answer.as_ref().and_then(|answer| answer.get());
        SampledMessage {
            at_ms,
            age_ms: now_ms.saturating_sub(at_ms),
            ack_us: answer.map(|(took, _)| took.as_micros() as u64),
            refusal: answer.and_then(|(_, reason)| Some((*reason)?.name().to_owned())),
            client: self.client.clone(),
            topic: self.topic.clone(),
            qos: self.qos as u8,
            retain,
            bytes,
            text: Some(readable(&self.head, SHOWN_BYTES_MAX)),
        }
    }
}

#[derive(Debug, Default)]
struct Sampler {
    samples: VecDeque<Arc<PublishSample>>,
    since_ms: u64,
    until_ms: u64,
    one_in: u64,
    /// Start of the current second, and the numbers of samples and publishes since then.
    second: (u64, u64, u64),
}

#[derive(Debug)]
struct ActiveTrace {
    client: String,
    /// The topic to trace through to the client, or `None` to trace all of the client's packets.
    topic: Option<String>,
    lines: Mutex<TraceLines>,
}

/// The lines that a trace has collected since it was last polled.
#[derive(Debug, Default)]
pub struct TraceLines {
    /// The lines, timestamped with the node's clock.
    pub all: Vec<(u64, String)>,
    /// Number of lines skipped because of the limit.
    pub skipped: u64,
    /// True once a message on the traced topic has been published or sent.
    pub has_met: bool,
    until_ms: u64,
    /// The current second and its line count.
    second: (u64, usize),
    /// Packet IDs and topic alias of the traced messages.
    in_flight: BTreeSet<PacketId>,
    alias: Option<u16>,
}

impl TrafficMonitor {
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.modes.load(Relaxed) != 0
    }

    #[inline]
    pub(crate) fn is_tracing(&self) -> bool {
        self.modes.load(Relaxed) & TRACING != 0
    }

    /// Observes a client's input, as raw bytes and as the resulting steps. Returns the last sampled step that needs an
    /// acknowledgement, and the slot for its result.
    #[inline(never)]
    pub(crate) fn read(
        &self,
        now_ms: u64,
        client: &str,
        bytes: &[u8],
        rules: &DecodeOptions,
        steps: &[SessionStep<'_>],
    ) -> Option<(usize, AckSample)> {
        let mut last = None;
        if self.is_tracing() {
            self.trace_publishes(now_ms, client, steps);
            self.trace(now_ms, client, bytes, rules);
        }
        let count = steps.len() as i64;
        if self.modes.load(Relaxed) & SAMPLING != 0
            && let gap = self.gap.fetch_sub(count, Relaxed)
            && (0..count).contains(&gap)
        {
            // Meanwhile, other threads see a negative gap. Their share of the samples is taken from this read.
            let mut sampler = self.sampler.lock();
            let mut at = gap;
            loop {
                let index = (at % count) as usize;
                let answer =
                    matches!(steps[index], SessionStep::Publish { token: Some(_), .. }).then(AckSample::default);
                let next = sampler.take(now_ms, client, &steps[index], answer.clone());
                last = answer.map(|answer| (index, answer)).or(last);
                at += next;
                if self.gap.fetch_add(next, Relaxed) + next >= 0 {
                    break;
                }
            }
        }
        last
    }

    /// Adds packets to a client's traces. The role in `rules` is the receiver's.
    #[cold]
    pub(crate) fn trace(&self, now_ms: u64, client: &str, bytes: &[u8], rules: &DecodeOptions) {
        let way = if rules.role == EndpointRole::Server { "from" } else { "to  " };
        for trace in self.traces.read().values().filter(|trace| trace.client == client) {
            let mut lines = trace.lines.lock();
            for packet in packets::all(bytes, rules) {
                if trace.topic.as_ref().is_none_or(|topic| lines.follows(topic, &packet, rules.role)) {
                    lines.add(now_ms, || format!("{way} {}", packets::line(&packet)));
                }
            }
        }
    }

    /// Adds a line to the traces for this client or this topic.
    pub(crate) fn add_line(&self, now_ms: u64, client: &str, topic: &str, line: impl Fn() -> String) {
        if self.is_tracing() {
            let is_relevant = |trace: &&ActiveTrace| trace.client == client || trace.topic.as_deref() == Some(topic);
            self.traces.read().values().filter(is_relevant).for_each(|trace| trace.lines.lock().add(now_ms, &line));
        }
    }

    pub(crate) fn trace_event(&self, now_ms: u64, event: &IncidentEvent<'_>) {
        let what = match event.kind {
            Kind::Drop => "dropped",
            Kind::Refusal => "rejected",
            Kind::Ending => "disconnected",
            Kind::Change => "command",
        };
        self.add_line(now_ms, event.client, event.topic, || {
            format!("     {what} ({}): {}", cut(event.client), event.detail)
        });
    }

    /// Starts or extends sampling. Returns the samples and the time span they cover.
    pub(crate) fn samples(&self, now_ms: u64) -> (Vec<Arc<PublishSample>>, u64) {
        self.extend_sampling(now_ms);
        let sampler = self.sampler.lock();
        (sampler.samples.iter().cloned().collect(), now_ms.saturating_sub(sampler.since_ms).clamp(1, SAMPLE_WINDOW_MS))
    }

    /// Starts or extends sampling.
    pub(crate) fn extend_sampling(&self, now_ms: u64) {
        let mut sampler = self.sampler.lock();
        if self.modes.fetch_or(SAMPLING, Relaxed) & SAMPLING == 0 {
            *sampler = Sampler { since_ms: now_ms, second: (now_ms, 0, 0), ..Sampler::default() };
        }
        sampler.until_ms = now_ms + WATCH_LEASE_MS;
        sampler.discard_expired(now_ms);
        if sampler.samples.back().is_none_or(|last| now_ms >= last.at_ms + 500) {
            // Otherwise, after a flood, the next sample from a slow publisher would be hours away.
            sampler.one_in = 1;
            self.gap.fetch_min(0, Relaxed);
        }
    }

    /// Starts or extends a trace and takes its lines. Returns `None` if there are too many traces.
    pub(crate) fn take_lines(&self, now_ms: u64, number: u64, client: &str, topic: Option<&str>) -> Option<TraceLines> {
        self.end_leases(now_ms);
        let mut traces = self.traces.write();
        if traces.len() >= TRACES_MAX && !traces.contains_key(&number) {
            return None;
        }
        self.modes.fetch_or(TRACING, Relaxed);
        let new =
            || ActiveTrace { client: client.to_owned(), topic: topic.map(str::to_owned), lines: Mutex::default() };
        let lines = traces.entry(number).or_insert_with(new).lines.get_mut();
        lines.until_ms = now_ms + WATCH_LEASE_MS;
        Some(TraceLines {
            all: std::mem::take(&mut lines.all),
            skipped: std::mem::take(&mut lines.skipped),
            has_met: lines.has_met,
            ..TraceLines::default()
        })
    }

    /// Stops any sampling and traces that have not been requested recently.
    pub(crate) fn end_leases(&self, now_ms: u64) {
        let mut traces = self.traces.write();
        let mut sampler = self.sampler.lock();
        traces.retain(|_, trace| now_ms < trace.lines.get_mut().until_ms);
        if traces.is_empty() {
            self.modes.fetch_and(!TRACING, Relaxed);
        }
        if now_ms >= sampler.until_ms {
            self.modes.fetch_and(!SAMPLING, Relaxed);
            sampler.samples = VecDeque::new();
        }
    }

    fn trace_publishes(&self, now_ms: u64, client: &str, steps: &[SessionStep<'_>]) {
        for (trace, topic) in self.traces.read().values().filter_map(|trace| Some((trace, trace.topic.as_deref()?))) {
            for step in steps {
                if let SessionStep::Publish { incoming, .. } = step
                    && *incoming.topic == *topic
                {
                    let mut lines = trace.lines.lock();
                    let qos = incoming.qos as u8;
                    lines.has_met = true;
                    lines.add(now_ms, || {
                        format!(
                            "     published by {}, QoS {qos}, {}",
                            cut(client),
                            packets::payload(topic, incoming.payload)
                        )
                    });
                }
            }
        }
    }
}

impl Sampler {
    /// Takes a sample and returns the distance to the next one. The distance is random so it can't line up with a
    /// device's period.
    fn take(&mut self, now_ms: u64, client: &str, step: &SessionStep<'_>, answer: Option<AckSample>) -> i64 {
        let weight = self.one_in.max(1);
        self.discard_expired(now_ms);
        if let SessionStep::Publish { incoming, .. } = step
            && !Address::of(&incoming.topic).needs_connection()
        {
            let [client, topic] = [client, &incoming.topic].map(|text| cut(text).to_owned());
            self.samples.push_back(Arc::new(PublishSample {
                at_ms: now_ms,
                client,
                topic,
                qos: incoming.qos,
                retain: incoming.retain,
                bytes: incoming.payload.len() as u64,
                head: incoming.payload.get(..SHOWN_BYTES_MAX).unwrap_or(incoming.payload).into(),
                answer,
                weight,
            }));
        }
        let begun_ms = self.second.0;
        let samples = self.second.1 + 1;
        let publishes = self.second.2 + weight;
        self.second = (begun_ms, samples, publishes);
        if let elapsed_ms @ 1_000.. = now_ms.saturating_sub(begun_ms) {
            self.one_in = (publishes * 1_000).div_ceil(elapsed_ms * SAMPLES_PER_SECOND);
            self.second = (now_ms, 0, 0);
        } else if samples > SAMPLES_PER_SECOND && samples.is_multiple_of(SAMPLES_PER_SECOND / 4) {
            self.one_in = 2 * weight;
        }
        1 + (primer::frontend::system::random() % (2 * self.one_in.max(1) - 1)) as i64
    }

    fn discard_expired(&mut self, now_ms: u64) {
        while self.samples.pop_front_if(|first| first.at_ms + SAMPLE_WINDOW_MS <= now_ms).is_some() {}
    }
}

impl TraceLines {
    fn add(&mut self, now_ms: u64, line: impl FnOnce() -> String) {
        self.second =
            if now_ms / 1_000 > self.second.0 { (now_ms / 1_000, 1) } else { (self.second.0, self.second.1 + 1) };
        if self.second.1.max(self.all.len() + 1) > TRACE_LINES_MAX {
            self.skipped += 1;
        } else {
            self.all.push((now_ms, line()));
        }
    }

    /// Returns true for a message on the topic sent to the client, and for the client's acknowledgement of it.
    fn follows(&mut self, topic: &str, packet: &Packet<'_>, receiver: EndpointRole) -> bool {
        match (packet, receiver) {
            (Packet::Publish(publish), EndpointRole::Client) => {
                let has_alias = publish.topic_alias == self.alias;
                let is_match = publish.topic == topic || publish.topic.is_empty() && has_alias;
                if is_match || has_alias {
                    self.alias = publish.topic_alias.filter(|_| is_match);
                }
                self.in_flight.extend(publish.packet_id.filter(|_| is_match));
                self.has_met |= is_match;
                is_match
            }
            (Packet::PubAck(ack) | Packet::PubRec(ack), EndpointRole::Server) => self.in_flight.remove(&ack.packet_id),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traces_are_bounded_and_expire_without_viewer() {
        let watch = TrafficMonitor::default();
        assert_eq!((0..99).filter_map(|number| watch.take_lines(0, number, "c", None)).count(), TRACES_MAX);
        (0..3_000).for_each(|now_ms| watch.add_line(now_ms, "c", "", String::new));
        let lines = watch.take_lines(3_000, 0, "c", None).unwrap();
        assert_eq!((lines.all.len(), lines.skipped), (TRACE_LINES_MAX, 2_000));
        watch.samples(4_000);
        watch.end_leases(3_000 + WATCH_LEASE_MS);
        assert!(watch.is_on() && !watch.is_tracing());
        watch.end_leases(4_000 + WATCH_LEASE_MS);
        assert!(!watch.is_on());
    }
}
