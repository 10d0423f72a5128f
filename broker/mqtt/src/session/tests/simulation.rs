//! Simulates a server session, its queue and a client over a connection that is repeatedly interrupted.
//!
//! There are no threads and no clocks: the seed determines every event. `SEEDS=5000` runs 5,000 seeds,
//! `SEEDS=17..18` only seed 17.

mod client;
mod ledger;
mod message;
mod plan;
mod server;
mod tally;
mod world;

use std::ops::Range;

use tally::Tally;

const SEEDS: Range<u64> = 0..300;

#[expect(clippy::disallowed_methods, reason = "the caller chooses which seeds to run; each run stays deterministic")]
fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("SEEDS") else { return SEEDS };
    let number = |text: &str| text.parse().expect("SEEDS must be a count or FIRST..END");
    match text.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => 0..number(&text),
    }
}

/// Runs one seed. On failure, the panic message includes the seed.
fn run(seed: u64) -> (Vec<u8>, Tally) {
    std::panic::catch_unwind(|| world::run(seed)).unwrap_or_else(|failure| {
        let text = failure.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| failure.downcast_ref::<&str>().copied()).unwrap_or("?");
        panic!("seed {seed}: {text} (rerun with SEEDS={seed}..{})", seed + 1)
    })
}

#[test]
#[ignore = "slow"]
fn delivery_guarantees_hold_across_disconnects() {
    let mut sum = Tally::default();
    let seeds = seeds();
    let is_search = seeds.end - seeds.start >= SEEDS.end;
    for seed in seeds {
        sum.add(&run(seed).1);
    }
    assert!(!is_search || sum.rare(50).is_empty(), "rarely exercised: {:?} in {sum:?}", sum.rare(50));
}

/// Rerunning a seed must reproduce every event.
#[test]
fn simulation_is_deterministic_per_seed() {
    for seed in [1, 2, 3, 1 << 40] {
        assert_eq!(run(seed), run(seed));
    }
    assert_ne!(run(1).0, run(2).0);
}
