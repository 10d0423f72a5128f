//! Random choices. Each part of a run has its own stream, so removing one part from a schedule does not change the
//! choices made by the others.

use std::ops::Range;

use primer_random::Random;

/// One stream of random numbers.
#[derive(Debug, Clone)]
pub(crate) struct Rng(Random);

impl Rng {
    /// Returns the stream for the named part, derived from `seed`.
    pub(crate) fn new(seed: u64, part: &str) -> Self {
        let mix = |state: u64, byte: u8| Random::new(state ^ u64::from(byte)).next_u64();
        Self(Random::new(part.bytes().fold(Random::new(seed).next_u64(), mix)))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0.below(end)
    }

    pub(crate) fn within(&mut self, range: Range<u64>) -> u64 {
        range.start + self.below(range.end - range.start)
    }

    /// Returns true with probability 1 / `times`.
    pub(crate) fn one_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }

    pub(crate) fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    pub(crate) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.index(choices.len())]
    }
}
