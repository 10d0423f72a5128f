//! Runs rules on a node.
//!
//! ```text
//! files, commands -> library (versions) -> active (one rule set) -> ingress: within each publish
//!                                                                -> group:   a consumer of a queue each
//! ```

mod active;
mod catalog;
mod circuit_breaker;
mod cluster_history;
mod cluster_state;
mod cluster_stats;
mod cluster_trace;
mod commands;
mod common_scripts;
mod convert;
mod diff;
mod directory;
mod failure_streak;
mod history;
mod ingress;
mod instance;
mod library;
mod log_source;
mod queued;
mod reload;
mod rule_queue;
mod sender_delay;
mod silence;
mod stats;
mod trace;
pub mod view;

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use primer::{Node, frontend::command::CommandError};
use primer_diagnostic::Diagnostic;
use tokio::runtime::Handle;

use self::{
    active::ActiveRules,
    directory::RulesDirectory,
    ingress::{IngressHook, SharedIngressRules},
    instance::RuleInstance,
    library::ScriptLibrary,
    trace::Tracers,
};
pub use self::{reload::ReloadOutcome, stats::RuleStats};
use crate::{commands::ApplyScript, host::Host, lookup::LookupTables};

/// Name prefix for the queues of rules that read from topics.
pub const OWN_QUEUES: &str = primer_core::queue::name::RULE_PREFIX;
/// The handler name for rule commands, as in `$CONTROL/rules/v1`.
pub const COMMANDS: &str = "rules";
/// Name of the table that holds the scripts.
const SCRIPTS: &str = "rules";
/// Interval between directory scans. A change is loaded once two consecutive scans find the same content.
const SCAN_INTERVAL: Duration = Duration::from_millis(500);

/// The rules running on a node. Dropping this value stops them.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use primer::{Message, Node};
/// use primer_mapping::{Host, Mapping};
/// let node = Node::builder().start().await?;
/// let rules = Mapping::start(&node, Host::new(), None);
/// rules.apply("heat", r#"
///     rule("overheat", "sensors/+/temp", |msg| {
///         if msg.json.celsius > 80.0 { enqueue("alarms", msg); }
///         ok
///     });
/// "#).await?;
/// node.publish(Message::new(r#"{"celsius": 81.5}"#).topic("sensors/7/temp")).await?;
/// let alarm = node.queue("alarms")?.consume(1)?.next().await.expect("the node runs");
/// assert_eq!(alarm.text(), Some(r#"{"celsius": 81.5}"#));
/// rules.stop().await;
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug)]
pub struct Mapping {
    shared: Arc<MappingState>,
    watch: tokio::task::JoinHandle<()>,
    /// The task that applies script changes from other nodes.
    follower: tokio::task::JoinHandle<()>,
}

/// Data shared by all rules on a node.
#[derive(Debug)]
pub(crate) struct MappingState {
    pub(crate) node: Node,
    host: Host,
    lookups: Arc<LookupTables>,
    /// Errors in table files, by file.
    table_errors: Mutex<BTreeMap<String, String>>,
    pub(crate) tracers: Arc<Tracers>,
    ingress_rules: Arc<SharedIngressRules>,
    active: Mutex<ActiveRules>,
    folder: Mutex<Option<RulesDirectory>>,
    runtime: Handle,
}

impl MappingState {
    /// Returns the instances of all active rules.
    fn instances(&self) -> Vec<Arc<RuleInstance>> {
        self.ingress_rules.current.read().instances.clone()
    }

    fn instance(&self, id: &str) -> Result<Arc<RuleInstance>, CommandError> {
        let instances = self.instances();
        let found = instances.iter().find(|instance| *instance.id == *id).cloned();
        found.ok_or_else(|| {
            let known: Vec<&str> = instances.iter().map(|instance| &*instance.id).take(20).collect();
            let hint = if known.is_empty() {
                "no rules are loaded; add some with `primer rule apply FILE`".to_owned()
            } else {
                format!("available rules: {}", known.join(", "))
            };
            CommandError::not_found(format!("rule {id:?} not found")).with_hint(hint)
        })
    }
}

impl Mapping {
    /// Activates the scripts stored on the node, then those in the directory, if there is one. A script's errors are
    /// logged and reported by the commands, and don't prevent the other scripts from being activated.
    ///
    /// Call this before the node accepts connections, so that `ingress` rules see the very first publish.
    ///
    /// # Panics
    /// Panics if called outside a Tokio runtime.
    #[must_use]
    pub fn start(node: &Node, host: Host, directory: Option<PathBuf>) -> Self {
        let lookups = match &directory {
            Some(directory) => Arc::new(LookupTables::in_directory(directory.clone())),
            None => Arc::clone(host.tables()),
        };
        let ingress_rules = Arc::new(SharedIngressRules::default());
        let tracers = Arc::new(Tracers::default());
        let library = ScriptLibrary::open(node.table(SCRIPTS));
        let shared = Arc::new(MappingState {
            node: node.clone(),
            host: host.lookups(Arc::clone(&lookups)),
            lookups,
            table_errors: Mutex::default(),
            tracers: Arc::clone(&tracers),
            ingress_rules: Arc::clone(&ingress_rules),
            active: Mutex::new(ActiveRules::new(library)),
            folder: Mutex::new(directory.map(RulesDirectory::new)),
            runtime: Handle::current(),
        });
        reload::tables(&shared);
        shared.active.lock().begin(&shared);
        reload::log_outcome(&reload::now(&shared, true));
        let hook = IngressHook { clock: node.backend().clock(), ingress_rules, tracers, admitted: 0.into() };
        node.backend().set_ingress(Arc::new(hook));
        node.backend().set_commands(COMMANDS, Arc::new(commands::router(Arc::downgrade(&shared))));
        cluster_stats::serve(&shared);
        cluster_history::serve(&shared);
        cluster_state::serve(&shared);
        cluster_trace::serve(&shared);
        let changes = common_scripts::table(node).watch("");
        let follower = primer::frontend::system::spawn(common_scripts::follow(Arc::downgrade(&shared), changes));
        let watch = primer::frontend::system::spawn(watch(Arc::downgrade(&shared)));
        Self { shared, watch, follower }
    }

    /// Returns the catalog of scripts.
    #[must_use]
    pub fn catalog(&self) -> Arc<dyn primer::frontend::definitions::Catalog> {
        Arc::new(catalog::ScriptCatalog(Arc::clone(&self.shared)))
    }

    /// Activates a new version of a script. It stays active across restarts.
    ///
    /// # Errors
    /// Returns an error if the script is invalid, conflicts with another script, or is defined in a file; the active
    /// rules are then unchanged. Also returns an error if the script is active but could not be stored.
    pub async fn apply(&self, name: &str, text: &str) -> Result<(), Diagnostic> {
        let request = ApplyScript { name: name.to_owned(), text: text.to_owned(), check: None };
        commands::apply(Arc::clone(&self.shared), request).await.map(drop).map_err(Diagnostic::from)
    }

    /// Reloads the directory immediately, retrying any scripts that had errors.
    pub async fn reload(&self) -> ReloadOutcome {
        let reloaded = reload::in_background(&self.shared).await;
        reload::log_outcome(&reloaded);
        reloaded
    }

    /// Stops the `queued` rules once their current batches are committed. `ingress` rules stay active until this value
    /// is dropped.
    pub async fn stop(&self) {
        self.watch.abort();
        self.follower.abort();
        let stopping = self.shared.active.lock().stop();
        for task in stopping {
            // If the task panicked, the panic handler has already reported it.
            let _ = task.await;
        }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        self.watch.abort();
        self.follower.abort();
        drop(self.shared.active.lock().stop());
        self.shared.ingress_rules.clear();
    }
}

/// Scans the directory periodically until the rules are shut down.
async fn watch(shared: Weak<MappingState>) {
    loop {
        tokio::time::sleep(SCAN_INTERVAL).await;
        let Some(shared) = shared.upgrade() else { break };
        let scanned = primer::frontend::system::spawn_blocking(move || {
            if shared.node.backend().is_stopping() {
                return;
            }
            reload::log_outcome(&reload::reload_when_changed(&shared));
            shared.active.lock().revive(&shared);
        });
        if scanned.await.is_err() {
            tracing::error!("panic while scanning rules directory");
        }
    }
}
