//! The broker as a node of a cluster: encrypted connections to the other nodes, and delivery of their messages.
//!
//! `publish/pipeline.rs` sends messages to the other nodes, as one destination of a publish. `session/subscribe.rs`
//! tells them about subscriptions.

mod arrivals;
pub(crate) mod client_ids;
pub(crate) mod commands;
mod corrections;
mod delayed;
mod invitation;
mod kept_wills;
mod keys;
pub(crate) mod older_rows;
pub(crate) mod options;
mod packet_ids;
pub(crate) mod questions;
pub(crate) mod refused_wills;
pub(crate) mod replication;
pub(crate) mod retained;
pub(crate) mod retained_notes;
pub(crate) mod sessions;
mod transport;

use std::{io, sync::Arc};

use primer::{
    cluster::{Cluster, Request, Responder, Transport},
    face::name,
};
use serde_json::{Value, json};

use self::{
    keys::NodeKey,
    questions::{MayStop, Readiness},
    transport::TlsTransport,
};
use crate::{hub::Hub, limits::DRAIN_PATIENCE, session::subscription_rights};

pub(crate) use self::arrivals::deliver;
pub use self::{
    invitation::{Invitation, NoInvitation, is_host},
    keys::{SECRET_CHARS_MIN, Secret, ShortSecret},
    options::ClusterOptions,
    transport::CLUSTER_PORT,
};
pub use crate::host::host_name;

/// Table of the node with the state of the cluster.
const TABLE: &str = "$cluster";
/// Key of the node's private key.
const KEY: &str = "key";
/// Key of the invitation, if the cluster was created or joined while the broker was running.
const INVITATION: &str = "join";
/// Key that only the node has that has created the cluster.
const CREATED: &str = "created";

/// Returns the invitation from the options, or from an earlier command.
pub(crate) fn invitation(hub: &Hub) -> Option<Invitation> {
    let options = &hub.options.cluster;
    if let Some(secret) = &options.secret {
        let seeds = if options.node.seeds.is_empty() { vec![own_address(hub)] } else { options.node.seeds.clone() };
        return Some(Invitation { secret: secret.clone(), seeds });
    }
    let saved = hub.plane.node.table(TABLE).get(INVITATION)?;
    std::str::from_utf8(&saved).ok()?.parse().ok()
}

fn own_address(hub: &Hub) -> String {
    let advertised = hub.options.cluster.node.addresses.first().cloned();
    advertised.unwrap_or_else(|| invitation::own_address(hub.options.cluster.bind))
}

/// Returns true if the broker is in the cluster after its next start as well.
fn is_kept(hub: &Hub) -> bool {
    hub.options.cluster.secret.is_some() || hub.plane.journal().is_some()
}

/// Sets the handlers for the requests of other brokers.
pub(crate) fn serve(hub: &Arc<Hub>) {
    on(hub, |hub, connected, responder| {
        client_ids::handle(&hub, connected);
        responder.send(&());
    });
    on(hub, |hub, notice, responder| match sessions::reports::handle(&hub, notice) {
        Some(carried_out) => carried_out.then(|_| responder.send(&())),
        None => responder.send(&()),
    });
    on(hub, |hub, answer, responder| responder.send(&questions::settle(&hub, &answer)));
    on(hub, |hub, will, responder| responder.send(&refused_wills::handle(&hub, will)));
    on(hub, |hub, MayStop, responder| {
        tokio::spawn(async move { responder.send(&Readiness(sessions::leaving::objection(&hub).await)) });
    });
}

/// Sets a handler that does not keep the broker in memory.
fn on<R: Request>(hub: &Arc<Hub>, handle: fn(Arc<Hub>, R, Responder<R::Answer>)) {
    let weak = Arc::downgrade(hub);
    hub.plane.node.channels().serve(move |request, responder| {
        if let Some(hub) = weak.upgrade() {
            handle(hub, request, responder);
        }
    });
}

/// Prepares the node for its cluster, before the first subscription. [`Node::run_cluster`](primer::Node::run_cluster)
/// connects to the other nodes.
pub(crate) fn join(hub: &Hub) -> io::Result<()> {
    let Some(invitation) = invitation(hub) else { return Ok(()) };
    let transport = match &hub.options.ports.transport {
        Some(transport) => Arc::clone(transport),
        None => announced(listen(hub, &invitation)?),
    };
    prepare(hub, &invitation, transport);
    if hub.options.cluster.is_remembered {
        let text = invitation.to_string();
        // The next commit makes the row durable.
        let _ = hub.plane.node.table(TABLE).set(INVITATION, Some(text.as_bytes())).map_err(io::Error::other)?;
    }
    Ok(())
}

/// Starts the tasks of a broker in a cluster. A broker that has left may still have delayed messages of the cluster.
pub(crate) fn start(hub: &Arc<Hub>) {
    sessions::turns::start(hub);
    let cluster = hub.plane.node.cluster().filter(|_| hub.replication.is_on());
    if cluster.is_some() || hub.plane.node.find_queue(name::DELAYED).is_some() {
        tokio::spawn(delayed::run(Arc::clone(hub)));
    }
}

fn listen(hub: &Hub, invitation: &Invitation) -> io::Result<TlsTransport> {
    let table = hub.plane.node.table(TABLE);
    let key = match table.get(KEY).and_then(|bytes| NodeKey::read(&bytes)) {
        Some(known) => known,
        None => {
            let bytes = NodeKey::generate().ok_or_else(|| io::Error::other("the system gives no random bytes"))?;
            // The next commit makes the row durable.
            let _ = table.set(KEY, Some(&bytes)).map_err(io::Error::other)?;
            NodeKey::read(&bytes).ok_or_else(|| io::Error::other("the new key cannot be used"))?
        }
    };
    TlsTransport::listen(hub.options.cluster.bind, key, invitation.secret.clone())
}

/// Logs the address of a transport that the node is going to use.
fn announced(transport: TlsTransport) -> Arc<dyn Transport> {
    tracing::info!("Listening for other nodes of the cluster on {}", transport.address());
    Arc::new(transport)
}

fn prepare(hub: &Hub, invitation: &Invitation, transport: Arc<dyn Transport>) {
    let options = &hub.options.cluster;
    let mut node = options.node.clone();
    if node.is_witness {
        tracing::info!("This node is a witness: it votes about logs, and takes no messages");
    }
    let table = hub.plane.node.table(TABLE);
    node.is_first = if options.secret.is_some() { node.seeds.is_empty() } else { table.get(CREATED).is_some() };
    node.seeds.clone_from(&invitation.seeds);
    if node.name.is_empty() {
        node.name = host_name();
    }
    let cluster = hub.plane.node.prepare_to_join(node, transport);
    hub.replication.turn_on(cluster);
}

/// Joins a cluster while clients are connected, and remembers it for the next start. Without seeds, the cluster begins
/// with this node. If no seed answers, nothing has changed.
async fn join_now(hub: &Arc<Hub>, invitation: &Invitation) -> Result<(), String> {
    match hub.plane.node.cluster() {
        Some(cluster) if cluster.has_ended() => {
            return Err("this broker has left a cluster since its start: restart it, and try again".to_owned());
        }
        Some(_) => return Err("this broker is in a cluster already: run `primer cluster leave` first".to_owned()),
        None => {}
    }
    let bind = hub.options.cluster.bind;
    let transport = listen(hub, invitation).map_err(|error| format!("cannot listen on {bind}: {error}"))?;
    let table = hub.plane.node.table(TABLE);
    let mut known = invitation.clone();
    if invitation.seeds.is_empty() {
        known.seeds = vec![own_address(hub)];
        // The sync below makes the row durable.
        let _ = table.set(CREATED, Some(b"1")).map_err(|error| error.to_string())?;
    } else {
        transport.find_any(&invitation.seeds).await?;
    }
    prepare(hub, &known, announced(transport));
    start(hub);
    // A filter that is subscribed to at this moment may be announced twice, and then stays until the next start.
    for session in hub.registry.all().into_iter().filter(|session| session.lock().replica.is_none()) {
        let filters = session.lock().subscriptions.all();
        let is_routed = |filter: &&str| subscription_rights::is_routed(&hub.plane.node, hub.address_of(filter));
        hub.plane.announce(filters.iter().map(|filter| &**filter).filter(is_routed));
    }
    retained::announce(hub);
    hub.plane.node.run_cluster();
    let saved = known.to_string();
    let receipt = table.set(INVITATION, Some(saved.as_bytes())).map_err(|error| error.to_string())?;
    let why = "the broker has joined, but the disk did not store that: check the disk, and join again after a restart";
    if receipt.durable().await { Ok(()) } else { Err(why.to_owned()) }
}

/// Leaves the cluster for good.
async fn leave(hub: &Hub, cluster: &Cluster) -> Result<Value, String> {
    if !sessions::leaving::drain(hub, DRAIN_PATIENCE).await && sessions::leaving::has_successor(hub) {
        return Err(sessions::leaving::NOT_DRAINED.to_owned());
    }
    // The messages of the queues at risk stay at this node.
    let _ = hub.plane.node.queues_at_risk().await;
    let are_logs_safe = hub.plane.node.are_logs_safe().await;
    cluster.leave().await;
    if are_logs_safe {
        hub.plane.node.leave_logs().await;
    }
    sessions::leaving::set_draining(hub, false);
    sessions::leaving::forget_all(hub);
    let table = hub.plane.node.table(TABLE);
    for key in [INVITATION, KEY, CREATED] {
        let receipt = table.set(key, None).map_err(|error| error.to_string())?;
        if !receipt.durable().await {
            return Err("this broker has left, but the disk did not store that: check the disk, and run \
                        `primer cluster leave` again after the next start"
                .to_owned());
        }
    }
    Ok(json!({"is_configured": hub.options.cluster.secret.is_some()}))
}
