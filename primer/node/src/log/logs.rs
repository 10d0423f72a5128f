//! Logs of a node, as all their tasks share them.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use parking_lot::{Mutex, RwLock};
use primer_core::trie::Trie;
use primer_mesh::log::{
    Amendment, Generations, Reach,
    query::{Answer, Frame, Query},
    wire::{Directory, LogId},
};
use tokio::{
    sync::{Notify, oneshot},
    task::JoinHandle,
    time::timeout,
};

use super::{
    appender::Appender,
    definition::{LogDefinition, WhenBlocked},
    driver::Driver,
    error::LogError,
    limits::{BEAT, RECORD_BYTES_MAX},
    shared_log::SharedLog,
};
use crate::services::Handle;
use crate::{budget::Budget, clock::Clock, journal::CommitId, log::host::LogHost, watched::Watched};

pub(crate) struct Logs {
    host: Weak<LogHost>,
    pub(super) clock: Clock,
    pub(super) budget: Arc<Budget>,
    /// Driver between the opening of the store and the start of the node.
    pub(super) restored: Mutex<Option<Box<Driver>>>,
    pub(super) inputs: Mutex<Vec<Input>>,
    pub(super) has_inputs: Notify,
    pub(super) has_records_to_move: Notify,
    pub(super) catalog: Watched<Catalog>,
    pub(super) reach: Watched<Reach>,
    pub(super) generations: Mutex<Generations>,
    /// Definitions from the configuration that the directory does not have yet.
    pub(super) defined: Mutex<BTreeMap<String, Arc<LogDefinition>>>,
    /// Appenders by the name of their log, and by whether they use the outbox.
    appenders: Mutex<BTreeMap<(String, bool), Arc<Appender>>>,
    bindings: RwLock<Trie<usize, Arc<Appender>>>,

    /// Size of the largest record that all nodes take.
    pub(super) common_record_bytes_max: Arc<AtomicUsize>,
    /// Last commit of unawaited records. The commit may not be synced yet.
    pub(super) unsynced: Mutex<CommitId>,
    /// Each piece of work that a stop waits for holds a clone.
    pub(super) unfinished: Arc<()>,
    /// True once the node is about to stop, so that nothing is put off.
    pub(super) is_flushing: AtomicBool,
    is_stopped: Arc<Watched<bool>>,
}

/// Prints no fields: each delivery refers to the logs.
impl std::fmt::Debug for Logs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Logs")
    }
}

/// Input of the driver.
#[derive(Debug)]
pub(super) enum Input {
    Frame(Box<Frame>),
    /// An append or a change of an entry.
    Request(Box<Query>, oneshot::Sender<Answer>),
    Amend(Amendment),
    /// The batches of a log up to an index are in its files.
    Moved(LogId, u64),
    /// A log is to be created, and there is no directory.
    Found,
    Promote,
    /// The replica of a log is to be emptied. The answer comes when that is durable.
    Reset(LogId, oneshot::Sender<()>),
    /// All state is to be written now.
    Flush(oneshot::Sender<()>),
}

/// Durable directory, with the logs that it names.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    pub(super) directory: Directory,
    pub(super) logs: BTreeMap<LogId, Arc<SharedLog>>,
    /// True if all nodes that answer have this directory.
    pub(super) is_spread: bool,
}

/// Task that ends with this handle.
#[derive(Debug)]
pub(super) struct OwnedTask(pub(super) JoinHandle<()>);

impl Drop for OwnedTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Catalog {
    pub(super) fn named(&self, name: &str) -> Option<Arc<SharedLog>> {
        self.logs.get(&self.directory.named(name)?.id).cloned()
    }
}

impl Logs {
    pub(super) fn new(host: &Arc<LogHost>) -> Self {
        Self {
            host: Arc::downgrade(host),
            clock: host.services.clock.clone(),
            budget: Arc::clone(&host.services.budget),
            restored: Mutex::default(),
            inputs: Mutex::default(),
            has_inputs: Notify::new(),
            has_records_to_move: Notify::new(),
            catalog: Watched::default(),
            reach: Watched::default(),
            generations: Mutex::default(),
            defined: Mutex::default(),
            appenders: Mutex::default(),
            bindings: RwLock::new(Trie::new()),

            unsynced: Mutex::new(CommitId::NOW),
            common_record_bytes_max: Arc::new(RECORD_BYTES_MAX.into()),
            unfinished: Arc::default(),
            is_flushing: AtomicBool::new(false),
            is_stopped: Arc::default(),
        }
    }

    /// Ends all tasks.
    pub(super) fn end(&self) {
        self.is_stopped.set(true);
        self.restored.lock().take();
        self.inputs.lock().clear();
        self.all().iter().for_each(|log| log.close());
        let appenders = std::mem::take(&mut *self.appenders.lock());
        appenders.values().for_each(|appender| appender.close());
    }

    pub(super) fn is_stopped(&self) -> bool {
        *self.is_stopped.borrow()
    }

    pub(super) fn host(&self) -> Option<Handle<LogHost>> {
        self.host.upgrade().map(|host| host.handle())
    }

    /// Runs a task until the node stops.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.spawn_boxed(Box::pin(task))
    }

    fn spawn_boxed(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) -> JoinHandle<()> {
        let runtime = self
            .host()
            .and_then(|host| host.services.runtime().cloned())
            .unwrap_or_else(tokio::runtime::Handle::current);
        let is_stopped = Arc::clone(&self.is_stopped);
        crate::system::spawn_on(&runtime, async move {
            tokio::select! {
                biased;
                () = is_stopped.wait_for(|is_stopped| *is_stopped) => {}
                () = task => {}
            }
        })
    }

    pub(super) fn tell(&self, input: Input) {
        let mut inputs = self.inputs.lock();
        if !self.is_stopped() {
            inputs.push(input);
            self.has_inputs.notify_one();
        }
    }

    pub(super) fn all(&self) -> Vec<Arc<SharedLog>> {
        self.catalog.borrow().logs.values().cloned().collect()
    }

    /// Returns true if a log exists, or is about to be created.
    pub(super) fn knows(&self, name: &str) -> bool {
        let is_defined = self.defined.lock().contains_key(name);
        is_defined || self.catalog.borrow().directory.named(name).is_some()
    }

    /// Returns a log. Waits a moment for a log that is about to be created.
    pub(super) async fn find(&self, name: &str) -> Result<Arc<SharedLog>, LogError> {
        if !self.knows(name) {
            return Err(LogError::Unknown(name.to_owned()));
        }
        self.until(4, |catalog| catalog.directory.named(name).is_some()).await?;
        self.catalog.borrow().named(name).ok_or(LogError::Blocked)
    }

    /// Waits some seconds at most until `is_so` returns true.
    pub(super) async fn until(&self, seconds: u32, is_so: impl FnMut(&Catalog) -> bool) -> Result<(), LogError> {
        timeout(BEAT * seconds, self.catalog.wait_for(is_so)).await.map_err(|_| LogError::Blocked)
    }

    /// Returns the maximum number of bytes of a record. A request has as many at most.
    pub(super) fn record_bytes_max(&self) -> usize {
        let of_store = self.host().and_then(|host| Some(host.services.journal()?.store().draft_bytes_max() / 2));
        of_store.unwrap_or(RECORD_BYTES_MAX).min(RECORD_BYTES_MAX)
    }

    pub(super) fn appender(&self, name: &str, has_outbox: bool) -> Arc<Appender> {
        let bytes_max = Arc::clone(&self.common_record_bytes_max);
        Arc::clone(
            self.appenders
                .lock()
                .entry((name.to_owned(), has_outbox))
                .or_insert_with(|| Appender::new(name, has_outbox, bytes_max)),
        )
    }

    /// Returns the appenders of the logs that are bound to a topic.
    pub(super) fn bound_to(&self, topic: &str) -> Vec<Arc<Appender>> {
        let mut appenders: Vec<Arc<Appender>> = Vec::new();
        self.bindings.read().matching(topic, |node| {
            for (_, appender) in node.direct() {
                if !appenders.iter().any(|known| Arc::ptr_eq(known, appender)) {
                    appenders.push(Arc::clone(appender));
                }
            }
        });
        appenders
    }

    /// Builds the bindings from the directory and the configuration.
    pub(super) fn bind(&self) {
        let mut bindings = self.bindings.write();
        let mut definitions = self.defined.lock().clone();
        for log in self.all() {
            definitions.entry(log.name()).or_insert_with(|| log.definition());
        }
        *bindings = Trie::new();
        self.appenders
            .lock()
            .retain(|(name, _), appender| definitions.contains_key(name) || Arc::strong_count(appender) > 1);
        for (key, (name, definition)) in definitions.iter().enumerate() {
            for filter in &definition.bind {
                // The filters of a definition are checked already.
                let _ = bindings.insert(
                    filter,
                    None,
                    key,
                    self.appender(name, definition.when_blocked == WhenBlocked::Queue),
                );
            }
        }
        let is_bound = definitions.values().any(|definition| !definition.bind.is_empty());

        self.host().iter().for_each(|host| host.has_bound_logs.store(is_bound, Ordering::Release));
    }
}
