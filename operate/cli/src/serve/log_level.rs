//! The log level of a running broker, and the `$CONTROL/logging/v1` commands.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use primer::{
    Node,
    frontend::{
        cluster::{Call, Replies},
        command::{CommandError, CommandRouter, within},
    },
};
use primer_broker::commands::logging::{self, GetLevel, LogLevels, SetLevel};
use primer_diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};
use tokio::{
    task::AbortHandle,
    time::{Instant, sleep_until},
};
use tracing_subscriber::{Registry, filter::Targets, reload::Handle};

/// Libraries that are silenced unless the filter names them. The Kafka client logs every attempt, and the bridge
/// already logs what matters.
const QUIET: &str = "rskafka=off";

const LEVELS: [&str; 5] = ["error", "warn", "info", "debug", "trace"];

/// Parses a filter such as `info,primer_broker=debug`.
pub(super) fn parse_filter(text: &str) -> anyhow::Result<Targets> {
    let directives = text.split(',').map(str::trim).filter(|directive| !directive.is_empty());
    let directives: Vec<&str> = [QUIET].into_iter().chain(directives).collect();
    Ok(directives.join(",").parse()?)
}

#[derive(Debug, Clone)]
pub(super) struct LogLevelControl(Arc<Mutex<Levels>>);

#[derive(Debug)]
struct Levels {
    handle: Handle<Targets, Registry>,
    configured: String,
    /// A temporary level set by a command, with its expiry time and timer.
    passing: Option<(String, Instant, AbortHandle)>,
}

impl Levels {
    fn present(&self) -> &str {
        self.passing.as_ref().map_or(&self.configured, |(level, ..)| level)
    }

    fn apply(&self) {
        // Later directives win, and modules that a filter does not mention keep their level.
        let filter = parse_filter(&format!("{},{}", self.configured, self.present()));
        if let Err(error) = filter.and_then(|filter| Ok(self.handle.reload(filter)?)) {
            tracing::warn!(%error, "failed to change log level");
        }
    }
}

impl LogLevelControl {
    pub(super) fn new(handle: Handle<Targets, Registry>, configured: String) -> Self {
        Self(Arc::new(Mutex::new(Levels { handle, configured, passing: None })))
    }

    pub(super) fn configure(&self, level: &str) {
        let mut levels = self.0.lock();
        level.clone_into(&mut levels.configured);
        levels.apply();
    }

    /// Registers the commands and serves requests from other nodes.
    pub(super) fn serve(&self, node: &Node) -> Arc<LevelService> {
        let service = Arc::new(LevelService { log: self.clone(), node: node.clone() });
        node.backend().channels().serve_call::<LogLevelCall>(&service);
        let weak = Arc::downgrade(&service);
        let router = CommandRouter::new(move || weak.upgrade()).on(get_level).on(set_level);
        node.backend().set_commands("logging", Arc::new(router));
        service
    }

    fn answer(&self, call: &LogLevelCall) -> Result<logging::LogLevel, Diagnostic> {
        let now = Instant::now();
        if let Some(wanted) = &call.wanted {
            let seconds = within("seconds", wanted.seconds, 600, 1..=24 * 3600)?;
            self.set(wanted.level.clone(), now + Duration::from_secs(seconds))?;
        }
        Ok(self.at(now))
    }

    fn at(&self, now: Instant) -> logging::LogLevel {
        let levels = self.0.lock();
        let seconds = levels.passing.as_ref().map(|(_, end, _)| end.duration_since(now).as_secs());
        logging::LogLevel { level: levels.present().to_owned(), seconds }
    }

    fn set(&self, level: String, end: Instant) -> Result<(), Diagnostic> {
        // The filter parser would treat a misspelled level as a module name.
        let is_valid = |part: &str| {
            let (module, level) = part.split_once('=').unwrap_or(("all", part));
            LEVELS.contains(&level)
                && !module.is_empty()
                && module.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_:".contains(&byte))
        };
        if !level.split(',').all(is_valid) {
            return Err(Diagnostic::new(format!("invalid log level {level:?}"))
                .with_hint(format!("use one of {}, or a filter such as `primer_broker=debug`", LEVELS.join(", "))));
        }
        let mut levels = self.0.lock();
        let shared = Arc::clone(&self.0);
        let timer = primer::frontend::system::spawn(async move {
            sleep_until(end).await;
            let mut levels = shared.lock();
            levels.passing.take_if(|(_, known, _)| *known == end);
            levels.apply();
            tracing::info!(filter = levels.present(), "restored configured log level");
        });
        levels.passing.replace((level, end, timer.abort_handle())).iter().for_each(|(.., earlier)| earlier.abort());
        levels.apply();
        Ok(())
    }
}

/// Asks a node for its log level, after setting it to `wanted` if given.
#[derive(Clone, Serialize, Deserialize)]
struct LogLevelCall {
    wanted: Option<logging::LogLevel>,
}

impl Call for LogLevelCall {
    const CHANNEL: &'static str = "$cluster/logging/level";
    type State = LevelService;
    type Reply = Result<logging::LogLevel, Diagnostic>;

    async fn answer(self, service: &Arc<LevelService>) -> Option<Self::Reply> {
        Some(service.log.answer(&self))
    }
}

/// Shared state for the commands. Dropping it disables them.
#[derive(Debug)]
pub(super) struct LevelService {
    log: LogLevelControl,
    node: Node,
}

impl LevelService {
    async fn ask(self: &Arc<Self>, call: LogLevelCall, only: Option<&str>) -> Result<LogLevels, CommandError> {
        let Replies { by_node, missing } = self.node.backend().gather(call, self, only).await?;
        let mut levels = by_node.into_iter().map(|(node, reply)| reply.map(|level| (node, level)));
        let (_, logging::LogLevel { level, seconds }) = levels.next().ok_or_else(CommandError::stopping)??;
        Ok(LogLevels { level, seconds, other_nodes: levels.collect::<Result<_, _>>()?, missing })
    }
}

async fn get_level(service: Arc<LevelService>, GetLevel { node }: GetLevel) -> Result<LogLevels, CommandError> {
    service.ask(LogLevelCall { wanted: None }, node.as_deref()).await
}

async fn set_level(service: Arc<LevelService>, request: SetLevel) -> Result<LogLevels, CommandError> {
    let SetLevel { level, seconds, node } = request;
    service.ask(LogLevelCall { wanted: Some(logging::LogLevel { level, seconds }) }, node.as_deref()).await
}
