//! Seed selection through environment variables.

use std::{ops::Range, sync::LazyLock};

/// If set, the only seed to run. Its frames are printed.
pub(crate) static ONLY: LazyLock<Option<u64>> = LazyLock::new(|| number("PRIMER_SEED"));

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

pub(crate) fn seeds(usual: u64) -> Range<u64> {
    ONLY.map_or(0..number("PRIMER_SEEDS").unwrap_or(usual), |seed| seed..seed + 1)
}
