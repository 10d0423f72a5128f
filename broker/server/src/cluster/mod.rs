//! The broker as a node of a cluster: joining, leaving, and delivery of the messages of other nodes.
//!
//! `publish/pipeline.rs` sends messages to the other nodes, as one destination of a publish. `session/subscribe.rs`
//! tells them about subscriptions.

mod arrivals;
pub(crate) mod client_ids;
pub mod commands;
mod corrections;
mod delayed;
pub(crate) mod handler;
mod heal_reports;
pub(crate) mod options;
pub(crate) mod questions;
pub(crate) mod refused_wills;
pub(crate) mod replication;
pub(crate) mod retained;
pub(crate) mod retained_notes;
pub(crate) mod sessions;

use std::{io, sync::Arc};

use primer::{
    cluster::{
        Cluster, OWN_TABLE, Request, Responder, Transport,
        replica::{
            stopping::{MayStop, Readiness},
            wire::Notice,
        },
    },
    frontend::name,
    tls::{self, KEY_ENTRY, TlsTransport},
};
pub use primer::{
    system::host_name,
    tls::{CLUSTER_PORT, Invitation, NoInvitation, SECRET_CHARS_MIN, Secret, ShortSecret, is_host},
};

pub(crate) use self::arrivals::deliver;
pub use self::options::ClusterOptions;
use crate::{accounts::new_node, hub::Hub, inspect::model::AuditKind, limits::DRAIN_PATIENCE, restored, sys::events};

/// Key of the invitation, if the cluster was created or joined while the broker was running.
const INVITATION: &str = "join";
/// Key that only the node has that has created the cluster.
const CREATED: &str = "created";

/// Returns true for a table with the identity of a node, the secret of its cluster, or the other members.
#[must_use]
pub fn is_membership_table(name: &str) -> bool {
    name.strip_prefix(OWN_TABLE).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}

/// Returns the invitation from the options, or from an earlier command.
pub(crate) fn invitation(hub: &Hub) -> Option<Invitation> {
    let options = &hub.options.load().cluster;
    if let Some(secret) = &options.secret {
        let seeds = if options.node.seeds.is_empty() { vec![own_address(hub)] } else { options.node.seeds.clone() };
        return Some(Invitation { secret: secret.clone(), seeds });
    }
    let saved = hub.plane.node.table(OWN_TABLE).get(INVITATION)?;
    std::str::from_utf8(&saved).ok()?.parse().ok()
}

fn own_address(hub: &Hub) -> String {
    let advertised = hub.options.load().cluster.node.addresses.first().cloned();
    advertised.unwrap_or_else(|| tls::own_address(hub.options.load().cluster.bind))
}

/// Returns true if the broker is in the cluster after its next start as well.
fn is_kept(hub: &Hub) -> bool {
    hub.options.load().cluster.secret.is_some() || hub.plane.journal().is_some()
}

/// Sets the handlers for the requests of other brokers.
pub(crate) fn serve(hub: &Arc<Hub>) {
    heal_reports::serve(hub);
    on(hub, |hub, connected, responder| {
        client_ids::handle(&hub, connected);
        responder.send(&());
    });
    on(hub, |hub, question, responder| responder.send(&client_ids::answer(&hub, &question)));
    on(hub, |hub, notice: Notice, responder| {
        if let Some(client_id) = &notice.disconnected {
            events::repeat_connected(&hub, client_id);
        }
        match sessions::reports::handle(&hub, notice) {
            Some(carried_out) => carried_out.then(|_| responder.send(&())),
            None => responder.send(&()),
        }
    });
    on(hub, |hub, answer, responder| responder.send(&questions::settle(&hub, &answer)));
    on(hub, |hub, will, responder| responder.send(&refused_wills::handle(&hub, will)));
    on(hub, |hub, MayStop, responder| {
        primer::system::spawn(async move { responder.send(&Readiness(sessions::leaving::objection(&hub).await)) });
    });
}

/// Sets a handler that does not keep the broker in memory.
fn on<R: Request>(hub: &Arc<Hub>, handle: fn(Arc<Hub>, R, Responder<R::Answer>)) {
    let weak = Arc::downgrade(hub);
    hub.plane.node.backend().channels().serve(move |request, responder| {
        if let Some(hub) = weak.upgrade() {
            handle(hub, request, responder);
        }
    });
}

/// Prepares the node for its cluster, before the first subscription.
/// [`Backend::run_cluster`](primer::frontend::Backend::run_cluster) connects to the other nodes.
pub(crate) fn join(hub: &Hub) -> io::Result<()> {
    let Some(invitation) = invitation(hub) else { return Ok(()) };
    if restored::holds_cluster(&hub.plane.node) {
        tracing::warn!("This broker was restored from a dump, and stays alone: `primer cluster join` connects it");
        return Ok(());
    }
    let transport = match &hub.options.load().ports.transport {
        Some(transport) => Arc::clone(transport),
        None => announced(listen(hub, &invitation)?),
    };
    prepare(hub, &invitation, transport);
    if tls::newest_secret(&hub.plane.node, &invitation.secret).check_unpublished().is_err() {
        tracing::warn!("The secret of this cluster is a published example: run `primer cluster rotate`");
    }
    if hub.options.load().cluster.is_remembered {
        let text = invitation.to_string();
        // The next commit makes the row durable.
        let _ = hub.plane.node.table(OWN_TABLE).set(INVITATION, Some(text.as_bytes())).map_err(io::Error::other)?;
    }
    Ok(())
}

/// Starts the tasks of a broker in a cluster. A broker that has left may still have delayed messages of the cluster.
pub(crate) fn start(hub: &Arc<Hub>) {
    new_node::start(hub);
    sessions::ticks::start(hub);
    let cluster = hub.plane.node.cluster().filter(|_| hub.replication.is_on());
    if cluster.is_some() || hub.plane.node.find_queue(name::DELAYED).is_some() {
        primer::system::spawn(delayed::run(Arc::clone(hub)));
    }
}

fn listen(hub: &Hub, invitation: &Invitation) -> io::Result<TlsTransport> {
    let weak = hub.me().as_ref().map(Arc::downgrade).unwrap_or_default();
    let audit = move |node, from, is_proven| {
        let Some(hub) = weak.upgrade() else { return };
        if is_proven {
            hub.audit_node(AuditKind::SignIn, node, from, "is new to the cluster, and knows its secret");
        } else {
            hub.audit_node(AuditKind::Refusal, node, from, "does not know the secret of the cluster");
        }
    };
    TlsTransport::listen(&hub.plane.node, hub.options.load().cluster.bind, invitation.secret.clone(), Box::new(audit))
}

/// Logs the address of a transport that the node is going to use.
fn announced(transport: TlsTransport) -> Arc<dyn Transport> {
    tracing::info!("Listening for other nodes of the cluster on {}", transport.address());
    Arc::new(transport)
}

fn prepare(hub: &Hub, invitation: &Invitation, transport: Arc<dyn Transport>) -> Cluster {
    let options = &hub.options.load().cluster;
    let mut node = options.node.clone();
    if node.is_witness {
        tracing::info!("This node is a witness: it votes about logs, and takes no messages");
    }
    let table = hub.plane.node.table(OWN_TABLE);
    node.is_first = if options.secret.is_some() { node.seeds.is_empty() } else { table.get(CREATED).is_some() };
    node.seeds.clone_from(&invitation.seeds);
    if node.name.is_empty() {
        node.name = host_name();
    }
    let cluster = hub.plane.node.backend().prepare_to_join(node, transport);
    hub.replication.turn_on(cluster.clone());
    cluster
}

/// Joins a cluster while clients are connected, and remembers it for the next start. Without seeds, the cluster begins
/// with this node. If no seed answers, nothing has changed.
async fn join_now(hub: &Arc<Hub>, invitation: &Invitation) -> Result<(), String> {
    let transport = listen_now(hub, invitation)?;
    let table = hub.plane.node.table(OWN_TABLE);
    let mut known = invitation.clone();
    if invitation.seeds.is_empty() {
        known.seeds = vec![own_address(hub)];
        // The sync below makes the row durable.
        let _ = table.set(CREATED, Some(b"1")).map_err(|error| error.to_string())?;
    } else {
        transport.find_any(&invitation.seeds).await?;
    }
    run_now(hub, &known, transport).await
}

/// Joins the cluster that a restored broker has stayed away from. Its other nodes need not be running.
async fn rejoin(hub: &Arc<Hub>, invitation: &Invitation) -> Result<(), String> {
    let transport = listen_now(hub, invitation)?;
    if let Some(why) = transport.find_refusal(&invitation.seeds).await {
        return Err(format!("{why}. If the configuration has the old one, change it there, and restart the broker"));
    }
    run_now(hub, invitation, transport).await
}

fn listen_now(hub: &Hub, invitation: &Invitation) -> Result<TlsTransport, String> {
    match hub.plane.node.cluster() {
        Some(cluster) if cluster.has_ended() => {
            Err("this broker has left a cluster since its start: restart it, and try again".to_owned())
        }
        Some(_) => Err("this broker is in a cluster already: run `primer cluster leave` first".to_owned()),
        None => listen(hub, invitation)
            .map_err(|error| format!("cannot listen on {} (cluster.bind): {error}", hub.options.load().cluster.bind)),
    }
}

async fn run_now(hub: &Arc<Hub>, invitation: &Invitation, transport: TlsTransport) -> Result<(), String> {
    let cluster = prepare(hub, invitation, announced(transport));
    start(hub);
    for session in hub.registry.all() {
        let mut state = session.lock();
        state.announce_all(hub);
        client_ids::protect(&cluster, &mut state);
    }
    retained::announce(hub);
    restored::release_cluster(&hub.plane.node).map_err(|error| error.to_string())?;
    hub.plane.node.backend().run_cluster();
    // A node whose configuration has the secret must be alone again once the operator has removed it there.
    let saved = Some(invitation.to_string()).filter(|_| hub.options.load().cluster.secret.is_none());
    let table = hub.plane.node.table(OWN_TABLE);
    let receipt = table.set(INVITATION, saved.as_deref().map(str::as_bytes)).map_err(|error| error.to_string())?;
    let why = "the broker has joined, but the disk did not store that: check the disk, and join again after a restart";
    if receipt.durable().await { Ok(()) } else { Err(why.to_owned()) }
}

/// Leaves the cluster for good.
async fn leave(hub: &Hub, cluster: &Cluster) -> Result<(), String> {
    let is_drained = sessions::leaving::drain(hub, DRAIN_PATIENCE).await;
    if !is_drained && sessions::leaving::has_successor(hub) {
        return Err(sessions::leaving::NOT_DRAINED.to_owned());
    }
    // The messages of the queues at risk stay at this node.
    let _ = hub.plane.node.backend().queues_at_risk().await;
    // The drain has asked already. A second answer could be a passing no, while the chains drop this node.
    let are_logs_safe = is_drained || hub.plane.node.backend().are_logs_safe().await;
    cluster.leave().await;
    if are_logs_safe {
        hub.plane.node.backend().leave_logs().await;
    }
    sessions::leaving::set_draining(hub, false);
    sessions::leaving::forget_all(hub);
    let table = hub.plane.node.table(OWN_TABLE);
    for key in [INVITATION, KEY_ENTRY, CREATED, new_node::HAS_ACCOUNTS] {
        let receipt = table.set(key, None).map_err(|error| error.to_string())?;
        if !receipt.durable().await {
            return Err("this broker has left, but the disk did not store that: check the disk, and run \
                        `primer cluster leave` again after the next start"
                .to_owned());
        }
    }
    Ok(())
}
