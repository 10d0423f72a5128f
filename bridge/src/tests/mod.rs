//! Real brokers and bridges on a simulated network with simulated time. The seed determines every delay and fault.
//!
//! `PRIMER_SEED=N` replays one seed, and `PRIMER_SEEDS=N` runs more seeds. The tests in tests/tests/bridge use real
//! disks and processes. See docs/design/bridges.md#tests.

mod changes;
mod network;
mod outages;
mod peer;
mod refusals;
mod rejections;
mod remote;
mod retained;
mod settings;
mod strangers;
mod topologies;

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use primer_broker::{
    Broker, Options,
    access::{AnonymousAuthenticator, OpenAuthorizer},
};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use self::{network::Network, peer::Device};
use crate::{BridgeDefinition, Bridges, status::BridgeStatus};

const SECOND: Duration = Duration::from_secs(1);

/// Runs a scenario once per seed, with a clock that skips ahead whenever all tasks are idle.
#[expect(clippy::needless_pass_by_value, reason = "callers pass a closure")]
fn simulate<T>(seeds: u64, scenario: impl AsyncFn(&Network) -> T) -> Vec<T> {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seeds = number("PRIMER_SEED").map_or(0..number("PRIMER_SEEDS").unwrap_or(seeds), |seed| seed..seed + 1);
    seeds.map(|seed| replay(seed, &scenario)).collect()
}

fn replay<T>(seed: u64, scenario: &impl AsyncFn(&Network) -> T) -> T {
    println!("PRIMER_SEED={seed}");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async { scenario(&Network::new(seed)).await })
}

/// Waits for a condition, failing after `seconds` of simulated time.
async fn within(seconds: u32, what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + SECOND * seconds;
    while !condition().await {
        assert!(Instant::now() < deadline, "timed out waiting for {what} after {seconds} s");
        sleep(SECOND / 20).await;
    }
}

/// A broker and its bridges, running on a simulated host.
struct Site {
    broker: Arc<Broker>,
    bridges: Bridges,
}

fn define(bridges: &Bridges, definitions: Value) {
    let all: BTreeMap<String, Option<BridgeDefinition>> = serde_json::from_value(definitions).unwrap();
    for (name, definition) in &all {
        bridges.define(name, definition.as_ref()).unwrap();
    }
}

impl Site {
    fn start(network: &Network, host: &str, configured: Value) -> Self {
        Self::start_with(network, host, configured, Options::default())
    }

    fn start_with(network: &Network, host: &str, configured: Value, options: Options) -> Self {
        let options = Options { listeners: Vec::new(), ..options };
        let mut bridges = None;
        let broker = Broker::start_bridging(options, AnonymousAuthenticator, OpenAuthorizer, |bridging| {
            let started = bridges.insert(Bridges::with_dialer(bridging, network.dialer(), network.below(1 << 60)));
            define(started, configured);
            started.run();
            Ok(())
        });
        let site = Self { broker: Arc::new(broker.unwrap()), bridges: bridges.unwrap() };
        let broker = Arc::clone(&site.broker);
        network.listen(host, move |stream| broker.serve_stream(stream, ([10, 0, 0, 1], 1).into()));
        site
    }

    /// Connects a client and subscribes it to `filters`.
    async fn device(&self, filters: &[&str]) -> Device {
        let (near, far) = tokio::io::duplex(1 << 20);
        self.broker.serve_stream(far, ([127, 0, 0, 1], 1).into());
        Device::connect(near, filters).await
    }

    /// Publishes a range of numbers and waits for the acknowledgments.
    async fn publish(&self, topic: &str, numbers: Range<u32>, qos: u8) {
        let mut device = self.device(&[]).await;
        for number in numbers {
            assert_eq!(device.publish(topic, &number.to_string(), qos, false).await & 0x80, 0);
        }
    }

    async fn status(&self) -> BridgeStatus {
        self.bridges.statuses().await.remove(0)
    }

    async fn await_connected(&self) {
        within(120, "connected", async || self.bridges.statuses().await.iter().all(|status| status.is_connected)).await;
    }

    async fn await_drained(&self, seconds: u32) {
        within(seconds, "drained", async || self.bridges.statuses().await.iter().all(|status| status.backlog == 0))
            .await;
    }
}

/// Asserts that every number below `count` arrived, with first deliveries in order. Returns the number of duplicates.
#[track_caller]
fn repetitions(arrived: &[u32], count: u32) -> usize {
    let next = arrived.iter().fold(0, |next, number| {
        assert!(*number <= next, "{number} arrived before {next}");
        next.max(number + 1)
    });
    assert_eq!(next, count, "messages are missing");
    arrived.len() - count as usize
}
