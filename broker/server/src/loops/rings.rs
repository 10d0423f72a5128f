//! Detects rings through hops that strip marks, such as MQTT 3.1.1. This module is pure logic, and represents messages
//! as hashes of topic and payload.
//!
//! Either of two observations proves a ring. Many different messages from this broker come back several times. Or one
//! message keeps arriving, stops while this broker holds its output, and returns right after the hold. A sensor with a
//! constant value is unaffected by a hold, and a device that confirms a value does so only once.

use std::collections::BTreeMap;

use primer_core::recent_map::RecentMap;

use super::BrokerName;

/// How many messages are tracked, and for how long in milliseconds.
const TRACES_MAX: usize = 28_000;
const TRACE_MS: u64 = 10_000;
/// How many different messages from this broker must circulate, and how many rounds each must make.
const RETURNS_MIN: (u32, u32) = (16, 4);
/// Number of rounds one message must make to trigger a probe.
const ROUNDS_MIN: u32 = 16;
/// How many rounds to let through after a probe whose message came back late, and how many such probes to allow before
/// backing off. Another broker in the ring may have held the message for its own probe.
const LATE: (u32, u32) = (6, 3);
/// Longest round trip that is worth probing, in milliseconds. A probe delays all bridges for three rounds.
const ROUND_MS_MAX: u64 = 1_000;
const HOLD_MS_MIN: u64 = 400;
/// Initial and maximum backoff after a probe finds a sensor rather than a ring, in milliseconds.
const REST_MS: (u64, u64) = (15_000, 3_600_000);
/// Time after which a ring must be detected again, in milliseconds, since an operator may have broken it.
const RING_MS: u64 = 300_000;
/// Maximum number of sources for which evidence is tracked.
const SOURCES_MAX: usize = 1_024;

/// What to do with a message that arrived over a bridge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LoopVerdict {
    Pass,
    /// Pass the message, and send nothing to other brokers until this time.
    HoldUntil(u64),
    Drop,
}

#[derive(Debug, Default)]
struct MessageTrace {
    out_ms: u64,
    /// Number of copies that were sent and have not come back.
    owed: u32,
    rounds: u32,
    /// True if the message was published here before an identical one arrived over a bridge.
    has_begun_here: bool,
}

#[derive(Debug, Default)]
struct RingEvidence {
    returns: u32,
    at_ms: u64,
    /// Longest round so far, in milliseconds.
    round_ms: u64,
    /// The source is treated as the end of a ring until this time.
    ring_until_ms: u64,
    /// The source's client ID, for the alarm.
    client_id: Box<str>,
}

#[derive(Debug, Clone, Copy)]
struct RingProbe {
    message: u64,
    hold_ms: u64,
    until_ms: u64,
    /// How soon after the hold the message must return, in milliseconds.
    slack_ms: u64,
    is_second: bool,
}

#[derive(Debug)]
pub(super) struct RingDetector {
    traces: RecentMap<MessageTrace>,
    sources: BTreeMap<BrokerName, RingEvidence>,
    probe: Option<RingProbe>,
    next_probe_ms: u64,
    rest_ms: u64,
    /// Number of late probes since the last backoff, and of rounds still to let through after the latest one.
    late: u32,
    yielded: u32,
}

impl Default for RingDetector {
    fn default() -> Self {
        let traces = RecentMap::new(TRACES_MAX, TRACE_MS);
        Self {
            traces,
            sources: BTreeMap::new(),
            probe: None,
            next_probe_ms: 0,
            rest_ms: REST_MS.0,
            late: 0,
            yielded: 0,
        }
    }
}

impl RingDetector {
    /// Records a message being sent to `exits` other brokers.
    pub(super) fn handle_exit(&mut self, now_ms: u64, message: u64, exits: u32, has_begun_here: bool) {
        let trace = self.traces.renew(now_ms, message, MessageTrace { has_begun_here, ..MessageTrace::default() });
        trace.out_ms = now_ms;
        trace.owed = trace.owed.saturating_add(exits);
        trace.rounds *= u32::from(!has_begun_here); // a ring keeps a message going without a publisher
    }

    /// Screens a message that arrived through a hop without marks.
    pub(super) fn handle_entry(&mut self, now_ms: u64, message: u64, source: (BrokerName, &str)) -> LoopVerdict {
        let trace = self.traces.renew(now_ms, message, MessageTrace::default());
        if trace.owed == 0 {
            return LoopVerdict::Pass;
        }
        if self.sources.len() >= SOURCES_MAX {
            self.sources.retain(|_, evidence| now_ms < evidence.ring_until_ms);
        }
        let evidence = self.sources.entry(source.0).or_default();
        let round_ms = now_ms.saturating_sub(trace.out_ms);
        if now_ms < evidence.ring_until_ms {
            let is_round = round_ms <= 4 * evidence.round_ms + 500;
            trace.owed = if is_round { trace.owed - 1 } else { 0 };
            return if is_round { LoopVerdict::Drop } else { LoopVerdict::Pass };
        }
        if now_ms > evidence.at_ms + TRACE_MS {
            *evidence = RingEvidence::default();
        }
        evidence.returns += u32::from(trace.has_begun_here && trace.rounds + 1 == RETURNS_MIN.1);
        evidence.at_ms = now_ms;
        evidence.round_ms = evidence.round_ms.max(round_ms);
        trace.owed -= 1;
        trace.rounds = trace.rounds.saturating_add(1);
        let has_returns = evidence.returns >= RETURNS_MIN.0;
        let is_suspect = trace.rounds >= ROUNDS_MIN;
        let verdict = match (has_returns, is_suspect) {
            (true, _) => LoopVerdict::Drop,
            (false, true) => self.probe(now_ms, message, round_ms),
            (false, false) => LoopVerdict::Pass,
        };
        if let (LoopVerdict::Drop, Some(evidence)) = (verdict, self.sources.get_mut(&source.0)) {
            evidence.ring_until_ms = now_ms + RING_MS;
            evidence.client_id = source.1.into();
        }
        verdict
    }

    /// Returns the client IDs through which rings feed back.
    pub(super) fn found(&self, now_ms: u64) -> Vec<Box<str>> {
        self.sources
            .values()
            .filter(|source| now_ms < source.ring_until_ms)
            .map(|source| source.client_id.clone())
            .collect()
    }

    /// Starts or continues a probe when a suspect message arrives. [`LoopVerdict::Drop`] means a ring was found.
    fn probe(&mut self, now_ms: u64, message: u64, round_ms: u64) -> LoopVerdict {
        let next = match self.probe {
            Some(probe) if now_ms > probe.until_ms + probe.slack_ms => {
                if self.late == LATE.1 {
                    return self.rest(now_ms);
                }
                self.probe = None;
                self.late += 1;
                self.yielded = LATE.0;
                None
            }
            Some(probe) if probe.message != message => None,
            // A copy circling the other way leaves on another connection, which must be held too.
            Some(RingProbe { until_ms, hold_ms, .. }) if now_ms < until_ms - hold_ms / 2 => {
                return LoopVerdict::HoldUntil(until_ms);
            }
            Some(probe) if now_ms < probe.until_ms => return self.rest(now_ms),
            Some(RingProbe { is_second: true, .. }) => {
                self.probe = None;
                self.rest_ms = REST_MS.0;
                self.late = 0;
                return LoopVerdict::Drop;
            }
            // No sensor period can match both holds.
            Some(probe) => Some(RingProbe { hold_ms: probe.hold_ms + probe.slack_ms + 1, is_second: true, ..probe }),
            None if self.yielded > 0 => {
                self.yielded -= 1;
                None
            }
            None if now_ms < self.next_probe_ms || round_ms > ROUND_MS_MAX => None,
            None => {
                let hold_ms = (3 * round_ms).max(HOLD_MS_MIN);
                let slack_ms = 2 * round_ms + HOLD_MS_MIN;
                Some(RingProbe { message, hold_ms, until_ms: 0, slack_ms, is_second: false })
            }
        };
        let Some(next) = next else { return LoopVerdict::Pass };
        self.probe = Some(RingProbe { until_ms: now_ms + next.hold_ms, ..next });
        LoopVerdict::HoldUntil(now_ms + next.hold_ms)
    }

    fn rest(&mut self, now_ms: u64) -> LoopVerdict {
        self.probe = None;
        self.next_probe_ms = now_ms + self.rest_ms;
        self.late = 0;
        self.rest_ms = (self.rest_ms * 4).min(REST_MS.1);
        LoopVerdict::Pass
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Receives a message, and sends it out again unless it is dropped.
    fn forward(rings: &mut RingDetector, now_ms: u64, message: u64) -> LoopVerdict {
        let verdict = rings.handle_entry(now_ms, message, (BrokerName::derive_foreign(&[b"m"]), "m"));
        if verdict != LoopVerdict::Drop {
            rings.handle_exit(now_ms, message, 1, false);
        }
        verdict
    }

    #[test]
    fn looping_message_is_stopped_within_twenty_rounds() {
        for round_ms in [1, 40, 900] {
            let mut rings = RingDetector::default();
            let mut now_ms = 0;
            let rounds = (0..100).position(|_| {
                let verdict = forward(&mut rings, now_ms, 7);
                now_ms = round_ms + if let LoopVerdict::HoldUntil(at_ms) = verdict { at_ms } else { now_ms };
                verdict == LoopVerdict::Drop
            });
            assert!(rounds.is_some_and(|rounds| rounds < 20), "{round_ms}: {rounds:?}");
            assert_eq!(rings.found(now_ms), ["m".into()]);
            assert!(rings.found(now_ms + RING_MS).is_empty());
        }
    }

    #[test]
    fn returning_own_messages_reveal_ring_and_are_dropped() {
        let mut rings = RingDetector::default();
        let passed = (0..64).map(|message| {
            rings.handle_exit(message, message, 1, true);
            (0..5).take_while(|_| forward(&mut rings, message, message) == LoopVerdict::Pass).count()
        });
        assert_eq!(passed.collect::<Vec<_>>(), [&[5; 15][..], &[3], &[0; 48]].concat());
        assert_eq!(
            forward(&mut rings, 70, 63),
            LoopVerdict::Pass,
            "an identical message from a real publisher must pass"
        );
    }

    #[test]
    fn echoing_device_is_not_mistaken_for_ring() {
        let mut rings = RingDetector::default();
        for now_ms in 0..10_000 {
            rings.handle_exit(now_ms, now_ms % 100, 2, true);
            assert_eq!(forward(&mut rings, now_ms, now_ms % 100), LoopVerdict::Pass);
        }
    }

    #[test]
    #[ignore = "slow"]
    fn repeating_sensor_is_not_mistaken_for_ring() {
        for (period_ms, burst) in (1..1_500).step_by(13).flat_map(|period_ms| [(period_ms, 1), (period_ms, 20)]) {
            let mut rings = RingDetector::default();
            let times = (0..100).flat_map(|turn| std::iter::repeat_n(turn * period_ms, burst));
            let mut all: Vec<LoopVerdict> = times.map(|now_ms| forward(&mut rings, now_ms, 7)).collect();
            assert!(!all.contains(&LoopVerdict::Drop), "{period_ms} ms, bursts of {burst}");
            all.retain(|verdict| *verdict != LoopVerdict::Pass);
            all.dedup();
            assert!(all.len() <= 12, "probes must become less frequent");
        }
    }
}
