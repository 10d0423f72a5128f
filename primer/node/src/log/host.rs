//! The node component that owns the logs, and creates, changes and deletes them.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use primer_core::{address::Address, commit::Refused};
use primer_mesh::log::Amendment;
use tokio::time::{sleep, timeout};

use super::{
    appender::Appender,
    definition::LogDefinition,
    error::LogError,
    handle::Log,
    info::{LogInfo, ReplicaInfo},
    limits::{BEAT, DECISION_S, RETRY},
    logs::{Input, Logs},
    outbox,
};
use crate::{
    queue::queues::Queues,
    services::{Handle, NodeServices},
    system::random,
    table::Tables,
};

/// A node's logs, together with the other components that they use.
///
/// Tasks and readers only share the [`Logs`], so that they do not keep the node alive while they wait.
#[derive(Debug)]
pub struct LogHost {
    /// The node's queues, which hold the outboxes and dead letters.
    pub(super) queues: Arc<Queues>,
    pub(super) tables: Arc<Tables>,
    pub(super) services: Arc<NodeServices>,
    pub(super) logs: OnceLock<Arc<Logs>>,
    /// True if any log is bound to topics.
    pub(super) has_bound_logs: AtomicBool,
}

/// A [`Node`](crate::Node), as passed to an [`Appender`] by a frontend.
pub trait HasLogs {
    /// Returns the node component that owns the logs.
    fn log_host(&self) -> &Arc<LogHost>;
}

impl LogHost {
    pub(crate) fn new(services: Arc<NodeServices>, tables: Arc<Tables>, queues: Arc<Queues>) -> Self {
        Self { queues, tables, services, logs: OnceLock::new(), has_bound_logs: AtomicBool::new(false) }
    }

    pub(super) fn logs(self: &Arc<Self>) -> &Arc<Logs> {
        self.logs.get_or_init(|| Arc::new(Logs::new(self)))
    }

    /// Returns a reference that keeps the node alive.
    pub(crate) fn handle(self: &Arc<Self>) -> Handle<Self> {
        self.services.handle(self)
    }

    /// Stops all log tasks.
    pub(crate) fn end(&self) {
        self.logs.get().into_iter().for_each(|logs| logs.end());
    }

    /// Returns a handle to an existing log.
    pub(crate) fn log(self: &Arc<Self>, name: &str) -> Result<Log, LogError> {
        let log = self.logs().knows(name).then(|| self.unchecked_log_handle(name));
        log.ok_or_else(|| LogError::Unknown(name.to_owned()))
    }

    /// Creates a log on all nodes.
    pub(crate) async fn create_log(self: &Arc<Self>, name: &str, definition: LogDefinition) -> Result<Log, LogError> {
        let logs = self.logs();
        let mut layout = definition.layout(random(), name)?;
        if logs.catalog.borrow().directory.named(name).is_none() {
            logs.check_capacity(&layout)?;
            logs.send_input(Input::Found);
            logs.until(DECISION_S, |catalog| !catalog.directory.voters.is_empty()).await?;
            layout.chain = Some(logs.reach.borrow().view.chain(&layout, |_| true))
                .filter(|chain| !chain.is_empty())
                .ok_or(LogError::Blocked)?;
            logs.amend(Amendment::Create(layout)).await?;
        }
        let is_same = *logs.find(name).await?.definition() == definition;
        if is_same { self.log(name) } else { Err(LogError::Exists(name.to_owned())) }
    }

    /// Deletes a log, including its records and groups, on all nodes.
    pub(crate) async fn delete_log(self: &Arc<Self>, name: &str) -> Result<(), LogError> {
        self.logs().amend(Amendment::Delete(self.logs().find(name).await?.id)).await
    }

    /// Makes this node the sole voter after a majority of the voters has been permanently lost.
    pub(crate) async fn promote(self: &Arc<Self>) -> Result<(), LogError> {
        let logs = self.logs();
        let directory = logs.catalog.borrow().directory.clone();
        let reach = logs.reach.borrow().clone();
        if directory.voters.is_empty() || directory.is_majority(|voter| reach.view.get(voter).is_some()) {
            return Err(LogError::NotLost("a quorum of voters is reachable"));
        }
        logs.send_input(Input::Promote);
        logs.until(DECISION_S, |catalog| catalog.directory.rank.era != directory.rank.era).await
    }

    /// Returns this node's view of all logs, sorted by name.
    pub(crate) fn log_infos(self: &Arc<Self>) -> Vec<LogInfo> {
        let mut infos: Vec<LogInfo> = self.logs().all().iter().map(|log| LogInfo::of(self, log, &[])).collect();
        infos.sort_by(|a, b| a.name.cmp(&b.name));
        infos
    }

    /// Returns a handle to a log that does not have to exist yet.
    pub(crate) fn unchecked_log_handle(self: &Arc<Self>, name: &str) -> Log {
        Log { host: self.handle(), name: name.into(), filter: None, is_provisional: false }
    }

    /// Creates or changes a log as soon as the voters respond.
    pub(crate) fn define_log(self: &Arc<Self>, name: &str, definition: LogDefinition) -> Result<(), LogError> {
        definition.check(name)?;
        let logs = Arc::clone(self.logs());
        let name = name.to_owned();
        let is_pending = logs.defined.lock().insert(name.clone(), Arc::new(definition)).is_some();
        logs.bind();
        if !is_pending {
            logs.spawn(Arc::clone(&logs).retry_definition(name));
        }
        Ok(())
    }

    /// Returns true if the logs would lose nothing and remain available if this node handed over and stopped.
    pub(crate) async fn are_logs_safe(self: &Arc<Self>) -> bool {
        let logs = self.logs();
        let directory = logs.catalog.borrow().directory.clone();
        let reach = logs.reach.borrow().clone();
        let is_draining = self
            .services
            .cluster()
            .is_some_and(|cluster| cluster.peers().first().is_some_and(|own| own.member.is_draining));
        let stays = |incarnation| reach.stays(incarnation);
        let mut is_safe = directory.keeps_quorum_after_stop(&reach, logs.catalog.borrow().is_spread, is_draining);
        for log in logs.all() {
            is_safe &= outbox::bytes(self, &log.name()) == 0;
            is_safe = is_safe && !(is_draining && log.state.lock().is_head) && logs.is_copied(&log, stays).await;
        }
        is_safe
    }

    /// Waits until all appends and acknowledgments so far are durable, for at most `patience` or one second, whichever
    /// is longer.
    pub(crate) async fn flush_logs(self: &Arc<Self>, patience: Duration) {
        let logs = self.logs();
        logs.is_flushing.store(true, Ordering::Relaxed);
        let finished = async {
            while Arc::strong_count(&logs.unfinished) > 1 {
                sleep(RETRY).await;
            }
        };
        // Records that do not finish in time are not acknowledged.
        let _ = timeout(patience.max(BEAT), finished).await;
        logs.flush().await;
    }

    /// Returns true if every log is on its assigned replicas and this node has no older records to fetch.
    pub(crate) fn are_logs_placed(self: &Arc<Self>) -> bool {
        let logs = self.logs();
        let view = logs.reach.borrow().view.clone();
        logs.all().iter().all(|log| {
            let state = log.state.lock();
            !state.is_filling && !view.is_misplaced(&state.layout)
        })
    }

    /// Returns the log voters, and whether all responsive nodes have the same directory. There are no voters until the
    /// first log is created.
    pub(crate) fn voters(self: &Arc<Self>) -> (Vec<ReplicaInfo>, bool) {
        let catalog = self.logs().catalog.borrow();
        (
            catalog.directory.voters.iter().map(|incarnation| ReplicaInfo::of(self, *incarnation, None)).collect(),
            catalog.is_spread,
        )
    }

    /// Returns true if any log is bound to topics.
    #[inline]
    pub(crate) fn has_bound_logs(&self) -> bool {
        self.has_bound_logs.load(Ordering::Acquire)
    }

    /// Returns the appenders for a publish: either that of the log named by the topic, or those of the logs bound to
    /// it.
    pub(crate) fn appenders_for_topic(self: &Arc<Self>, topic: &str) -> Result<Vec<Arc<Appender>>, Refused> {
        let logs = self.logs();
        match Address::of(topic) {
            Address::Log(name) if logs.knows(name) => Ok(vec![logs.appender(name, false)]),
            Address::Log(_) => Err(Refused::NoSuchLog),
            _ if topic.starts_with('$') || !self.has_bound_logs() => Ok(Vec::new()),
            _ => Ok(logs.bound_to(topic)),
        }
    }
}
