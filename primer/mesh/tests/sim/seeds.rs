//! Seeds that the environment asks for.

use std::{ops::Range, sync::LazyLock};

/// The only seed to run, whose frames are printed.
pub(crate) static ONLY: LazyLock<Option<u64>> = LazyLock::new(|| number("PRIMER_SEED"));

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

pub(crate) fn seeds(usual: u64) -> Range<u64> {
    ONLY.map_or(0..number("PRIMER_SEEDS").unwrap_or(usual), |seed| seed..seed + 1)
}
