//! Log level of a running broker, and the commands of `$CONTROL/logging/v1`.
//!
//! ```text
//! getLevel
//! setLevel   level, seconds?   the configured level returns after 600 seconds by default
//! ```

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use primer::face::{Carrying, Commands, Fields};
use serde_json::json;
use tokio::{
    task::AbortHandle,
    time::{Instant, sleep_until},
};
use tracing_subscriber::{EnvFilter, Registry, reload::Handle};

/// Libraries whose log is left out unless the level names them. The Kafka client tells of every attempt, and the
/// bridge already says what matters in its own words.
pub(super) const QUIET: &str = "rskafka=off";

const LEVELS: [&str; 5] = ["error", "warn", "info", "debug", "trace"];

#[derive(Debug, Clone)]
pub(super) struct LogLevel(Arc<Mutex<Levels>>);

#[derive(Debug)]
struct Levels {
    handle: Handle<EnvFilter, Registry>,
    configured: String,
    /// Level of a command, with its end and its timer.
    passing: Option<(String, Instant, AbortHandle)>,
}

impl Levels {
    fn present(&self) -> &str {
        self.passing.as_ref().map_or(&self.configured, |(level, ..)| level)
    }

    fn apply(&self) {
        // A later directive wins, and parts that a filter does not name keep their level.
        if let Err(error) =
            self.handle.reload(EnvFilter::new(format!("{QUIET},{},{}", self.configured, self.present())))
        {
            tracing::warn!(%error, "cannot change the log level");
        }
    }
}

impl LogLevel {
    pub(super) fn new(handle: Handle<EnvFilter, Registry>, configured: String) -> Self {
        Self(Arc::new(Mutex::new(Levels { handle, configured, passing: None })))
    }

    pub(super) fn configure(&self, level: &str) {
        let mut levels = self.0.lock();
        level.clone_into(&mut levels.configured);
        levels.apply();
    }

    fn set(&self, level: String, end: Instant) -> Result<(), String> {
        // A filter would take a misspelt level for the name of a module.
        let is_valid = |part: &str| {
            let (module, level) = part.split_once('=').unwrap_or(("all", part));
            LEVELS.contains(&level)
                && !module.is_empty()
                && module.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_:".contains(&byte))
        };
        if !level.split(',').all(is_valid) {
            return Err(format!("the level is one of {}, or a filter such as primer_broker=debug", LEVELS.join(", ")));
        }
        let mut levels = self.0.lock();
        let shared = Arc::clone(&self.0);
        let timer = tokio::spawn(async move {
            sleep_until(end).await;
            let mut levels = shared.lock();
            levels.passing.take_if(|(_, known, _)| *known == end);
            levels.apply();
            tracing::info!("The log level is {} again", levels.present());
        });
        levels.passing.replace((level, end, timer.abort_handle())).iter().for_each(|(.., earlier)| earlier.abort());
        levels.apply();
        Ok(())
    }
}

impl Commands for LogLevel {
    fn unaudited(&self) -> &'static [&'static str] {
        &["getLevel"]
    }

    fn carry_out<'c>(&'c self, command: &'c str, mut fields: Fields, _room: usize) -> Carrying<'c> {
        Box::pin(async move {
            let now = Instant::now();
            match command {
                "getLevel" => fields.finish()?,
                "setLevel" => {
                    let level = fields.text("level")?;
                    let seconds = fields.count("seconds", 600, 24 * 3600)?;
                    fields.finish()?;
                    self.set(level, now + Duration::from_secs(seconds as u64))?;
                }
                other => return Err(format!("there is no command `{other}`: use getLevel or setLevel").into()),
            }
            let levels = self.0.lock();
            let seconds = levels.passing.as_ref().map(|(_, end, _)| end.duration_since(now).as_secs());
            Ok(json!({"level": levels.present(), "seconds": seconds}))
        })
    }
}
