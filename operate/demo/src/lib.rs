//! `primer demo`: a small plant with real brokers and MQTT clients, and a ledger that tracks message loss.
//!
//! `plant` defines what the devices publish, `site` runs the brokers, `clients` update the `ledger`, and `scenario`
//! drives the run. The demo interacts with the broker only as a user would: through files, commands and MQTT.

mod cleanup;
mod clients;
mod ledger;
mod plant;
mod rule_health;
mod scenario;
mod screen;
mod site;

use std::{path::PathBuf, time::Duration};

use anyhow::Context;
use tokio::signal::unix::{SignalKind, signal};

use self::scenario::DemoScenario;
use crate::plant::Plant;

/// Options of `primer demo`.
#[derive(Debug, clap::Args)]
pub struct Demo {
    /// Stop after this long, such as 30s or 5m. Exits with status 1 if an acknowledged message was lost.
    #[arg(long = "for", value_name = "TIME", value_parser = primer_core::quantity::time)]
    duration: Option<Duration>,
    /// Replay a capture from `mosquitto_sub -v` instead of simulating devices. The capture loops at 20 messages per
    /// second.
    #[arg(long, value_name = "FILE")]
    replay: Option<PathBuf>,
    /// Only kill and restart brokers when a key is pressed.
    #[arg(long)]
    manual: bool,
    #[arg(long, hide = true)]
    janitor: bool,
}

impl Demo {
    /// Runs the demo until its time is over, or until a key or a signal ends it. The running program must be `primer`.
    ///
    /// # Errors
    /// Fails if the plant does not start, or if an acknowledged message has not arrived at the end.
    pub fn run(&self) -> anyhow::Result<()> {
        let runtime = tokio::runtime::Runtime::new().context("failed to start async runtime")?;
        let outcome =
            if self.janitor { runtime.block_on(cleanup::run()) } else { runtime.block_on(self.run_until_signal()) };
        runtime.shutdown_timeout(Duration::from_secs(1));
        outcome
    }

    async fn run_until_signal(&self) -> anyhow::Result<()> {
        let plant = self.replay.as_deref().map_or_else(|| Ok(Plant::simulated()), Plant::captured)?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            outcome = async { DemoScenario::start(plant, self.duration, self.manual).await?.run().await } => outcome,
            _ = interrupt.recv() => Ok(()),
            _ = terminate.recv() => Ok(()),
        }
    }
}
