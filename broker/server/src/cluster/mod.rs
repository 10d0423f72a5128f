//! Cluster support for the broker: joining, leaving, and delivering messages from other nodes.
//!
//! `publish/destinations.rs` forwards messages to other nodes as one of a publish's destinations. `subscription`
//! announces subscriptions to them.
//!
//! `reconcile` keeps the node's sessions in sync with the rows in `replication`, and `reports` exchanges replica
//! reports between nodes. `connecting` moves a session to its client's node, `take_over` moves it off a lost node, and
//! `leaving` moves it off this one. `ticks` runs the periodic work.

mod arrivals;
pub(crate) mod calls;
pub(crate) mod client_ids;
pub(crate) mod connecting;
pub(crate) mod heal_reports;
mod inbound_corrections;
pub(crate) mod leaving;
mod lost_contacts;
pub(crate) mod partition_heal;
pub(crate) mod reconcile;
pub(crate) mod reports;
mod retained_corrections;
pub(crate) mod take_over;
pub(crate) mod ticks;

use std::{future::ready, io, sync::Arc};

use primer::frontend::{
    cluster::{
        Cluster, OWN_TABLE, PeerRequest, Responder, Transport,
        tls::{self, TlsTransport},
    },
    command::{CommandError, stored},
};
use primer_diagnostic::{Context, Diagnostic};
use primer_sessions::wire::Notice;

pub(crate) use self::arrivals::deliver;
pub use crate::options::BrokerClusterOptions;
use crate::{
    accounts::new_node,
    diagnostics::model::AuditKind,
    lifecycle::events,
    limits::{DRAIN_TIMEOUT, STORE_TIMEOUT},
    publish::retained_in_cluster,
    restore_hold,
    session::hub::{Hub, Plane},
    settings::BrokerSettings,
    will::handover,
};
pub use primer::{
    Secret,
    error::ShortSecret,
    frontend::{
        cluster::tls::{CLUSTER_PORT, InvalidInvitation, Invitation, SECRET_CHARS_MIN, is_host},
        system::host_name,
    },
};

/// Key that stores the invitation if the cluster was created or joined at runtime.
const INVITATION: &str = "join";

/// Key that is set only on the node that created the cluster.
const CREATED: &str = "created";

/// Returns the error for a node that stops before it has left its cluster.
pub(crate) fn still_member_error() -> Diagnostic {
    Diagnostic::new("failed to leave the cluster: node is shutting down, but is still a member and holds messages")
        .with_hint("start the node and run `primer cluster leave` again")
}

/// Returns true for tables that hold the node's identity, the cluster secret or the member list.
#[must_use]
pub fn is_membership_table(name: &str) -> bool {
    name.strip_prefix(OWN_TABLE).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}

/// Returns the invitation from the options, or from an earlier command. A token that this node has redeemed is replaced
/// with the cluster secret.
pub(crate) fn invitation(settings: &BrokerSettings, plane: &Plane) -> Option<Invitation> {
    let options = &settings.options().cluster;
    if let Some(secret) = &options.secret {
        let seeds =
            if options.node.seeds.is_empty() { vec![own_address(settings)] } else { options.node.seeds.clone() };
        let secret = tls::resolve_secret(&plane.node, secret).unwrap_or_else(|| secret.clone());
        return Some(Invitation { secret, seeds });
    }
    let saved = plane.node.table(OWN_TABLE).get(INVITATION)?;
    std::str::from_utf8(&saved).ok()?.parse().ok()
}

pub(crate) fn own_address(settings: &BrokerSettings) -> String {
    let advertised = settings.options().cluster.node.addresses.first().cloned();
    advertised.unwrap_or_else(|| tls::own_address(settings.options().cluster.bind))
}

/// Returns true if the broker's cluster membership survives a restart.
pub(crate) fn is_membership_durable(settings: &BrokerSettings, plane: &Plane) -> bool {
    settings.options().cluster.secret.is_some() || plane.storage().is_some()
}

/// Registers the handlers for requests from other brokers.
pub(crate) fn serve(hub: &Arc<Hub>) {
    heal_reports::serve(hub);
    on(hub, |hub, connected, responder| {
        client_ids::handle(&hub, connected);
        responder.confirm();
    });
    on(hub, |hub, notice: Notice, responder| {
        if let Some(client_id) = &notice.disconnected {
            events::republish_connected(&hub, client_id);
        }
        match reports::handle(&hub, notice) {
            Some(carried_out) => carried_out.then(|_| responder.confirm()),
            None => responder.confirm(),
        }
    });
    calls::serve(hub);
    register_call_handler(hub, client_ids::MAY_CONNECT, client_ids::answer);
    register_call_handler(hub, handover::TAKE_WILL, handover::handle);
}

/// Registers a call handler that replies immediately.
fn register_call_handler(hub: &Arc<Hub>, name: &'static str, reply: fn(&Hub, &[u8]) -> Option<Vec<u8>>) {
    let weak = Arc::downgrade(hub);
    hub.plane.node.backend().channels().serve_bytes(name, move |body| Some(ready(reply(&*weak.upgrade()?, &body))));
}

/// Registers a handler that holds only a weak reference to the broker.
pub(crate) fn on<R: PeerRequest>(hub: &Arc<Hub>, handle: fn(Arc<Hub>, R, Responder)) {
    let weak = Arc::downgrade(hub);
    hub.plane.node.backend().channels().serve(move |request, responder| {
        if let Some(hub) = weak.upgrade() {
            handle(hub, request, responder);
        }
    });
}

/// Redeems the configured token, unless an earlier run already did. Blocks until the inviting node responds.
pub(crate) fn redeem_configured(hub: &Hub) -> Result<(), Diagnostic> {
    let node = &hub.plane.node;
    let Some(invitation) = invitation(&hub.settings, &hub.plane) else { return Ok(()) };
    if restore_hold::holds_cluster(node) || tls::resolve_secret(node, &invitation.secret).is_some() {
        return Ok(());
    }
    // Startup is synchronous and may be running on the only thread of the caller's runtime.
    let redeem = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.context("failed to start async runtime")?;
        let redeemed = runtime.block_on(tls::redeem(node, &invitation));
        runtime.shutdown_background(); // a DNS lookup cannot be cancelled
        redeemed.map(drop)
    };
    std::thread::scope(|scope| scope.spawn(redeem).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Prepares the node for its cluster, before the first subscription.
/// [`Backend::run_cluster`](primer::frontend::Backend::run_cluster) connects to the other nodes.
pub(crate) fn join(hub: &Hub) -> io::Result<()> {
    let Some(invitation) = invitation(&hub.settings, &hub.plane) else { return Ok(()) };
    if restore_hold::holds_cluster(&hub.plane.node) {
        tracing::warn!(
            hint = "run `primer cluster join` to rejoin the cluster",
            "broker was restored from a backup; running standalone"
        );
        return Ok(());
    }
    let transport = match &hub.settings.options().ports.transport {
        Some(transport) => Arc::clone(transport),
        None => log_transport_address(listen(hub, &invitation)?),
    };
    prepare(hub, &invitation, transport);
    if tls::newest_secret(&hub.plane.node, &invitation.secret).check_unpublished().is_err() {
        tracing::warn!(hint = "run `primer cluster rotate`", "cluster secret is a publicly known example value");
    }
    if hub.settings.options().cluster.is_remembered {
        let text = invitation.to_string();
        // The next commit makes the row durable.
        let _ = hub.plane.node.table(OWN_TABLE).set(INVITATION, Some(text.as_bytes())).map_err(io::Error::other)?;
    }
    Ok(())
}

/// Starts the broker's background cluster tasks.
pub(crate) fn start(hub: &Arc<Hub>) {
    new_node::start(hub);
    ticks::start(hub);
}

fn listen(hub: &Hub, invitation: &Invitation) -> io::Result<TlsTransport> {
    let weak = hub.me().as_ref().map(Arc::downgrade).unwrap_or_default();
    let audit = move |node, from, is_accepted, what: &str| {
        let Some(hub) = weak.upgrade() else { return };
        let kind = if is_accepted { AuditKind::SignIn } else { AuditKind::Refusal };
        hub.diagnostics.audit_node(kind, node, from, what);
    };
    TlsTransport::listen(
        &hub.plane.node,
        hub.settings.options().cluster.bind,
        invitation.secret.clone(),
        Arc::clone(&hub.invitations),
        Box::new(audit),
    )
}

/// Logs the address of the transport the node is about to use.
fn log_transport_address(transport: TlsTransport) -> Arc<dyn Transport> {
    tracing::info!(address = %transport.address(), "listening for cluster connections");
    Arc::new(transport)
}

fn prepare(hub: &Hub, invitation: &Invitation, transport: Arc<dyn Transport>) {
    let options = &hub.settings.options().cluster;
    let mut node = options.node.clone();
    if node.is_witness {
        tracing::info!("running as a witness; this node votes in log elections but does not accept messages");
    }
    let table = hub.plane.node.table(OWN_TABLE);
    node.is_first = if options.secret.is_some() { node.seeds.is_empty() } else { table.get(CREATED).is_some() };
    node.seeds.clone_from(&invitation.seeds);
    if node.name.is_empty() {
        node.name = host_name();
    }
    let cluster = hub.plane.node.backend().prepare_to_join(node, transport);
    hub.replication.turn_on(cluster);
}

/// Joins a cluster at runtime and persists the membership. If there are no seeds, this node starts a new cluster. If no
/// seed responds, nothing changes.
pub(crate) async fn join_now(hub: &Arc<Hub>, invitation: &Invitation) -> Result<(), Diagnostic> {
    let (invitation, transport) = listen_now(hub, invitation).await?;
    let table = hub.plane.node.table(OWN_TABLE);
    let mut known = invitation.clone();
    if invitation.seeds.is_empty() {
        known.seeds = vec![own_address(&hub.settings)];
        // The sync below makes the row durable.
        let _ = table.set(CREATED, Some(b"1")).context("failed to save cluster membership")?;
    } else {
        transport.find_any(&invitation.seeds).await?;
    }
    run_now(hub, &known, transport).await
}

/// Rejoins the cluster that a restored broker has been held back from. The other nodes need not be running.
pub(crate) async fn rejoin(hub: &Arc<Hub>, invitation: &Invitation) -> Result<(), Diagnostic> {
    let (invitation, transport) = listen_now(hub, invitation).await?;
    if let Some(why) = transport.find_secret_rejection(&invitation.seeds).await {
        let hint = "get the current secret with `primer cluster secret` on another node; \
                    if the configuration contains the old one, update it and restart the broker";
        return Err(why.with_hint(hint));
    }
    run_now(hub, &invitation, transport).await
}

/// Redeems the invitation if necessary, and opens the cluster port. The returned invitation contains the cluster
/// secret.
async fn listen_now(hub: &Hub, invitation: &Invitation) -> Result<(Invitation, TlsTransport), Diagnostic> {
    if hub.plane.node.cluster().is_some() {
        return Err(Diagnostic::new("broker is already a member of a cluster").with_hint(
            "if the nodes' addresses have changed, run `primer cluster reconnect HOST`; to join another cluster, run \
             `primer cluster leave` and, unless this is the only node, restart it with an empty data directory",
        ));
    }
    let invitation = tls::redeem(&hub.plane.node, invitation).await?;
    let transport = listen(hub, &invitation)
        .with_context(|| format!("failed to bind cluster listener to {}", hub.settings.options().cluster.bind))
        .hint("check the `cluster.bind` setting")?;
    Ok((invitation, transport))
}

async fn run_now(hub: &Arc<Hub>, invitation: &Invitation, transport: TlsTransport) -> Result<(), Diagnostic> {
    prepare(hub, invitation, log_transport_address(transport));
    start(hub);
    for session in hub.registry.all() {
        session.lock().announce_all(hub);
    }
    retained_in_cluster::announce(&hub.plane);
    restore_hold::release_cluster(&hub.plane.node).context("failed to save cluster membership")?;
    hub.plane.node.backend().run_cluster();
    // Don't persist a secret that comes from the configuration: removing it there must make the node standalone again.
    let saved = hub.settings.options().cluster.secret.is_none().then(|| invitation.to_string());
    let table = hub.plane.node.table(OWN_TABLE);
    let receipt =
        table.set(INVITATION, saved.as_deref().map(str::as_bytes)).context("failed to save cluster membership")?;
    receipt.durable().await.map_err(|_| {
        Diagnostic::new("joined the cluster, but failed to write the membership to disk")
            .with_hint("check the disk, then restart the broker and join again")
    })
}

/// Stops a drained node and removes it from the cluster.
pub(crate) async fn leave(hub: &Hub, cluster: &Cluster) -> Result<(), CommandError> {
    // Commands, HTTP and bridges could still publish up to this point. Their last messages must be replicated too.
    hub.shutdown.begin_stop();
    let is_drained = leaving::drain(hub, DRAIN_TIMEOUT).await;
    if is_drained {
        cluster.leave().await;
        tracing::info!("left the cluster");
    }
    // The other nodes will reject this one even if it fails to persist its departure.
    let _ = tokio::time::timeout(STORE_TIMEOUT, hub.plane.node.sync()).await;
    hub.shutdown.request();
    if is_drained { Ok(()) } else { Err(CommandError::unavailable(still_member_error())) }
}

/// Dissolves a cluster whose only member is this node, and stops. The broker then restarts standalone with its data.
pub(crate) async fn dissolve(hub: &Hub) -> Result<(), CommandError> {
    if hub.settings.options().cluster.secret.is_some() {
        return Err(CommandError::invalid("cannot leave: this is the only node, and its cluster secret is configured")
            .with_hint("restart the broker without a cluster secret or `--join`, then try again"));
    }
    let table = hub.plane.node.table(OWN_TABLE);
    for key in [INVITATION, CREATED, new_node::HAS_ACCOUNTS] {
        table.set(key, None).context("failed to remove cluster membership")?;
    }
    stored(&hub.plane.node).await?;
    hub.shutdown.request();
    Ok(())
}
