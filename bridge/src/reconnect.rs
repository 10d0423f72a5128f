//! Chooses the next address and reconnect delay. Deterministic for a given seed.

use std::time::Duration;

use crate::{definition::BridgeDefinition, limits::STEADY};

/// How a connection attempt or a link failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkFailure {
    /// No link was established.
    Failed,
    /// The link was lost after being up for this long.
    Lost(Duration),
    /// The link was lost, but a new one is likely to get further: the backlog has shrunk, or a message is suspect.
    Interrupted,
    /// Another client with the same client ID took over the session. It may be another node of a partitioned cluster.
    TakenOver,
}

#[derive(Debug)]
pub(crate) struct ReconnectPolicy {
    /// Index of the address to try.
    pub(crate) address: usize,
    /// Number of addresses that have failed since the last pause.
    failures: usize,
    pause: Duration,
    random: u64,
}

impl ReconnectPolicy {
    pub(crate) const fn new(seed: u64) -> Self {
        Self { address: 0, failures: 0, pause: Duration::ZERO, random: seed }
    }

    /// Starts over at the first address.
    pub(crate) const fn reset(&mut self) {
        self.address = 0;
        self.failures = 0;
        self.pause = Duration::ZERO;
    }

    /// Chooses the next address and returns the delay. All addresses are tried between delays, which grow with
    /// decorrelated jitter (Brooker, "Exponential Backoff and Jitter", 2015).
    pub(crate) fn handle(&mut self, failure: LinkFailure, definition: &BridgeDefinition) -> Duration {
        let times = &definition.retry;
        let addresses = definition.address.0.len();
        let first = times.first().map_or(Duration::from_secs(1), |time| time.0);
        let longest =
            times.get(1).map_or(if times.is_empty() { Duration::from_secs(60) } else { first }, |time| time.0);
        match failure {
            LinkFailure::Interrupted => {
                self.failures = 0;
                self.pause = Duration::ZERO;
                self.between(first / 2, first)
            }
            LinkFailure::TakenOver => self.between(longest / 2, longest),
            LinkFailure::Lost(life) if life >= times.get(2).map_or(STEADY, |time| time.0) => {
                let next = (self.address + 1) % addresses;
                self.reset();
                self.address = if definition.prefer_first { 0 } else { next };
                self.between(Duration::ZERO, first)
            }
            LinkFailure::Failed | LinkFailure::Lost(_) => {
                self.address = (self.address + 1) % addresses;
                self.failures = (self.failures + 1) % addresses;
                if self.failures > 0 {
                    return Duration::ZERO;
                }
                self.pause = self.between(first, (self.pause * 3).max(first.mul_f64(1.25))).min(longest);
                self.pause
            }
        }
    }

    /// Returns a random duration in the given range (SplitMix64).
    fn between(&mut self, least: Duration, most: Duration) -> Duration {
        self.random = self.random.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        least + (most - least).mul_f64((mixed >> 11) as f64 / (1_u64 << 53) as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::UrlList;

    #[test]
    fn long_outage_retries_all_addresses_with_bounded_backoff() {
        let definition = BridgeDefinition { address: UrlList(vec![String::new(); 3]), ..BridgeDefinition::default() };
        for seed in 0..100 {
            let mut redial = ReconnectPolicy::new(seed);
            let mut passed = Duration::ZERO;
            let mut rounds = 0;
            while passed < Duration::from_secs(3 * 24 * 3600) {
                let round = [0; 3].map(|_| (redial.address, redial.handle(LinkFailure::Failed, &definition)));
                assert_eq!(round[..2], [(0, Duration::ZERO), (1, Duration::ZERO)], "seed {seed}");
                assert!((1.0..=60.0).contains(&round[2].1.as_secs_f64()), "seed {seed}: {round:?}");
                passed += round[2].1;
                rounds += 1;
            }
            assert!(rounds < 10_000, "seed {seed}: {rounds}");
            redial.address = 2;
            assert!(
                redial.handle(LinkFailure::Lost(STEADY), &definition) <= Duration::from_secs(1) && redial.address == 0
            );
        }
    }

    #[test]
    fn short_lived_connection_fails_over_to_next_address() {
        let definition = BridgeDefinition { address: UrlList(vec![String::new(); 2]), ..BridgeDefinition::default() };
        let mut redial = ReconnectPolicy::new(1);
        assert_eq!(
            (redial.handle(LinkFailure::Lost(Duration::from_secs(1)), &definition), redial.address),
            (Duration::ZERO, 1)
        );
        assert!(redial.handle(LinkFailure::TakenOver, &definition) >= Duration::from_secs(30));
    }
}
