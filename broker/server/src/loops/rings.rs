//! Detection of rings through hops that lose marks, such as MQTT 3.1.1. Pure: messages are hashes of topic and payload.
//!
//! Two observations prove a ring. Many different messages of this broker go round several times. Or one message comes
//! again and again, stays away while this broker holds the output, and is back right after the hold. A sensor with a
//! constant value does not notice a hold, and a device that confirms a value does so only once.

use std::collections::BTreeMap;

use primer_core::recent_map::RecentMap;

use super::BrokerName;

/// Number of messages, and time in milliseconds, for which messages are remembered.
const TRACES_MAX: usize = 28_000;
const TRACE_MS: u64 = 10_000;
/// Number of different messages of this broker that have to go round, and number of rounds of each.
const RETURNS_MIN: (u32, u32) = (16, 4);
/// Number of rounds of one message before a probe.
const ROUNDS_MIN: u32 = 16;
/// Number of rounds that pass after a probe whose message was late, and number of such probes before a pause. Another
/// broker of the ring may have held the message for a probe of its own.
const LATE: (u32, u32) = (6, 3);
/// Longest round that is worth a probe, in milliseconds. A probe delays all bridges for three rounds.
const ROUND_MS_MAX: u64 = 1_000;
const HOLD_MS_MIN: u64 = 400;
/// First and longest pause after a probe that has found a sensor, in milliseconds.
const REST_MS: (u64, u64) = (15_000, 3_600_000);
/// Time after which a ring has to be found anew, in milliseconds: an operator may have opened the ring.
const RING_MS: u64 = 300_000;
/// Maximum number of sources with evidence.
const SOURCES_MAX: usize = 1_024;

/// Treatment of a message that a bridge has brought.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LoopVerdict {
    Pass,
    /// Pass the message, and send nothing to other brokers until this time.
    HoldUntil(u64),
    Drop,
}

#[derive(Debug, Default)]
struct Trace {
    out_ms: u64,
    /// Number of copies that went out and have not come back.
    owed: u32,
    rounds: u32,
    /// True if the message was published here before any bridge has brought an equal one.
    has_begun_here: bool,
}

#[derive(Debug, Default)]
struct Evidence {
    returns: u32,
    at_ms: u64,
    /// Longest round so far, in milliseconds.
    round_ms: u64,
    /// Time until which the source counts as the end of a ring.
    ring_until_ms: u64,
    /// Client identifier of the source, for the alarm.
    client_id: Box<str>,
}

#[derive(Debug, Clone, Copy)]
struct Probe {
    message: u64,
    hold_ms: u64,
    until_ms: u64,
    /// Time after the hold within which the message has to be back, in milliseconds.
    slack_ms: u64,
    is_second: bool,
}

#[derive(Debug)]
pub(super) struct Rings {
    traces: RecentMap<Trace>,
    sources: BTreeMap<BrokerName, Evidence>,
    probe: Option<Probe>,
    next_probe_ms: u64,
    rest_ms: u64,
    /// Number of late probes since the last pause, and number of rounds that still pass after the last one.
    late: u32,
    yielded: u32,
}

impl Default for Rings {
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

impl Rings {
    /// Records a message that leaves for `exits` other brokers.
    pub(super) fn handle_exit(&mut self, now_ms: u64, message: u64, exits: u32, has_begun_here: bool) {
        let trace = self.traces.renew(now_ms, message, Trace { has_begun_here, ..Trace::default() });
        trace.out_ms = now_ms;
        trace.owed = trace.owed.saturating_add(exits);
        trace.rounds *= u32::from(!has_begun_here); // a ring keeps a message going without a publisher
    }

    /// Decides about a message after a hop without marks.
    pub(super) fn handle_entry(&mut self, now_ms: u64, message: u64, source: (BrokerName, &str)) -> LoopVerdict {
        let trace = self.traces.renew(now_ms, message, Trace::default());
        if trace.owed == 0 {
            return LoopVerdict::Pass;
        }
        if self.sources.len() >= SOURCES_MAX {
            self.sources.retain(|_, one| now_ms < one.ring_until_ms);
        }
        let evidence = self.sources.entry(source.0).or_default();
        let round_ms = now_ms.saturating_sub(trace.out_ms);
        if now_ms < evidence.ring_until_ms {
            let is_round = round_ms <= 4 * evidence.round_ms + 500;
            trace.owed = if is_round { trace.owed - 1 } else { 0 };
            return if is_round { LoopVerdict::Drop } else { LoopVerdict::Pass };
        }
        if now_ms > evidence.at_ms + TRACE_MS {
            *evidence = Evidence::default();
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

    /// Returns the client identifiers through which rings come back.
    pub(super) fn found(&self, now_ms: u64) -> Vec<Box<str>> {
        self.sources.values().filter(|one| now_ms < one.ring_until_ms).map(|one| one.client_id.clone()).collect()
    }

    /// Begins or continues a probe with an arrival of a suspect message. [`LoopVerdict::Drop`] stands for a ring.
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
            // A copy that circles the other way leaves on another connection, which has to be held as well.
            Some(Probe { until_ms, hold_ms, .. }) if now_ms < until_ms - hold_ms / 2 => {
                return LoopVerdict::HoldUntil(until_ms);
            }
            Some(probe) if now_ms < probe.until_ms => return self.rest(now_ms),
            Some(Probe { is_second: true, .. }) => {
                self.probe = None;
                self.rest_ms = REST_MS.0;
                self.late = 0;
                return LoopVerdict::Drop;
            }
            // No period of a sensor fits both holds.
            Some(probe) => Some(Probe { hold_ms: probe.hold_ms + probe.slack_ms + 1, is_second: true, ..probe }),
            None if self.yielded > 0 => {
                self.yielded -= 1;
                None
            }
            None if now_ms < self.next_probe_ms || round_ms > ROUND_MS_MAX => None,
            None => {
                let hold_ms = (3 * round_ms).max(HOLD_MS_MIN);
                let slack_ms = 2 * round_ms + HOLD_MS_MIN;
                Some(Probe { message, hold_ms, until_ms: 0, slack_ms, is_second: false })
            }
        };
        let Some(next) = next else { return LoopVerdict::Pass };
        self.probe = Some(Probe { until_ms: now_ms + next.hold_ms, ..next });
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

    /// Passes a message in, and out again unless it is dropped.
    fn forward(rings: &mut Rings, now_ms: u64, message: u64) -> LoopVerdict {
        let verdict = rings.handle_entry(now_ms, message, (BrokerName::of_foreign(&[b"m"]), "m"));
        if verdict != LoopVerdict::Drop {
            rings.handle_exit(now_ms, message, 1, false);
        }
        verdict
    }

    #[test]
    fn one_circling_message_is_stopped_within_twenty_rounds() {
        for round_ms in [1, 40, 900] {
            let mut rings = Rings::default();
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
    fn own_messages_that_go_round_show_a_ring_and_are_dropped_as_often_as_they_went_out() {
        let mut rings = Rings::default();
        let passed = (0..64).map(|message| {
            rings.handle_exit(message, message, 1, true);
            (0..5).take_while(|_| forward(&mut rings, message, message) == LoopVerdict::Pass).count()
        });
        assert_eq!(passed.collect::<Vec<_>>(), [&[5; 15][..], &[3], &[0; 48]].concat());
        assert_eq!(forward(&mut rings, 70, 63), LoopVerdict::Pass, "an equal message of a real publisher");
    }

    #[test]
    fn a_device_that_confirms_each_value_on_the_same_topic_is_no_ring() {
        let mut rings = Rings::default();
        for now_ms in 0..10_000 {
            rings.handle_exit(now_ms, now_ms % 100, 2, true);
            assert_eq!(forward(&mut rings, now_ms, now_ms % 100), LoopVerdict::Pass);
        }
    }

    #[test]
    #[ignore = "slow"]
    fn a_sensor_that_repeats_its_value_is_no_ring_at_any_pace() {
        for (period_ms, burst) in (1..1_500).step_by(13).flat_map(|period_ms| [(period_ms, 1), (period_ms, 20)]) {
            let mut rings = Rings::default();
            let times = (0..100).flat_map(|turn| std::iter::repeat_n(turn * period_ms, burst));
            let mut all: Vec<LoopVerdict> = times.map(|now_ms| forward(&mut rings, now_ms, 7)).collect();
            assert!(!all.contains(&LoopVerdict::Drop), "{period_ms} ms, bursts of {burst}");
            all.retain(|one| *one != LoopVerdict::Pass);
            all.dedup();
            assert!(all.len() <= 12, "probes become rare");
        }
    }
}
