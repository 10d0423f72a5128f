//! Commands about the cluster: `$CONTROL/cluster/v1`.
//!
//! ```text
//! {"command":"status"}                     all nodes as this one sees them, and pairs that do not reach each other
//! {"command":"create"}                     begin a cluster, or repeat its invitation
//! {"command":"join","join":"SECRET@HOST"}  join a cluster
//! {"command":"leave"}                      leave it
//! {"command":"forget","node":"NAME"}       delete what the cluster knows about a lost node
//! {"command":"ready"}                      whether the local node may be stopped now
//! {"command":"drain"}                      hand the sessions of the local node to the other nodes
//! {"command":"resume"}                     end the draining
//! {"command":"heals"}                      reports of the last network partitions
//! ```

use std::sync::{Arc, Weak};

use primer::{
    cluster::{Cluster, Peer, Presence, SILENT_MS},
    face::{Carrying, Commands, Fields},
};
use serde_json::{Value, json};

use super::{Invitation, Secret, sessions::leaving};
use crate::{hub::Hub, limits::DRAIN_PATIENCE};

/// Handler of the commands.
#[derive(Debug)]
pub(crate) struct ClusterCommands(pub(crate) Weak<Hub>);

const COMMANDS: &str = "status, create, join, leave, forget, ready, drain, resume, heals";

const ALONE: &str = "this broker is alone: `primer cluster create` begins a cluster";

impl Commands for ClusterCommands {
    fn carry_out<'c>(&'c self, command: &'c str, mut fields: Fields, _room: usize) -> Carrying<'c> {
        Box::pin(async move {
            let hub = self.0.upgrade().ok_or("the broker is stopping")?;
            let cluster = || hub.plane.node.cluster().filter(|one| !one.has_ended()).ok_or_else(|| ALONE.to_owned());
            match command {
                "status" => {
                    fields.finish()?;
                    Ok(status(cluster()?))
                }
                "create" => {
                    fields.finish()?;
                    create(&hub).await
                }
                "join" => {
                    let invitation: Invitation = fields.text("join")?.parse().map_err(|error| format!("{error}"))?;
                    fields.finish()?;
                    super::join_now(&hub, &invitation).await?;
                    Ok(json!({"seeds": invitation.seeds}))
                }
                "leave" => {
                    fields.finish()?;
                    super::leave(&hub, cluster()?).await
                }
                "forget" => {
                    let name = fields.text("node")?;
                    fields.finish()?;
                    forget(cluster()?, &name)
                }
                "ready" | "drain" | "resume" | "heals" => {
                    fields.finish()?;
                    cluster()?;
                    about_sessions(&hub, command).await
                }
                other => Err(format!("there is no command `{other}`: use one of {COMMANDS}")),
            }
        })
    }
}

async fn about_sessions(hub: &Hub, command: &str) -> Result<Value, String> {
    match command {
        "heals" => return Ok(json!({"heals": *hub.replication.heals.lock()})),
        "resume" => leaving::set_draining(hub, false),
        "drain" if !leaving::has_successor(hub) => {
            return Err("no other node can take the sessions: `primer cluster status` shows the nodes".to_owned());
        }
        "drain" if !leaving::drain(hub, DRAIN_PATIENCE).await => {
            return Err("the other nodes do not have all messages of this node yet: run the command again".to_owned());
        }
        _ => {}
    }
    let objections = if command == "ready" { leaving::objections(hub).await } else { Vec::new() };
    let only_here = hub.plane.delayed.len() + hub.plane.node.infos().iter().map(|queue| queue.messages).sum::<usize>();
    Ok(json!({"is_ready": objections.is_empty(), "objections": objections, "only_here": only_here}))
}

async fn create(hub: &Arc<Hub>) -> Result<Value, String> {
    if hub.plane.node.cluster().is_none() {
        let secret = Secret::generate().map_err(|_| "the system gives no random bytes")?;
        super::join_now(hub, &Invitation { secret, seeds: Vec::new() }).await?;
    }
    let Invitation { secret, .. } = super::invitation(hub).ok_or(ALONE)?;
    let invitation = Invitation { secret, seeds: vec![super::own_address(hub)] };
    Ok(json!({"join": invitation.to_string(), "is_kept": super::is_kept(hub)}))
}

fn name_of(peer: &Peer) -> String {
    if peer.member.name.is_empty() { peer.id.to_string() } else { peer.member.name.clone() }
}

fn status(cluster: &Cluster) -> Value {
    let peers = cluster.peers();
    let name = |id| peers.iter().find(|peer| peer.id == id).map(name_of);
    let node = |peer: &Peer| {
        let link = peer.link.as_ref();
        let state = match link.map(|link| link.presence) {
            None => "here",
            Some(Presence::Steady) => "connected",
            Some(Presence::Quiet) => "silent",
            Some(Presence::Lost) => "lost",
        };
        json!({
            "id": peer.id.to_string(),
            "name": name_of(peer),
            "zone": peer.member.zone,
            "version": peer.member.version,
            "addresses": peer.member.addresses,
            "state": state,
            "is_draining": peer.member.is_draining,
            "through": link.and_then(|link| link.through).and_then(name),
            "heard_ms_ago": link.map(|link| link.heard_ms_ago),
            "waiting_bytes": link.map(|link| link.waiting_bytes),
        })
    };
    json!({"nodes": peers.iter().map(node).collect::<Vec<_>>(), "blocked": blocked(&peers)})
}

/// Returns the pairs of connected nodes of which the first does not reach the second directly. Nodes that have just
/// connected, or are just stopping, are left out.
fn blocked(peers: &[Peer]) -> Vec<Value> {
    const SETTLED_MS: u64 = 5_000;
    let is_settled = |peer: &&Peer| {
        peer.link.as_ref().is_none_or(|link| link.steady_ms >= SETTLED_MS && link.heard_ms_ago < SILENT_MS)
    };
    let steady: Vec<&Peer> = peers.iter().filter(is_settled).collect();
    let reaches = |from: &Peer, to: &Peer| match (&from.link, &to.link) {
        (Some(link), _) => !link.misses.contains(&to.id),
        (None, Some(link)) => link.through.is_none(),
        (None, None) => true,
    };
    let pairs = steady.iter().flat_map(|from| steady.iter().map(move |to| (*from, *to)));
    let blocked = pairs.filter(|(from, to)| from.id != to.id && !reaches(from, to));
    blocked.map(|(from, to)| json!({"from": name_of(from), "to": name_of(to)})).collect()
}

fn forget(cluster: &Cluster, name: &str) -> Result<Value, String> {
    let peers = cluster.peers();
    let named: Vec<&Peer> = peers.iter().filter(|peer| name_of(peer) == name || peer.id.to_string() == name).collect();
    let peer = match named.as_slice() {
        [] => return Err(format!("there is no node {name:?}: `primer cluster status` lists them")),
        [one] => one,
        _ => return Err(format!("several nodes have the name {name:?}: give the identifier of one")),
    };
    if peer.is_steady() {
        return Err(format!("the node {name:?} is connected: stop it first, or run `primer cluster leave` there"));
    }
    cluster.forget(peer.id);
    Ok(json!({"name": name_of(peer), "id": peer.id.to_string()}))
}
