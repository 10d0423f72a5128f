//! Records published and received messages, and compares the two.

use std::collections::{BTreeMap, BTreeSet};

use primer_harness::wire::Publish;

use super::publisher::Sent;

/// Maximum number of faults reported per subscriber/publisher pair.
const REPORTED_MAX: usize = 5;

/// The messages that a subscriber received from each publisher, in arrival order.
#[derive(Debug)]
pub(super) struct Received {
    pub(super) id: &'static str,
    pub(super) qos: u8,
    numbers: BTreeMap<String, Vec<u64>>,
    distinct: BTreeMap<String, BTreeSet<u64>>,
}

/// The result for one subscriber/publisher pair.
#[derive(Debug, Default)]
pub(super) struct DeliveryReport {
    pub(super) delivered: u64,
    /// Duplicates, which QoS 1 permits.
    pub(super) twice: u64,
    pub(super) faults: Vec<String>,
}

/// Returns a payload consisting of the number and padding derived from it. Some payloads are larger than a store page.
pub(super) fn payload_of(number: u64) -> Vec<u8> {
    let filling = if number.is_multiple_of(97) { 20_000 } else { number * 37 % 300 };
    let letter = b'a' + (number % 26) as u8;
    let mut payload = format!("{number} ").into_bytes();
    payload.resize(payload.len() + filling as usize, letter);
    payload
}

fn number_of(payload: &[u8]) -> Option<u64> {
    let number = payload.split(|byte| *byte == b' ').next()?;
    let number = std::str::from_utf8(number).ok()?.parse().ok()?;
    (payload_of(number) == payload).then_some(number)
}

impl Received {
    pub(super) fn new(id: &'static str, qos: u8) -> Self {
        Self { id, qos, numbers: BTreeMap::new(), distinct: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, message: &Publish) {
        let Some(number) = number_of(&message.payload) else {
            panic!("{} received a message that was never sent: {:?}", self.id, message.text());
        };
        let publisher = message.topic.trim_start_matches("kill/");
        self.numbers.entry(publisher.to_owned()).or_default().push(number);
        self.distinct.entry(publisher.to_owned()).or_default().insert(number);
    }

    pub(super) fn distinct(&self) -> u64 {
        self.distinct.values().map(|numbers| numbers.len() as u64).sum()
    }

    /// Checks that every message arrived, that first deliveries were in order, and that QoS 2 messages arrived exactly
    /// once.
    pub(super) fn judge(&self, sent: &Sent) -> DeliveryReport {
        let mut verdict = DeliveryReport::default();
        let pair = format!("{} of {}", self.id, sent.id);
        let mut seen = BTreeSet::new();
        let mut add_fault = |text: String| {
            if verdict.faults.len() < REPORTED_MAX {
                verdict.faults.push(text);
            }
        };
        let is_exactly_once = sent.qos == 2 && self.qos == 2;
        let mut last = None;
        for number in self.numbers.get(sent.id).into_iter().flatten() {
            verdict.delivered += 1;
            if !seen.insert(*number) {
                verdict.twice += u64::from(!is_exactly_once);
                if is_exactly_once {
                    add_fault(format!("{pair}: {number} twice"));
                }
                continue;
            }
            if sent.late.contains(number) {
                continue;
            }
            if last.is_some_and(|last| *number < last) {
                add_fault(format!("{pair}: {number} after {last:?}"));
            }
            last = Some(*number);
        }
        for number in (0..sent.count).filter(|number| !seen.contains(number)) {
            add_fault(format!("{pair}: {number} of {} is lost", sent.count));
        }
        verdict
    }
}
