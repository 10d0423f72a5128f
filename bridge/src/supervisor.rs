//! Supervises a bridge: its queues and outlet, its election in a cluster, its tasks and its retained messages.
//!
//! Every node has a supervisor for each bridge, but only the elected node connects. The registry calls
//! [`apply`](BridgeSupervisor::apply) when the definition changes, and [`tick`](BridgeSupervisor::tick) periodically.
//! The supervisor never touches a connection itself. It publishes [`LinkDirectives`], which each connection's task
//! follows.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
};

use primer::{Consumer, Group, error::QueueError, frontend::cluster::Peer};
use primer_broker::bridging::Outlet;
use primer_diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};
use tokio::{task::JoinHandle, time::Instant};
use tracing::Instrument;

use crate::{
    bridge::{Bridge, BridgeServices, LinkDirectives, RunRequest, pause_after},
    endpoint::RemoteKind,
    limits::{HEAL_RETRIES, LANE_GRACE},
    outbox,
    plan::BridgePlan,
    runner::ConnectionRunner,
    status::Phase,
};

/// Persistent state key: true while an operator has paused the bridge.
pub(crate) const PAUSED: &str = "paused";
/// Persistent state key: the names of the `out` mappings whose retained messages have been copied to the outbox.
pub(crate) const SYNCED: &str = "synced";
/// Persistent state key: the `out` mappings that messages in the outbox may need.
const MAPPINGS: &str = "mappings";
/// Persistent state key: the elected node's [`BridgePresence`].
const PRESENCE: &str = "presence";

/// A bridge's state on the elected node, shared with the other nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BridgePresence {
    pub(crate) node: Option<String>,
    pub(crate) address: String,
    pub(crate) is_connected: bool,
}

/// Progress of copying retained messages to the outbox, so that the remote also gets those that predate a mapping.
#[derive(Debug)]
enum RetainedSync {
    /// Some mappings may not have been copied yet.
    Pending,
    /// A task is copying. Once it finishes, the mappings are checked again, because it may have failed or the plan may
    /// have changed.
    Copying(JoinHandle<()>),
    /// All mappings in the current plan have been copied.
    Done,
}

/// The work needed to copy the retained messages of all mappings.
#[derive(Debug, Default)]
struct SyncPlan {
    /// Indexes of the routes to copy now.
    routes: Vec<usize>,
    /// Names of the mappings that are in sync once those routes have been copied.
    synced: BTreeSet<String>,
    /// Names of the mappings that cannot be copied until the bridge connects.
    deferred: BTreeSet<String>,
}

/// Schedules early reconnects after a node joins or returns.
#[derive(Debug, Default)]
struct HealRetries {
    /// Number of steady nodes at the last tick.
    nodes: usize,
    due_at: Vec<Instant>,
}

impl HealRetries {
    /// Records the number of steady nodes, and returns true if a retry is due.
    fn poll(&mut self, now: Instant, nodes: usize) -> bool {
        if nodes > std::mem::replace(&mut self.nodes, nodes) {
            self.due_at = HEAL_RETRIES.map(|delay| now + delay).into();
        }
        self.due_at.extract_if(.., |at| *at <= now).count() > 0
    }
}

#[derive(Debug)]
pub(crate) struct BridgeSupervisor {
    pub(crate) bridge: Arc<Bridge>,
    pub(crate) outlet: Arc<Outlet>,
    pub(crate) presence: BridgePresence,
    /// True if the definition has `***` in place of its secrets.
    pub(crate) lacks_secrets: bool,
    /// Election consumer. It is active only on the node that runs the bridge.
    candidate: Option<Consumer>,
    /// One task per connection.
    runners: Vec<JoinHandle<()>>,
    retained_sync: RetainedSync,
    /// When the current plan was applied.
    applied_at: Instant,
    /// Memory budget that the lane sizes were derived from.
    applied_budget: usize,
    heal_retries: HealRetries,
}

impl BridgeSupervisor {
    pub(crate) fn new(around: &BridgeServices, name: &str, plan: BridgePlan) -> Result<Self, QueueError> {
        let orders = LinkDirectives {
            plan: Arc::new(plan),
            lanes: Arc::default(),
            request: RunRequest::Rest(Phase::Standby),
            retries: 0,
        };
        let plan = Arc::clone(&orders.plan);
        let bridge = Arc::new(Bridge::new(name, around, orders));
        let outlet = Arc::new(Outlet {
            identity: Arc::clone(&bridge.identity),
            routes: Vec::new(),
            hold_ms: 0,
            state: Arc::clone(&bridge.outlet),
        });
        let mut supervisor = Self {
            bridge,
            outlet,
            presence: BridgePresence::default(),
            lacks_secrets: false,
            candidate: None,
            runners: Vec::new(),
            retained_sync: RetainedSync::Pending,
            applied_at: Instant::now(),
            applied_budget: 0,
            heal_retries: HealRetries::default(),
        };
        supervisor.apply(plan)?;
        if let Some(Diagnostic { message: reason, hint }) = supervisor.hold_reason() {
            tracing::warn!(bridge = name, reason, hint, "not connecting restored bridge");
        }
        Ok(supervisor)
    }

    pub(crate) fn orders(&self) -> LinkDirectives {
        self.bridge.orders.borrow().clone()
    }

    /// Applies a plan. The caller must pass the new outlet to the broker.
    pub(crate) fn apply(&mut self, plan: Arc<BridgePlan>) -> Result<(), QueueError> {
        let bridge = &self.bridge;
        let definition = &plan.definition;
        self.applied_budget = bridge.broker.options().node.memory_bytes_max;
        let (lanes, mut routes) = outbox::prepare(&bridge.broker, &bridge.name, &plan)?;
        if !definition.enabled {
            // Without routes, the bridge misses changes to retained messages, so it must copy them all again later.
            routes.clear();
            bridge.remember(SYNCED, &BTreeSet::<String>::new());
        }
        // Messages in the outbox still need the mappings that they were queued under, even if those have been removed.
        let earlier = if outbox::backlog(&lanes) > 0 { bridge.recall(MAPPINGS) } else { Vec::new() };
        bridge.remember(MAPPINGS, &plan.inherit(earlier));
        let identity = Arc::clone(&bridge.identity);
        let state = Arc::clone(&bridge.outlet);
        self.outlet = Arc::new(Outlet { identity, routes, hold_ms: definition.wait_for_remote.ms(), state });
        // The election runs in the first lane's group, so a candidate in any other group is obsolete.
        let is_same_group = self
            .orders()
            .lanes
            .first()
            .zip(lanes.first())
            .is_some_and(|(old, new)| old.group.name() == new.group.name());
        self.candidate.take_if(|candidate| !is_same_group || candidate.is_deleted());
        self.lacks_secrets = definition.lacks_secrets();
        // A running copy continues, and the new plan is checked when it finishes.
        if matches!(self.retained_sync, RetainedSync::Done) {
            self.retained_sync = RetainedSync::Pending;
        }
        self.applied_at = Instant::now();
        bridge.orders.send_modify(|orders| (orders.plan, orders.lanes) = (plan, lanes.into()));
        Ok(())
    }

    /// Deletes empty former lanes, and idle consumer groups that aren't the bridge's, which would otherwise keep sent
    /// messages in the queue. Returns true if the lanes must be [applied](Self::apply) again because one was deleted or
    /// a reload changed the memory limit.
    pub(crate) fn clean_up_lanes(&mut self) -> bool {
        let lanes = self.orders().lanes;
        // Publishers and other nodes may still write to a former lane shortly after a new plan is applied.
        let is_settled = self.applied_at.elapsed() >= LANE_GRACE;
        for lane in lanes.iter().filter(|lane| is_settled && lane.is_former && lane.queue.is_known_empty()) {
            // Another node may have deleted the queue already.
            let _ = self.bridge.broker.node().delete_queue(lane.queue.name());
        }
        for lane in lanes.iter().filter(|_| self.is_responsible()) {
            let idle = lane.queue.info().groups.into_iter().filter(|group| group.stats.consumers == 0);
            let others = idle.filter(|group| group.name != lane.group.name());
            others.filter_map(|group| lane.queue.group(&group.name).ok()).for_each(Group::remove);
        }
        let is_gone = |lane: &outbox::LaneSpec| lane.queue.is_deleted() || lane.group.info().is_none();
        self.candidate.take_if(|_| lanes.first().is_some_and(is_gone));
        lanes.iter().any(is_gone) || self.applied_budget != self.bridge.broker.options().node.memory_bytes_max
    }

    /// Decides whether this node runs the bridge, and keeps the tasks alive.
    pub(crate) fn tick(&mut self, seed: u64) {
        let LinkDirectives { plan, request: before, .. } = self.orders();
        let is_elected = self.is_elected(&plan);
        let request = if !plan.definition.enabled {
            RunRequest::Rest(Phase::Disabled)
        } else if self.bridge.recall(PAUSED) || self.hold_reason().is_some() {
            RunRequest::Rest(Phase::Paused)
        } else if is_elected {
            RunRequest::Run
        } else {
            RunRequest::Rest(Phase::Standby)
        };
        if request != before {
            self.bridge.orders.send_modify(|orders| orders.request = request);
        }
        // A sink has no session to take back, and its remote may have asked for the delay.
        if plan.is_mqtt() {
            self.retry_after_heal();
        }
        self.spawn_runners(plan.definition.connections, seed);
        if is_elected {
            self.share_presence();
            self.sync_new_mappings();
        } else {
            self.presence = self.bridge.recall(PRESENCE);
            // A node that crashes leaves its last presence behind.
            self.presence.is_connected &= self.is_elected_node_reachable();
        }
        self.bridge.outlet.is_connected.store(self.presence.is_connected, Ordering::Relaxed);
    }

    /// Starts a task for each connection that does not have a running one.
    fn spawn_runners(&mut self, connections: usize, seed: u64) {
        for index in 0..connections {
            let start = || {
                primer::frontend::system::spawn(
                    ConnectionRunner::new(&self.bridge, index, seed).run().instrument(self.bridge.span()),
                )
            };
            match self.runners.get_mut(index) {
                Some(runner) if runner.is_finished() => *runner = start(),
                Some(_) => {}
                None => self.runners.push(start()),
            }
        }
    }

    /// Derives the presence from the local connections. In a cluster, also stores it for the other nodes.
    fn share_presence(&mut self) {
        let links = self.bridge.links.lock();
        let address = links.values().find(|link| link.phase == Phase::Connected).map(|link| link.address.clone());
        drop(links);
        let node = self.bridge.broker.node().cluster().map(|cluster| cluster.name().to_owned());
        self.presence = BridgePresence { node, is_connected: address.is_some(), address: address.unwrap_or_default() };
        if self.presence.node.is_some() {
            self.bridge.remember(PRESENCE, &self.presence);
        }
    }

    /// Returns the reason why a bridge restored from a dump must not connect yet, if any.
    pub(crate) fn hold_reason(&self) -> Option<Diagnostic> {
        let name = &self.bridge.name;
        if self.lacks_secrets {
            let hint = format!("set the secrets again with `primer bridge update {name}`");
            return Some(
                Diagnostic::new("paused after being restored from a dump without its secrets").with_hint(hint),
            );
        }
        let is_held = primer_broker::restore_hold::holds_bridge(self.bridge.broker.node(), name);
        is_held.then(|| {
            Diagnostic::new("paused after being restored from a dump")
                .with_hint(format!("run `primer bridge resume {name}` to connect"))
        })
    }

    /// Returns true if this node is responsible for publishing the bridge's state.
    pub(crate) fn is_responsible(&self) -> bool {
        self.bridge.broker.node().cluster().is_none() || self.candidate.as_ref().is_some_and(Consumer::is_active)
    }

    /// Tells the tasks to stop and returns their handles.
    pub(crate) fn end(&mut self, request: RunRequest) -> Vec<JoinHandle<()>> {
        self.bridge.orders.send_modify(|orders| orders.request = request);
        self.bridge.outlet.is_connected.store(false, Ordering::Relaxed);
        if let RetainedSync::Copying(task) = &self.retained_sync {
            task.abort();
            self.retained_sync = RetainedSync::Pending;
        }
        std::mem::take(&mut self.runners)
    }

    /// Cuts the elected node's reconnect delay short after a partition heals, since the other side may have taken over
    /// the remote session.
    fn retry_after_heal(&mut self) {
        let Some(cluster) = self.bridge.broker.node().cluster() else { return };
        let nodes = cluster.brokers().into_iter().filter(Peer::is_steady).count();
        let is_due = self.heal_retries.poll(Instant::now(), nodes);
        if is_due && self.bridge.links.lock().values().any(|link| link.phase == Phase::Disconnected) {
            self.bridge.orders.send_modify(|orders| orders.retries += 1);
        }
    }

    /// Returns true if the local node runs the bridge.
    ///
    /// Every node that can run the bridge is an exclusive consumer of the first lane, and the queue makes one of them
    /// active. The election needs no quorum: during a partition, each side connects, and the remote may receive a
    /// message twice.
    fn is_elected(&mut self, plan: &BridgePlan) -> bool {
        let Some(cluster) = self.bridge.broker.node().cluster() else { return true };
        // A node that received the definition from another node may not have the certificates.
        let is_local = || self.bridge.definition_file().is_some_and(|file| file.node.is_none());
        let has_files = || is_local() || plan.definition.clone().files_mut().all(|(_, file)| file.exists());
        let is_pinned_elsewhere = plan.definition.node.as_ref().is_some_and(|node| node != cluster.name());
        // The files are only checked before becoming a candidate, to keep disk access out of every tick.
        let may_run = !is_pinned_elsewhere
            // A new node would take over the remote session, and drop messages for subscribers that it doesn't know.
            && !self.bridge.broker.is_new_node()
            && !self.bridge.broker.options().cluster.node.is_witness
            && (self.candidate.is_some() || has_files());
        self.candidate.take_if(|_| !may_run);
        if may_run && self.candidate.is_none() {
            self.candidate = self.orders().lanes.first().and_then(|main| main.group.candidate().ok());
        }
        self.candidate.as_ref().is_some_and(Consumer::is_active)
    }

    /// Returns true if the node that last ran the bridge is still reachable.
    fn is_elected_node_reachable(&self) -> bool {
        let peers = self.bridge.broker.node().cluster().map(|cluster| cluster.peers()).unwrap_or_default();
        peers.iter().any(|peer| peer.link.is_some() && Some(&peer.member.name) == self.presence.node.as_ref())
    }

    /// Copies retained messages to the outbox for each new mapping, or for all mappings when a link requests it.
    fn sync_new_mappings(&mut self) {
        if matches!(&self.retained_sync, RetainedSync::Copying(task) if !task.is_finished()) {
            return;
        }
        // Large copies are spaced out, so that a remote that keeps losing its session does not flood the outbox.
        let may_copy_all = self.bridge.copy_at.lock().is_none_or(|at| at <= Instant::now());
        if may_copy_all && self.bridge.wants_copy.swap(false, Ordering::Relaxed) {
            self.bridge.remember(SYNCED, &BTreeSet::<String>::new());
            self.retained_sync = RetainedSync::Pending;
        }
        let plan = self.orders().plan;
        // A table or log records each publish once, and a retained message is not a new publish.
        let takes_state = matches!(plan.remote(), RemoteKind::Broker | RemoteKind::Http { .. });
        if matches!(self.retained_sync, RetainedSync::Done) || !takes_state {
            return;
        }
        let SyncPlan { routes, synced, deferred } = self.plan_sync(&plan);
        if routes.is_empty() {
            // Two mappings can have the same name, in which case they count as one.
            self.retained_sync = if deferred.is_subset(&synced) { RetainedSync::Done } else { RetainedSync::Pending };
            if plan.definition.enabled {
                self.bridge.remember(SYNCED, &synced);
            }
            return;
        }
        let bridge = Arc::clone(&self.bridge);
        let outlet = Arc::clone(&self.outlet);
        let sync = async move {
            if let Some(count) = copy_retained(&bridge, &outlet, routes).await {
                *bridge.copy_at.lock() = pause_after(count).map(|pause| Instant::now() + pause);
                bridge.remember(SYNCED, &synced);
            }
        };
        let task = primer::frontend::system::spawn(sync.instrument(self.bridge.span()));
        self.retained_sync = RetainedSync::Copying(task);
    }

    /// Determines which mappings have retained messages to copy, and which of those can be copied now.
    fn plan_sync(&self, plan: &BridgePlan) -> SyncPlan {
        let already_synced = self.bridge.recall::<BTreeSet<String>>(SYNCED);
        let is_connected = self.bridge.outlet.is_connected.load(Ordering::Relaxed);
        let mut sync = SyncPlan::default();
        // The outlet has one route per mapping, in the same order, or none if the bridge is disabled.
        for (index, (out, route)) in plan.out.iter().zip(&self.outlet.routes).enumerate() {
            let name = format!("{} {}", out.mapping.topic, out.mapping.to.as_deref().unwrap_or_default());
            if already_synced.contains(&name) || !self.bridge.broker.may_have_retained(&route.filter) {
                sync.synced.insert(name);
            } else if is_connected || route.offline_queue(true).is_some() {
                sync.routes.push(index);
                sync.synced.insert(name);
            } else {
                // A live-only route would drop the copies while the bridge is disconnected.
                sync.deferred.insert(name);
            }
        }
        sync
    }
}

/// Copies the retained messages for the given routes to the outbox. Returns the count, or `None` on a disk failure.
pub(crate) async fn copy_retained(
    bridge: &Bridge,
    outlet: &Outlet,
    routes: impl IntoIterator<Item = usize>,
) -> Option<usize> {
    let mut count = 0;
    for at in routes {
        count += bridge.broker.copy_retained(outlet, outlet.routes.get(at)?).await?;
    }
    Some(count)
}
