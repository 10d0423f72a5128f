//! The one meaning of *ready*: a device that connects to this node now is served.
//!
//! `/readyz`, `primer health`, the metrics and systemd all show these checks. Other nodes do not count in them, because
//! each side of a partition goes on. They decide only whether a node with a failing store sends its clients away: a
//! poor service is better than none.

use std::{
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use primer::{
    error::Refused,
    internal::{
        cluster::{Cluster, Peer},
        frontend::{CommandError, Router},
    },
};
use serde::{Deserialize, Serialize};

use super::Acceptor;
use crate::{
    access::Identity,
    access_control::AccessControl,
    accounts::new_node,
    cluster::leaving::{is_command_line, send_clients_away},
    options::{CertificateName, ListenerOptions},
    session::{
        hub::{Hub, Plane},
        replication_state::Replication,
    },
    settings::Settings,
    shutdown::Shutdown,
    transport::origin::connections_max,
};

/// Time without a turn of the timers after which the broker is stuck, in milliseconds.
const STUCK_MS: u64 = 30_000;

const WATCH_INTERVAL: Duration = Duration::from_millis(400);

/// Number of looks in a row after which a trouble lasts: 2 seconds. A store gets over a single fault sooner.
const LASTING_LOOKS: u32 = 5;

const NO_LOGINS: &str = "no users are configured, so clients cannot log in (hint: run `primer user create NAME`, \
    or join a cluster with `primer cluster join SECRET@HOST`)";

primer::internal::commands! {
    handler "health";
    Reads "check": CheckHealth => Health;
}

primer::internal::requests! {
    /// Checks whether this node is ready to serve clients.
    CheckHealth {}
}

/// Readiness of a node.
#[derive(Debug, Serialize, Deserialize)]
pub struct Health {
    /// Reasons why the node is not ready; empty if it is.
    pub faults: Vec<String>,
}

/// Checks by name, each with the reason of its failure.
pub type Checks = [(&'static str, Option<String>); 8];

pub(crate) fn router(acceptor: Weak<Acceptor>) -> Router<Arc<Acceptor>> {
    Router::new(move || acceptor.upgrade()).on(check_health)
}

async fn check_health(acceptor: Arc<Acceptor>, _: CheckHealth) -> Result<Health, CommandError> {
    Ok(Health { faults: check(&acceptor).into_iter().filter_map(|(_, fault)| fault).collect() })
}

pub(crate) fn check(acceptor: &Acceptor) -> Checks {
    let hub = &*acceptor.hub;
    let lacks_address = acceptor.listeners.rows().iter().any(|listener| !listener.is_open);
    let is_full = hub.stats.connections.get() >= connections_max(hub);
    [
        ("listeners", lacks_address.then(|| "a listener is waiting for its address to become available".to_owned())),
        ("logins", admits_nobody(&hub.settings, &hub.access).then(|| NO_LOGINS.to_owned())),
        ("timers", (!is_live(hub)).then(|| "timer task has been stalled for 30 seconds".to_owned())),
        ("store", fault_of_store(&hub.plane)),
        ("memory", hub.plane.budget.is_spent().then(|| "memory limit reached; rejecting new sessions".to_owned())),
        ("connections", is_full.then(|| "connection limit reached; rejecting new connections".to_owned())),
        ("cluster", out_of_service(hub).or_else(|| not_yet_in_service(hub)).map(str::to_owned)),
        ("shutdown", hub.shutdown.is_stopping().then(|| "broker is shutting down".to_owned())),
    ]
}

/// Returns true if the timers run, or the broker is stopping.
pub(crate) fn is_live(hub: &Hub) -> bool {
    hub.shutdown.is_stopping() || hub.plane.clock.now_ms() < hub.timers.last_turn_ms() + STUCK_MS
}

/// Returns true if the broker is stopping, or has left its cluster. No other node would get a new message.
pub(crate) fn takes_no_publishes(plane: &Plane, shutdown: &Shutdown) -> bool {
    shutdown.is_stopping() || plane.node.cluster().is_some_and(Cluster::has_left)
}

/// Returns true if no login can succeed, as on a box that has kept its configuration and lost its data directory.
fn admits_nobody(settings: &Settings, access: &AccessControl) -> bool {
    let needs_no_user = |listener: &ListenerOptions| {
        listener.allow_anonymous == Some(true) || listener.certificate_name != CertificateName::Unused
    };
    access.authenticator.guard().is_some_and(|guard| !guard.has_logins())
        && !settings.options().listeners.iter().any(needs_no_user)
        && !access.devices.service().is_some_and(|devices| devices.has_logins())
}

fn fault_of_store(plane: &Plane) -> Option<String> {
    let storage = plane.storage()?;
    match storage.admits() {
        _ if storage.is_hung() => Some("disk is not responding to writes".to_owned()),
        // A burst would only move on with its publisher, and overload the next node.
        Ok(()) | Err(Refused::Overloaded) => None,
        Err(why) => Some(why.to_string()),
    }
}

/// Returns the reason why an operator wants no devices at this node.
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

/// Returns the reason why a client has to use another node.
pub(crate) fn refusal(hub: &Hub, identity: &Identity, session_expiry_s: u32) -> Option<&'static str> {
    if is_command_line(identity, session_expiry_s) && !hub.plane.node.cluster()?.has_left() {
        return None;
    }
    let yields = hub.replication.yields_clients.load(Ordering::Relaxed) && fault_of_store(&hub.plane).is_some();
    out_of_service(hub).or(yields.then_some("this node cannot write messages to disk (hint: connect to another node)"))
}

/// Watches the disk, tells the other nodes about the state of this one, and sends clients away. Runs until the stop.
pub(crate) async fn watch(acceptor: Arc<Acceptor>) {
    let hub = &*acceptor.hub;
    let mut failing_looks = 0;
    let mut misplaced_looks = 0;
    while !hub.shutdown.is_stopping() {
        if let Some(storage) = hub.plane.storage() {
            storage.look_for_hang();
        }
        if let Some(cluster) = hub.plane.node.cluster().filter(|_| hub.replication.is_on()) {
            failing_looks = if fault_of_store(&hub.plane).is_some() { failing_looks + 1 } else { 0 };
            misplaced_looks = if is_placed(&hub.plane, &hub.replication) { 0 } else { misplaced_looks + 1 };
            let is_unready = check(&acceptor).iter().any(|(_, fault)| fault.is_some());
            tell_others(cluster, is_unready, misplaced_looks > LASTING_LOOKS);
            yield_clients(
                hub,
                failing_looks > LASTING_LOOKS && is_another_ready(cluster) && !needs_consumers(&hub.plane),
            );
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

/// Returns true if the sessions, queues and logs of this node have their copies where they should be.
fn is_placed(plane: &Plane, replication: &Replication) -> bool {
    let backend = plane.node.backend();
    let is_copied = replication.is_in_step() && backend.are_queues_in_step() && backend.are_logs_placed();
    is_copied && !replication.view().passes_over_zone()
}

fn tell_others(cluster: &Cluster, is_unready: bool, is_rebalancing: bool) {
    let is_told = |own: &Peer| own.member.is_unready == is_unready && own.member.is_rebalancing == is_rebalancing;
    if !cluster.peers().first().is_some_and(is_told) {
        cluster.change_member(|member| {
            member.is_unready = is_unready;
            member.is_rebalancing = is_rebalancing;
        });
    }
}

fn is_another_ready(cluster: &Cluster) -> bool {
    let is_ready = |peer: &Peer| peer.is_steady() && !peer.member.is_draining && !peer.member.is_unready;
    cluster.brokers().iter().any(|peer| peer.id != cluster.node() && is_ready(peer))
}

/// Returns true if the disk is full, and has messages that no consumer at another node can take away.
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
    // Each time, because a handshake may have been under way.
    if yields || out_of_service(hub).is_some() {
        send_clients_away(&hub.registry);
    }
}
