//! Handlers for the cluster [commands](crate::commands::cluster).

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use primer::{
    NodeId,
    frontend::{
        cluster::{Cluster, Peer, PeerLiveness, blocked_pairs, tls},
        command::{CommandError, CommandRouter, Empty, stored},
    },
};
use primer_core::{humanize::span, queue::name::OUTBOX};
use primer_diagnostic::{Context, Diagnostic};

use crate::{
    accounts,
    cluster::{Invitation, Secret, calls, heal_reports, leaving},
    commands::cluster::{
        BlockedLink, Create, Drain, ForgetNode, ForgottenNode, GetSecret, GetStatus, Heals, IssuedInvitation,
        JoinCluster, JoinedCluster, Leave, LeftCluster, ListHeals, Member, Members, Promote, Readiness, Readmit,
        ReadmittedNode, Ready, Reconnect, ReconnectedMember, Resume, Rotate, RotationResult, StaticSecret,
        UncopiedMessages,
    },
    limits::{INVITATION_TTL_MS, INVITATION_TTL_MS_MAX},
    restore_hold,
    session::{
        hub::{Hub, Plane},
        registry::SessionRegistry,
    },
    settings::BrokerSettings,
};

fn not_in_cluster() -> Diagnostic {
    Diagnostic::new("broker is not part of a cluster").with_hint("run `primer cluster create` to create one")
}

fn not_rejoined() -> Diagnostic {
    Diagnostic::new("broker was restored from a backup and has not rejoined its cluster")
        .with_hint("run `primer cluster join` to rejoin")
}

fn already_configured() -> Diagnostic {
    Diagnostic::new("a cluster is already set in the configuration").with_hint(
        "run `primer cluster join` without arguments to join it; to use another cluster or secret, edit the \
         configuration and restart the broker",
    )
}

fn own_accounts_error() -> Diagnostic {
    Diagnostic::new("broker has its own users, ACL rules or API keys, which would apply to all nodes").with_hint(
        "to add a new node, run `primer init --join SECRET@HOST` in an empty directory; to merge the accounts, pass \
         `--with-accounts` (if usernames or CAs conflict, only one of each is kept)",
    )
}

fn would_redeliver() -> Diagnostic {
    Diagnostic::new("broker was restored from a backup with queued messages, which could be delivered twice").with_hint(
        "to replace a node in a running cluster, start with an empty data directory; if no other node has these \
         messages, pass `--with-messages`",
    )
}

pub(crate) fn router(hub: Weak<Hub>) -> CommandRouter<Arc<Hub>> {
    CommandRouter::new(move || hub.upgrade())
        .on(status)
        .on(create)
        .on(secret)
        .on(join)
        .on(reconnect)
        .on(rotate)
        .on(leave)
        .on(forget)
        .on(readmit)
        .on(ready)
        .on(drain)
        .on(resume)
        .on(heals)
        .on(promote)
}

/// Returns the cluster, or the reason why the broker is not in one.
fn cluster(plane: &Plane) -> Result<&Cluster, Diagnostic> {
    let standalone_reason = if restore_hold::holds_cluster(&plane.node) { not_rejoined } else { not_in_cluster };
    plane.node.cluster().filter(|cluster| !cluster.has_ended()).ok_or_else(standalone_reason)
}

async fn leave(hub: Arc<Hub>, _: Leave) -> Result<LeftCluster, CommandError> {
    let cluster = cluster(&hub.plane)?;
    let was_alone = cluster.peers().len() == 1;
    if was_alone {
        crate::cluster::dissolve(&hub).await?;
    } else {
        check_no_local_messages(&hub.plane)?;
        leaving::drain_on_request(&hub).await?;
        check_no_local_messages(&hub.plane)?; // clients could publish until the drain
        crate::cluster::leave(&hub, cluster).await?;
    }
    Ok(LeftCluster { id: cluster.node().to_string(), was_alone })
}

fn check_no_local_messages(plane: &Plane) -> Result<(), Diagnostic> {
    match only_here(plane) {
        0 => Ok(()),
        count => Err(Diagnostic::new(format!(
            "this node has the only copy of {} in local queues",
            primer_core::humanize::count_of(count, "message")
        ))
        .with_hint(
            "consume or purge them first; to discard them, stop this node and run `primer cluster forget NODE` on \
             another node",
        )),
    }
}

async fn ready(hub: Arc<Hub>, request: Ready) -> Result<Readiness, CommandError> {
    let cluster = cluster(&hub.plane)?;
    let node = request.node.map_or(Ok(cluster.node()), |name| find(cluster, &name).map(|peer| peer.id))?;
    let objection = calls::objection(&hub, cluster, node).await;
    Ok(Readiness {
        is_ready: objection.is_none(),
        objections: objection.into_iter().collect(),
        only_here: (node == cluster.node()).then(|| only_here(&hub.plane)),
    })
}

async fn drain(hub: Arc<Hub>, _: Drain) -> Result<UncopiedMessages, CommandError> {
    cluster(&hub.plane)?;
    leaving::drain_on_request(&hub).await?;
    Ok(UncopiedMessages { only_here: only_here(&hub.plane) })
}

async fn resume(hub: Arc<Hub>, _: Resume) -> Result<UncopiedMessages, CommandError> {
    cluster(&hub.plane)?;
    leaving::set_draining(&hub.plane, &hub.replication, false);
    Ok(UncopiedMessages { only_here: only_here(&hub.plane) })
}

async fn heals(hub: Arc<Hub>, ListHeals { node }: ListHeals) -> Result<Heals, CommandError> {
    cluster(&hub.plane)?;
    heal_reports::collect_from_nodes(&hub, node.as_deref()).await
}

/// Returns the number of messages that are never replicated. A log's outbox is local too, but draining empties it.
fn only_here(plane: &Plane) -> usize {
    let infos = plane.node.infos().into_iter();
    let local = infos.filter(|queue| queue.definition.local && !queue.name.starts_with(OUTBOX));
    local.map(|queue| queue.messages).sum()
}

/// Returns true if any queue or session holds a message.
fn has_messages(plane: &Plane, registry: &SessionRegistry) -> bool {
    plane.node.infos().iter().any(|queue| queue.messages > 0)
        || registry.all().iter().any(|session| !session.lock().active.queue.is_empty())
}

async fn create(hub: Arc<Hub>, Create { ttl_ms }: Create) -> Result<IssuedInvitation, CommandError> {
    let ttl_ms = ttl_ms.unwrap_or(INVITATION_TTL_MS);
    if ttl_ms > INVITATION_TTL_MS_MAX {
        let message =
            format!("invitation lifetime must be at most {}, got {}", span(INVITATION_TTL_MS_MAX), span(ttl_ms));
        return Err(CommandError::invalid(message).with_hint("for automated deployments, use `primer cluster secret`"));
    }
    if hub.plane.node.cluster().is_none() {
        if crate::cluster::invitation(&hub.settings, &hub.plane).is_some() {
            return Err(not_rejoined().into());
        }
        crate::cluster::join_now(&hub, &Invitation { secret: new_secret()?, seeds: Vec::new() }).await?;
    }
    let Invitation { secret, seeds } = static_invitation(&hub.settings, &hub.plane)?;
    let token = hub.invitations.issue(&hub.plane.node, secret, Duration::from_millis(ttl_ms));
    let join = Invitation { secret: token.context("failed to create invitation")?, seeds }.to_string();
    Ok(IssuedInvitation { join, ttl_ms, is_durable: crate::cluster::is_membership_durable(&hub.settings, &hub.plane) })
}

async fn secret(hub: Arc<Hub>, _: GetSecret) -> Result<StaticSecret, CommandError> {
    cluster(&hub.plane)?;
    Ok(StaticSecret { join: static_invitation(&hub.settings, &hub.plane)?.to_string() })
}

fn new_secret() -> Result<Secret, Diagnostic> {
    Secret::generate().map_err(|_| "failed to get random bytes from the operating system".into())
}

/// Returns the current cluster secret with this node's address.
fn static_invitation(settings: &BrokerSettings, plane: &Plane) -> Result<Invitation, Diagnostic> {
    let secret = tls::newest_secret(
        &plane.node,
        &crate::cluster::invitation(settings, plane).ok_or_else(not_in_cluster)?.secret,
    );
    Ok(Invitation { secret, seeds: vec![crate::cluster::own_address(settings)] })
}

async fn join(hub: Arc<Hub>, request: JoinCluster) -> Result<JoinedCluster, CommandError> {
    let JoinCluster { join: line, with_messages, with_accounts } = request;
    if restore_hold::holds_cluster(&hub.plane.node) && !with_messages && has_messages(&hub.plane, &hub.registry) {
        return Err(would_redeliver().into());
    }
    let invitation = match line {
        Some(_) if hub.plane.node.cluster().is_none() && hub.settings.options().cluster.secret.is_some() => {
            return Err(already_configured().into());
        }
        Some(line) => {
            let invitation = line.parse::<Invitation>().map_err(|error| error.to_string())?;
            invitation.secret.check_unpublished().map_err(CommandError::invalid)?;
            if !with_accounts && hub.plane.node.cluster().is_none() && accounts::exist(&hub.plane) {
                return Err(own_accounts_error().into());
            }
            crate::cluster::join_now(&hub, &invitation).await?;
            invitation
        }
        None => {
            let known = crate::cluster::invitation(&hub.settings, &hub.plane).ok_or_else(|| {
                Diagnostic::new("no cluster to rejoin").with_hint("run `primer cluster join SECRET@HOST`")
            })?;
            crate::cluster::rejoin(&hub, &known).await?;
            known
        }
    };
    restore_hold::release_all(&hub.plane.node).context("failed to resume after restore")?;
    stored(&hub.plane.node).await?;
    Ok(JoinedCluster { seeds: invitation.seeds })
}

async fn reconnect(hub: Arc<Hub>, Reconnect { address }: Reconnect) -> Result<ReconnectedMember, CommandError> {
    if !tls::is_host(&address) {
        // Don't echo the value, because it may be SECRET@HOST.
        return Err(CommandError::invalid("address must be HOST or HOST:PORT, without a secret"));
    }
    Ok(ReconnectedMember { name: cluster(&hub.plane)?.members().reconnect(&address).await? })
}

async fn rotate(hub: Arc<Hub>, _: Rotate) -> Result<RotationResult, CommandError> {
    let cluster = cluster(&hub.plane)?;
    let node = &hub.plane.node;
    let given = crate::cluster::invitation(&hub.settings, &hub.plane).ok_or_else(not_in_cluster)?.secret;
    tls::rotate_secret(node, cluster.node(), &given, &new_secret()?).context("failed to rotate cluster secret")?;
    if let Some(known) = cluster.routes_known() {
        // An unreachable node receives the secret when it comes back.
        let _ = known.wait().await;
    }
    stored(node).await?;
    let absent = cluster.peers().iter().filter(|peer| !peer.is_steady()).map(name_of).collect();
    Ok(RotationResult { absent })
}

fn name_of(peer: &Peer) -> String {
    if peer.member.name.is_empty() { peer.id.to_string() } else { peer.member.name.clone() }
}

async fn status(hub: Arc<Hub>, _: GetStatus) -> Result<Members, CommandError> {
    let peers = cluster(&hub.plane)?.peers();
    let name = |id| peers.iter().find(|peer| peer.id == id).map(name_of);
    let node = |peer: &Peer| {
        let link = peer.link.as_ref();
        let state = match link.map(|link| link.presence) {
            None => "here",
            Some(PeerLiveness::Steady) if link.is_some_and(|link| link.is_syncing) => "syncing",
            Some(PeerLiveness::Steady) => "connected",
            Some(PeerLiveness::Quiet) => "silent",
            Some(PeerLiveness::Lost) => "lost",
        };
        Member {
            id: peer.id.to_string(),
            name: name_of(peer),
            zone: peer.member.zone.clone(),
            version: peer.member.version.clone(),
            addresses: peer.member.addresses.clone(),
            state: state.to_owned(),
            is_draining: peer.member.is_draining && !peer.member.is_witness,
            is_witness: peer.member.is_witness,
            is_embedded: peer.member.is_program,
            is_rebalancing: peer.member.is_rebalancing,
            is_full: peer.member.is_full,
            is_unwritable: peer.member.is_unwritable,
            is_unsteady: link.is_some_and(|link| link.is_unsteady),
            is_slow: link.is_some_and(|link| link.is_slow),
            copy_at: peer.copy_at.clone(),
            clock: link.and_then(|link| link.skew).map(|skew| skew.name().to_owned()),
            through: link.and_then(|link| link.through).and_then(name),
            heard_ms_ago: link.map(|link| link.heard_ms_ago),
            waiting_bytes: link.map(|link| link.waiting_bytes as u64),
        }
    };
    let nodes = peers.iter().map(node).collect();
    let (voters, are_voters_known) = hub.plane.node.backend().voters();
    let pair = |(from, to)| BlockedLink { from: name_of(from), to: name_of(to) };
    let blocked = blocked_pairs(&peers).into_iter().map(pair).collect();
    Ok(Members { nodes, blocked, voters, are_voters_known })
}

fn find(cluster: &Cluster, name: &str) -> Result<Peer, Diagnostic> {
    let mut named = cluster.peers().into_iter().filter(|peer| name_of(peer) == name || peer.id.to_string() == name);
    match (named.next(), named.next()) {
        (None, _) => {
            Err(Diagnostic::new(format!("node {name:?} not found"))
                .with_hint("run `primer cluster status` to list nodes"))
        }
        (Some(only), None) => Ok(only),
        _ => Err(Diagnostic::new(format!("node name {name:?} is ambiguous")).with_hint("specify the node ID instead")),
    }
}

fn identifier(text: &str) -> Option<NodeId> {
    u64::from_str_radix(text, 16).ok().map(NodeId).filter(|node| node.to_string() == text)
}

async fn forget(hub: Arc<Hub>, ForgetNode { node: name, force }: ForgetNode) -> Result<ForgottenNode, CommandError> {
    let cluster = cluster(&hub.plane)?;
    let node = match find(cluster, &name) {
        Ok(peer) if peer.id == cluster.node() => {
            return Err(CommandError::invalid(format!("cannot forget {name:?} because it is the local node"))
                .with_hint("run `primer cluster leave` instead"));
        }
        Ok(peer) if peer.is_steady() && !force => {
            return Err(CommandError::invalid(format!("node {name:?} is still connected"))
                .with_hint("stop the node or run `primer cluster leave` on it; to remove it anyway, pass `--force`"));
        }
        Ok(peer) => peer.id,
        Err(why) => identifier(&name).ok_or(why)?, // no node that has heard of it may be running any more
    };
    cluster.members().forget(node);
    stored(&hub.plane.node).await?;
    Ok(ForgottenNode { name, id: node.to_string() })
}

async fn readmit(hub: Arc<Hub>, Readmit { node: id }: Readmit) -> Result<ReadmittedNode, CommandError> {
    let cluster = cluster(&hub.plane)?;
    if !identifier(&id).is_some_and(|node| cluster.members().readmit(node)) {
        return Err(CommandError::invalid(format!("{id:?} is not the ID of a removed node"))
            .with_hint("a removed node prints its ID when the cluster rejects it"));
    }
    stored(&hub.plane.node).await?;
    Ok(ReadmittedNode { id })
}

async fn promote(hub: Arc<Hub>, request: Promote) -> Result<Empty, CommandError> {
    if request.accept_loss != Some(true) {
        return Err(
            CommandError::invalid("promoting this node may lose log records").with_hint("set `accept_loss` to confirm")
        );
    }
    hub.plane.node.promote().await?;
    Ok(Empty {})
}
