//! Defines readiness: a node is *ready* if a device that connects to it now will be served.
//!
//! `/readyz`, `primer health`, the metrics and systemd all report these checks. The state of other nodes doesn't affect
//! them, because each side of a partition keeps running. It only determines whether a node with a failing store
//! redirects its clients, since degraded service is better than none.

use std::{
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use primer::{
    error::Refused,
    frontend::{
        cluster::{Cluster, Peer},
        command::{CommandError, CommandRouter},
    },
};
use serde::{Deserialize, Serialize};

use super::Acceptor;
use crate::{
    access::Identity,
    access_control::AccessControl,
    accounts::new_node,
    cluster::leaving::{is_command_line, redirect_clients},
    options::{CertificateName, ListenerOptions},
    session::{
        hub::{Hub, Plane},
        replication_state::NodeReplication,
    },
    settings::BrokerSettings,
    shutdown::Shutdown,
    transport::origin::connections_max,
};

/// The broker is considered stalled if the timers have not run for this long, in milliseconds.
const STUCK_MS: u64 = 30_000;

const WATCH_INTERVAL: Duration = Duration::from_millis(400);

/// Number of consecutive checks after which a problem is considered persistent (2 seconds). A store recovers from a
/// single fault sooner than that.
const SUSTAINED_CHECKS: u32 = 5;

const NO_LOGINS: &str = "no users are configured, so clients cannot log in (hint: run `primer user create NAME`, \
    or join a cluster with `primer cluster join SECRET@HOST`)";

primer::frontend::command::commands! {
    handler "health";
    Reads "check": CheckHealth => ReadinessReport;
}

primer::frontend::command::requests! {
    /// Checks whether this node is ready to serve clients.
    CheckHealth {}
}

/// The result of a readiness check.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadinessReport {
    /// Reasons why the node is not ready; empty if it is.
    pub faults: Vec<String>,
}

/// Named checks, each with its failure reason if it failed.
pub type ReadinessChecks = [(&'static str, Option<String>); 8];

pub(crate) fn router(acceptor: Weak<Acceptor>) -> CommandRouter<Arc<Acceptor>> {
    CommandRouter::new(move || acceptor.upgrade()).on(check_health)
}

async fn check_health(acceptor: Arc<Acceptor>, _: CheckHealth) -> Result<ReadinessReport, CommandError> {
    Ok(ReadinessReport { faults: check(&acceptor).into_iter().filter_map(|(_, fault)| fault).collect() })
}

pub(crate) fn check(acceptor: &Acceptor) -> ReadinessChecks {
    let hub = &*acceptor.hub;
    let lacks_address = acceptor.listeners.rows().iter().any(|listener| !listener.is_open);
    let is_full = hub.stats.connections.get() >= connections_max(hub);
    [
        ("listeners", lacks_address.then(|| "a listener is waiting for its address to become available".to_owned())),
        ("logins", rejects_all_logins(&hub.settings, &hub.access).then(|| NO_LOGINS.to_owned())),
        ("timers", (!is_live(hub)).then(|| "timer task has been stalled for 30 seconds".to_owned())),
        ("store", store_fault(&hub.plane)),
        ("memory", hub.plane.budget.is_spent().then(|| "memory limit reached; rejecting new sessions".to_owned())),
        ("connections", is_full.then(|| "connection limit reached; rejecting new connections".to_owned())),
        ("cluster", out_of_service(hub).or_else(|| not_yet_in_service(hub)).map(str::to_owned)),
        ("shutdown", hub.shutdown.is_stopping().then(|| "broker is shutting down".to_owned())),
    ]
}

/// Returns true if the timers are running or the broker is stopping.
pub(crate) fn is_live(hub: &Hub) -> bool {
    hub.shutdown.is_stopping() || hub.plane.clock.now_ms() < hub.timers.last_turn_ms() + STUCK_MS
}

/// Returns true if the broker is stopping or has left its cluster, so a new message would not reach other nodes.
pub(crate) fn rejects_publishes(plane: &Plane, shutdown: &Shutdown) -> bool {
    shutdown.is_stopping() || plane.node.cluster().is_some_and(Cluster::has_left)
}

/// Returns true if no login can succeed, such as on a machine that kept its configuration but lost its data directory.
fn rejects_all_logins(settings: &BrokerSettings, access: &AccessControl) -> bool {
    let needs_no_user = |listener: &ListenerOptions| {
        listener.allow_anonymous == Some(true) || listener.certificate_name != CertificateName::Unused
    };
    access.authenticator.guard().is_some_and(|guard| !guard.has_logins())
        && !settings.options().listeners.iter().any(needs_no_user)
        && !access.devices.service().is_some_and(|devices| devices.has_logins())
}

fn store_fault(plane: &Plane) -> Option<String> {
    let storage = plane.storage()?;
    match storage.admits() {
        _ if storage.is_hung() => Some("disk is not responding to writes".to_owned()),
        // A burst would just follow its publisher and overload the next node.
        Ok(()) | Err(Refused::Overloaded) => None,
        Err(why) => Some(why.to_string()),
    }
}

/// Returns the reason if an operator has taken this node out of service for devices.
fn out_of_service(hub: &Hub) -> Option<&'static str> {
    if hub.plane.node.cluster()?.has_left() {
        Some("this node has left the cluster (hint: connect to another node)")
    } else if hub.settings.options().cluster.node.is_witness {
        Some("this node is a witness and does not accept clients (hint: connect to another node)")
    } else {
        hub.replication.is_draining().then_some("this node is draining (hint: connect to another node)")
    }
}

fn not_yet_in_service(hub: &Hub) -> Option<&'static str> {
    if new_node::is_waiting(&hub.plane, &hub.access) {
        return Some(new_node::REFUSAL);
    }
    let is_awake = hub.plane.node.cluster()?.is_awake(hub.plane.clock.now_ms());
    (!is_awake).then_some("this node has just started or resumed and is waiting for the other nodes")
}

/// Returns the reason if a client must use another node.
pub(crate) fn refusal(hub: &Hub, identity: &Identity, session_expiry_s: u32) -> Option<&'static str> {
    if is_command_line(identity, session_expiry_s) && !hub.plane.node.cluster()?.has_left() {
        return None;
    }
    let yields = hub.replication.yields_clients.load(Ordering::Relaxed) && store_fault(&hub.plane).is_some();
    out_of_service(hub).or(yields.then_some("this node cannot write messages to disk (hint: connect to another node)"))
}

/// Monitors the disk, reports this node's state to the others, and redirects clients when necessary. Runs until
/// shutdown.
pub(crate) async fn watch(acceptor: Arc<Acceptor>) {
    let hub = &*acceptor.hub;
    let mut failing_checks = 0;
    let mut misplaced_checks = 0;
    while !hub.shutdown.is_stopping() {
        if let Some(storage) = hub.plane.storage() {
            storage.detect_stall();
        }
        if let Some(cluster) = hub.plane.node.cluster().filter(|_| hub.replication.is_on()) {
            failing_checks = if store_fault(&hub.plane).is_some() { failing_checks + 1 } else { 0 };
            misplaced_checks = if is_placed(&hub.plane, &hub.replication) { 0 } else { misplaced_checks + 1 };
            let is_unready = check(&acceptor).iter().any(|(_, fault)| fault.is_some());
            advertise_readiness(cluster, is_unready, misplaced_checks > SUSTAINED_CHECKS);
            yield_clients(
                hub,
                failing_checks > SUSTAINED_CHECKS && has_ready_peer(cluster) && !needs_consumers(&hub.plane),
            );
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

/// Returns true if this node's sessions, queues and logs are replicated to the right places.
fn is_placed(plane: &Plane, replication: &NodeReplication) -> bool {
    let backend = plane.node.backend();
    let is_copied = replication.is_in_sync() && backend.are_queues_in_sync() && backend.are_logs_placed();
    is_copied && !replication.view().skips_full_zone()
}

fn advertise_readiness(cluster: &Cluster, is_unready: bool, is_rebalancing: bool) {
    let is_advertised = |own: &Peer| own.member.is_unready == is_unready && own.member.is_rebalancing == is_rebalancing;
    if !cluster.peers().first().is_some_and(is_advertised) {
        cluster.change_member(|member| {
            member.is_unready = is_unready;
            member.is_rebalancing = is_rebalancing;
        });
    }
}

fn has_ready_peer(cluster: &Cluster) -> bool {
    let is_ready = |peer: &Peer| peer.is_steady() && !peer.member.is_draining && !peer.member.is_unready;
    cluster.brokers().iter().any(|peer| peer.id != cluster.node() && is_ready(peer))
}

/// Returns true if the disk is full and holds messages that consumers on other nodes cannot drain.
fn needs_consumers(plane: &Plane) -> bool {
    let refusal = plane.storage().and_then(|storage| storage.admits().err());
    let has_local_messages = || plane.node.infos().iter().any(|queue| queue.definition.local && queue.messages > 0);
    matches!(refusal, Some(Refused::DiskLimit | Refused::DiskFull)) && has_local_messages()
}

fn yield_clients(hub: &Hub, yields: bool) {
    match (hub.replication.yields_clients.swap(yields, Ordering::Relaxed), yields) {
        (false, true) => tracing::warn!("cannot write messages to disk; redirecting clients to other nodes"),
        (true, false) => tracing::info!("accepting clients again"),
        _ => {}
    }
    // Repeat this every time, because a handshake may have been in progress.
    if yields || out_of_service(hub).is_some() {
        redirect_clients(&hub.registry);
    }
}
