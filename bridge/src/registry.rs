//! Keeps a broker's bridges in sync with the definitions in a shared table.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use primer::Node;
use primer_diagnostic::{Context, Diagnostic};
use serde_json::Value;
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout, timeout_at},
};

use crate::{
    bridge::{BridgeServices, RunRequest, TABLE},
    definition::BridgeDefinition,
    limits::{BRIDGES_MAX, DRAIN, LANE_GRACE},
    outbox::LaneSpec,
    plan::BridgePlan,
    stats::BridgeReporter,
    status::BridgeStatus,
    supervisor::{BridgeSupervisor, SYNCED},
    upgrade,
};

/// Supervision interval on a standalone node, and in a cluster, where it adds to the failover time.
const TICK: (Duration, Duration) = (Duration::from_secs(1), Duration::from_millis(100));

pub(crate) struct BridgeRegistry {
    pub(crate) around: BridgeServices,
    pub(crate) state: Mutex<RegistryState>,
    me: Weak<Self>,
}

#[derive(Debug, Default)]
pub(crate) struct RegistryState {
    pub(crate) running: BTreeMap<String, RunningBridge>,
    /// Count of changes by other nodes when the definitions were last read, or `None` if they need to be reread.
    read_at: Option<u64>,
    phase: RegistryPhase,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum RegistryPhase {
    /// Definitions can be stored, but no bridge connects yet.
    #[default]
    Prepared,
    Running,
    Stopped,
}

#[derive(Debug)]
pub(crate) struct RunningBridge {
    pub(crate) supervisor: BridgeSupervisor,
    report: BridgeReporter,
}

/// Ticks until the bridges or the node stop.
async fn supervise(registry: Arc<BridgeRegistry>) {
    let broker = &registry.around.broker;
    loop {
        let is_electing = broker.node().cluster().is_some() && !registry.state.lock().running.is_empty();
        // Either a change or the timeout starts the next round.
        let _ = timeout(if is_electing { TICK.1 } else { TICK.0 }, registry.around.changed.notified()).await;
        {
            let mut state = registry.state.lock();
            if state.phase == RegistryPhase::Stopped {
                return;
            } else if broker.node().backend().is_stopping() {
                let request = RunRequest::Stop { until: Instant::now(), sends_backlog: false };
                state
                    .running
                    .values_mut()
                    .flat_map(|running| running.supervisor.end(request))
                    .for_each(|task| task.abort());
                return;
            }
            registry.tick(&mut state);
        }
        for status in registry
            .statuses(|running| running.supervisor.is_responsible() && running.report.is_due(&running.supervisor))
            .await
        {
            if let Some(entry) = registry.state.lock().running.get_mut(&status.name) {
                entry.report.publish(broker, Some(&status));
            }
        }
    }
}

impl BridgeRegistry {
    pub(crate) fn new(around: BridgeServices) -> Arc<Self> {
        Arc::new_cyclic(|me| Self { around, state: Mutex::default(), me: me.clone() })
    }

    pub(crate) fn run(self: &Arc<Self>) {
        let mut state = self.state.lock();
        if state.phase == RegistryPhase::Prepared {
            state.phase = RegistryPhase::Running;
            self.tick(&mut state);
            primer::frontend::system::spawn(supervise(Arc::clone(self)));
        }
    }

    pub(crate) async fn stop(&self, deadline: Duration) {
        let node = self.around.broker.node();
        let until = Instant::now() + deadline;
        let request =
            RunRequest::Stop { until, sends_backlog: node.backend().storage().is_none() && node.cluster().is_none() };
        let tasks: Vec<JoinHandle<()>> = {
            let mut state = self.state.lock();
            state.phase = RegistryPhase::Stopped;
            state.running.values_mut().flat_map(|running| running.supervisor.end(request)).collect()
        };
        self.around.changed.notify_one();
        for task in tasks {
            // Messages that are not sent in time stay in the outbox.
            let _ = timeout_at(until + Duration::from_secs(1), task).await;
        }
        // Lets another node take over immediately.
        let all = std::mem::take(&mut self.state.lock().running);
        for (name, running) in
            all.into_iter().filter(|_| matches!(request, RunRequest::Stop { sends_backlog: true, .. }))
        {
            if let backlog @ 1.. = crate::outbox::backlog(&running.supervisor.orders().lanes) {
                let hint = "start the broker with `--data DIR` to keep the outbox across restarts";
                tracing::warn!(bridge = name, count = backlog, hint, "discarding unsent messages at shutdown");
            }
        }
    }

    pub(crate) fn node(&self) -> &Node {
        self.around.broker.node()
    }

    pub(crate) async fn statuses(&self, is_wanted: impl Fn(&RunningBridge) -> bool) -> Vec<BridgeStatus> {
        let each = |entry: &RunningBridge| (entry.report.status(&entry.supervisor), entry.supervisor.orders().lanes);
        let all: Vec<(BridgeStatus, Arc<[LaneSpec]>)> =
            self.state.lock().running.values().filter(|running| is_wanted(running)).map(each).collect();
        let mut statuses = Vec::new();
        for (mut status, lanes) in all {
            for lane in lanes.iter().filter(|_| status.backlog > 0) {
                let age = lane
                    .oldest_unix_ms()
                    .await
                    .map(|unix_ms| self.node().backend().clock().unix_ms().saturating_sub(unix_ms));
                status.oldest_ms = status.oldest_ms.max(age);
            }
            statuses.push(status);
        }
        statuses
    }

    /// Stores or removes a bridge's definition and applies the change.
    pub(crate) fn define(
        &self,
        state: &mut RegistryState,
        name: &str,
        definition: Option<&BridgeDefinition>,
    ) -> Result<(), Diagnostic> {
        let table = self.node().shared_table(TABLE);
        let json = definition.map(|definition| Value::from(definition.to_keys()).to_string().into_bytes());
        // Write the definition even if it is unchanged, so that it wins over an earlier deletion across a partition.
        table.set(name, json.as_deref()).context("failed to store bridge definition")?;
        state.read_at = None;
        self.tick(state);
        Ok(())
    }

    /// Applies changed definitions, and ticks each supervisor.
    pub(crate) fn tick(&self, state: &mut RegistryState) {
        if state.phase != RegistryPhase::Running {
            return;
        }
        let changes = self.node().backend().find_shared_table(TABLE).map_or(0, |table| table.foreign_changes());
        let mut has_changed = state.read_at.replace(changes) != Some(changes);
        if has_changed {
            self.apply_definitions(state);
        }
        for (name, entry) in &mut state.running {
            if entry.supervisor.clean_up_lanes() {
                let applied = entry.supervisor.apply(entry.supervisor.orders().plan);
                applied
                    .unwrap_or_else(|error| tracing::error!(bridge = name, %error, "failed to recreate bridge outbox"));
                has_changed = true;
            }
        }
        if has_changed {
            let brokers = state.running.values().filter(|running| running.supervisor.orders().plan.is_mqtt()).count();
            for entry in state.running.values() {
                entry.supervisor.bridge.has_sibling.store(brokers > 1, Ordering::Relaxed);
            }
            self.around
                .broker
                .set_outlets(state.running.values().map(|running| Arc::clone(&running.supervisor.outlet)).collect());
        }
        for entry in state.running.values_mut() {
            entry.supervisor.tick(self.around.seed);
            entry.report.tick(&entry.supervisor);
            if entry.supervisor.is_responsible() {
                entry.report.notify(&entry.supervisor, entry.supervisor.presence.is_connected);
            } else {
                entry.report.forget_published();
            }
        }
    }

    fn apply_definitions(&self, state: &mut RegistryState) {
        let wanted = stored_definitions(self.node());
        for (name, removed) in state.running.extract_if(.., |name, _| !wanted.contains_key(name)) {
            self.retire(&name, removed);
        }
        // A bridge that is absent for a run misses changes to retained messages.
        if let Some(table) = self.node().backend().find_shared_table(TABLE).filter(|_| self.node().cluster().is_none())
        {
            let is_stale = |(name, part): (&str, &str)| part == SYNCED && !wanted.contains_key(name);
            for (key, _) in table.entries("") {
                if key.split_once('/').is_some_and(is_stale) {
                    // If this fails, it is retried on the next start.
                    let _ = table.set(&key, None);
                }
            }
        }
        for (name, definition) in wanted.into_iter().take(BRIDGES_MAX) {
            if let Err(Diagnostic { message: error, hint }) = self.follow(state, &name, definition) {
                tracing::error!(bridge = name, error, hint, "failed to apply bridge definition");
            }
        }
    }

    fn follow(&self, state: &mut RegistryState, name: &str, definition: BridgeDefinition) -> Result<(), Diagnostic> {
        let Some(entry) = state.running.get_mut(name) else {
            let supervisor = BridgeSupervisor::new(&self.around, name, BridgePlan::new(name, definition)?)?;
            state.running.insert(name.to_owned(), RunningBridge { supervisor, report: BridgeReporter::new() });
            return Ok(());
        };
        if entry.supervisor.orders().plan.definition != definition {
            entry.supervisor.apply(Arc::new(BridgePlan::new(name, definition)?))?;
        }
        Ok(())
    }

    /// Removes a bridge permanently. Queues that still hold messages are kept.
    fn retire(&self, name: &str, RunningBridge { mut supervisor, mut report }: RunningBridge) {
        tracing::info!(bridge = name, "bridge removed");
        report.notify(&supervisor, false);
        report.publish(&self.around.broker, None);
        let tasks = supervisor.end(RunRequest::Remove);
        let lanes = supervisor.orders().lanes;
        let node = self.node().clone();
        let name = name.to_owned();
        let me = self.me.clone();
        primer::frontend::system::spawn(async move {
            for task in tasks {
                // A slow task will exit on its own later.
                let _ = timeout(2 * DRAIN, task).await;
            }
            tokio::time::sleep(LANE_GRACE).await;
            let Some(registry) = me.upgrade() else { return };
            let state = registry.state.lock();
            if state.running.contains_key(&name) {
                return; // created again meanwhile
            }
            for lane in lanes.iter().filter(|lane| lane.queue.is_known_empty()) {
                // Another node may have deleted the queue already.
                let _ = node.delete_queue(lane.queue.name());
            }
            for table in node
                .backend()
                .find_shared_table(TABLE)
                .into_iter()
                .chain(node.backend().find_table(crate::link::EXCHANGES))
            {
                table.entries(&format!("{name}/")).into_iter().for_each(|(key, _)| drop(table.set(&key, None)));
            }
        });
    }
}

impl std::fmt::Debug for BridgeRegistry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BridgeRegistry").finish_non_exhaustive()
    }
}

/// Returns the stored definitions. Any that cannot be parsed are logged and skipped.
pub(crate) fn stored_definitions(node: &Node) -> BTreeMap<String, BridgeDefinition> {
    let all = node.backend().find_shared_table(TABLE).map(|table| table.entries("")).unwrap_or_default();
    let parse = |(name, json): (String, Vec<u8>)| {
        let definition = upgrade::decode_definition(&json).inspect_err(|error| {
            tracing::error!(bridge = name, %error, "failed to parse stored bridge definition; skipping bridge");
        });
        Some((name.clone(), definition.ok()?))
    };
    all.into_iter().filter(|(key, _)| !key.contains('/')).filter_map(parse).collect()
}

/// Returns a store table entry with the bridge's secrets redacted, or `None` if the entry is not a bridge definition.
#[must_use]
pub fn entry_without_secrets(table: &str, key: &str, value: &[u8]) -> Option<Vec<u8>> {
    if table != TABLE || key.contains('/') {
        return None;
    }
    let redact = |definition: BridgeDefinition| serde_json::to_vec(&definition.without_secrets().to_keys()).ok();
    // If this version cannot parse the definition, its secrets could be anywhere in it.
    Some(upgrade::decode_definition(value).ok().and_then(redact).unwrap_or_else(|| b"null".to_vec()))
}
