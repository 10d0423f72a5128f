//! Commands about the cluster: `$CONTROL/cluster/v1`.
//!
//! ```text
//! {"command":"status"}                     all nodes as this one sees them, and pairs that do not reach each other
//! {"command":"create"}                     begin a cluster, or repeat its invitation
//! {"command":"join","join":"SECRET@HOST"}  join a cluster; without "join", the one from before a restore.
//!                                          A restored broker needs "with_messages":true while messages wait
//! {"command":"rotate"}                     give all nodes a new secret
//! {"command":"leave"}                      leave it
//! {"command":"forget","node":"NAME"}       delete what the cluster knows about a lost node; with "force", any node
//! {"command":"readmit","node":"ID"}        let a forgotten node in again
//! {"command":"ready","node":"NAME"}        whether the node may be stopped now; without "node", the local one
//! {"command":"drain"}                      hand the sessions of the local node to the other nodes
//! {"command":"resume"}                     end the draining
//! {"command":"promote","accept_loss":true} make the local node the only voter about logs
//! {"command":"heals"}                      reports of the last network partitions
//! ```

use std::sync::{Arc, Weak};

use primer::{
    cluster::{Cluster, NodeId, Peer, Presence, Skew, blocked_pairs},
    face::{Carrying, CommandError, Commands, Fields},
    tls,
};
use serde_json::{Value, json};

use super::{Invitation, Secret, questions, sessions::leaving};
use crate::{hub::Hub, limits::DRAIN_PATIENCE, restored};

/// Handler of the commands.
#[derive(Debug)]
pub(crate) struct ClusterCommands(pub(crate) Weak<Hub>);

const COMMANDS: &str = "status, create, join, rotate, leave, forget, readmit, ready, drain, resume, heals, promote";

const ALONE: &str = "this broker is alone: `primer cluster create` begins a cluster";

const RESTORED: &str = "this broker was restored from a dump, and stays alone: `primer cluster join` connects it";

const CONFIGURED: &str = "the configuration names a cluster: join that one without a line. For another cluster or a \
    new secret, change the configuration, and restart the broker";

const WOULD_REPEAT: &str = "this broker was restored from a dump, and has waiting messages. The cluster would deliver \
    them, also if it has them or has delivered them since. To replace a node of a running cluster, start with an \
    empty data directory. If no other node has these messages, add --with-messages";

impl Commands for ClusterCommands {
    fn unaudited(&self) -> &'static [&'static str] {
        &["status", "ready", "heals"]
    }

    fn carry_out<'c>(&'c self, command: &'c str, mut fields: Fields, _room: usize) -> Carrying<'c> {
        Box::pin(async move {
            let hub = self.0.upgrade().ok_or_else(CommandError::stopping)?;
            let why_alone = if restored::holds_cluster(&hub.plane.node) { RESTORED } else { ALONE };
            let cluster = || hub.plane.node.cluster().filter(|one| !one.has_ended()).ok_or(why_alone);
            match command {
                "status" => {
                    fields.finish()?;
                    Ok(status(&hub, cluster()?))
                }
                "create" => {
                    fields.finish()?;
                    create(&hub).await
                }
                "join" => join(&hub, fields).await,
                "rotate" => {
                    fields.finish()?;
                    rotate(&hub, cluster()?).await
                }
                "promote" => promote(&hub, fields).await,
                "leave" => {
                    fields.finish()?;
                    Ok(super::leave(&hub, cluster()?).await?)
                }
                "forget" | "readmit" => {
                    let name = fields.text("node")?;
                    let is_forget = command == "forget";
                    let is_forced = is_forget && fields.flag("force")?;
                    fields.finish()?;
                    let done =
                        if is_forget { forget(cluster()?, &name, is_forced) } else { readmit(cluster()?, &name) }?;
                    if hub.plane.node.sync().await { Ok(done) } else { Err(CommandError::not_stored()) }
                }
                "ready" => {
                    let name = fields.text_if_any("node")?;
                    let cluster = cluster()?;
                    fields.finish()?;
                    let node = name.map_or(Ok(cluster.node()), |name| find(cluster, &name).map(|peer| peer.id))?;
                    let objection = questions::objection(&hub, cluster, node).await;
                    let only_here = (node == cluster.node()).then(|| only_here(&hub));
                    let all = objection.as_slice();
                    Ok(json!({"is_ready": all.is_empty(), "objections": all, "only_here": only_here}))
                }
                "drain" | "resume" | "heals" => {
                    fields.finish()?;
                    cluster()?;
                    about_sessions(&hub, command).await
                }
                other => Err(format!("there is no command `{other}`: use one of {COMMANDS}").into()),
            }
        })
    }
}

async fn about_sessions(hub: &Hub, command: &str) -> Result<Value, CommandError> {
    match command {
        "heals" => return Ok(json!({"heals": *hub.replication.heals.lock()})),
        "resume" => leaving::set_draining(hub, false),
        "drain" if !leaving::has_successor(hub) => {
            return Err("no other node can take the sessions: `primer cluster status` shows the nodes".into());
        }
        "drain" if !leaving::drain(hub, DRAIN_PATIENCE).await => {
            return Err(CommandError::unavailable(leaving::NOT_DRAINED));
        }
        _ => {}
    }
    Ok(json!({"only_here": only_here(hub)}))
}

/// Returns the number of messages that are never copied.
fn only_here(hub: &Hub) -> usize {
    let local = hub.plane.node.infos().into_iter().filter(|queue| queue.definition.local);
    hub.plane.delayed.len() + local.map(|queue| queue.messages).sum::<usize>()
}

/// Returns true if any message waits in a queue or a session, or for its time.
fn has_messages(hub: &Hub) -> bool {
    hub.delayed() > 0
        || hub.plane.node.infos().iter().any(|queue| queue.messages > 0)
        || hub.registry.all().iter().any(|session| !session.lock().queue.is_empty())
}

async fn create(hub: &Arc<Hub>) -> Result<Value, CommandError> {
    if hub.plane.node.cluster().is_none() {
        if super::invitation(hub).is_some() {
            return Err("this broker was restored from a dump: `primer cluster join` connects it to its cluster".into());
        }
        super::join_now(hub, &Invitation { secret: new_secret()?, seeds: Vec::new() }).await?;
    }
    invite(hub)
}

fn new_secret() -> Result<Secret, &'static str> {
    Secret::generate().map_err(|_| "the system gives no random bytes")
}

/// Returns the line that starts another node.
fn invite(hub: &Hub) -> Result<Value, CommandError> {
    let secret = tls::newest_secret(&hub.plane.node, &super::invitation(hub).ok_or(ALONE)?.secret);
    let invitation = Invitation { secret, seeds: vec![super::own_address(hub)] };
    Ok(json!({"join": invitation.to_string(), "is_kept": super::is_kept(hub)}))
}

async fn join(hub: &Arc<Hub>, mut fields: Fields) -> Result<Value, CommandError> {
    let line = fields.text_if_any("join")?;
    let with_messages = fields.flag("with_messages")?;
    fields.finish()?;
    if restored::holds_cluster(&hub.plane.node) && !with_messages && has_messages(hub) {
        return Err(WOULD_REPEAT.into());
    }
    let invitation = match line {
        Some(_) if hub.plane.node.cluster().is_none() && hub.options.cluster.secret.is_some() => {
            return Err(CONFIGURED.into());
        }
        Some(line) => {
            let invitation: Invitation = line.parse().map_err(|error| format!("{error}"))?;
            invitation.secret.check_unpublished().map_err(|error| error.to_string())?;
            super::join_now(hub, &invitation).await?;
            invitation
        }
        None => {
            let known = super::invitation(hub).ok_or("this broker knows no cluster: give it the line SECRET@HOST")?;
            super::rejoin(hub, &known).await?;
            known
        }
    };
    restored::release_all(&hub.plane.node).map_err(|error| error.to_string())?;
    if hub.plane.node.sync().await { Ok(json!({"seeds": invitation.seeds})) } else { Err(CommandError::not_stored()) }
}

async fn rotate(hub: &Hub, cluster: &Cluster) -> Result<Value, CommandError> {
    let node = &hub.plane.node;
    let given = super::invitation(hub).ok_or(ALONE)?.secret;
    tls::rotate_secret(node, cluster.node(), &given, &new_secret()?).map_err(|error| error.to_string())?;
    if let Some(known) = cluster.routes_known() {
        // A node that does not answer gets the secret when it returns.
        let _ = known.wait().await;
    }
    if !node.sync().await {
        return Err(CommandError::not_stored());
    }
    let mut answer = invite(hub)?;
    answer["absent"] = cluster.peers().iter().filter(|peer| !peer.is_steady()).map(name_of).collect();
    Ok(answer)
}

fn name_of(peer: &Peer) -> String {
    if peer.member.name.is_empty() { peer.id.to_string() } else { peer.member.name.clone() }
}

fn status(hub: &Hub, cluster: &Cluster) -> Value {
    let peers = cluster.peers();
    let name = |id| peers.iter().find(|peer| peer.id == id).map(name_of);
    let node = |peer: &Peer| {
        let link = peer.link.as_ref();
        let state = match link.map(|link| link.presence) {
            None => "here",
            Some(Presence::Steady) if link.is_some_and(|link| link.is_syncing) => "syncing",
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
            "is_draining": peer.member.is_draining && !peer.member.is_witness,
            "is_witness": peer.member.is_witness,
            "is_program": peer.member.is_program,
            "is_full": peer.member.is_full,
            "is_unwritable": peer.member.is_unwritable,
            "is_unsteady": link.is_some_and(|link| link.is_unsteady),
            "is_slow": link.is_some_and(|link| link.is_slow),
            "copy_at": peer.copy_at,
            "feature_level": peer.member.level,
            "clock": link.and_then(|link| link.skew).map(Skew::name),
            "through": link.and_then(|link| link.through).and_then(name),
            "heard_ms_ago": link.map(|link| link.heard_ms_ago),
            "waiting_bytes": link.map(|link| link.waiting_bytes),
        })
    };
    let nodes = peers.iter().map(node).collect::<Vec<_>>();
    let (voters, are_known) = hub.plane.node.backend().voters();
    let pair = |(from, to)| json!({"from": name_of(from), "to": name_of(to)});
    let blocked: Vec<Value> = blocked_pairs(&peers).into_iter().map(pair).collect();
    json!({"nodes": nodes, "blocked": blocked, "voters": voters, "are_voters_known": are_known})
}

fn find(cluster: &Cluster, name: &str) -> Result<Peer, String> {
    let mut named = cluster.peers().into_iter().filter(|peer| name_of(peer) == name || peer.id.to_string() == name);
    match (named.next(), named.next()) {
        (None, _) => Err(format!("there is no node {name:?}: `primer cluster status` lists them")),
        (Some(one), None) => Ok(one),
        _ => Err(format!("several nodes have the name {name:?}: give the identifier of one")),
    }
}

fn identifier(text: &str) -> Option<NodeId> {
    u64::from_str_radix(text, 16).ok().map(NodeId).filter(|node| node.to_string() == text)
}

fn forget(cluster: &Cluster, name: &str, is_forced: bool) -> Result<Value, CommandError> {
    let node = match find(cluster, name) {
        Ok(peer) if peer.id == cluster.node() => {
            return Err(format!("{name:?} is this node: `primer cluster leave` takes it out of its cluster").into());
        }
        Ok(peer) if peer.is_steady() && !is_forced => {
            return Err(format!(
                "the node {name:?} is connected: stop it first, or run `primer cluster leave` there. If it is not \
                 yours, `--force` throws it out"
            )
            .into());
        }
        Ok(peer) => peer.id,
        Err(why) => identifier(name).ok_or(why)?, // no node that has heard of it may be running any more
    };
    cluster.forget(node);
    Ok(json!({"name": name, "id": node.to_string()}))
}

fn readmit(cluster: &Cluster, id: &str) -> Result<Value, CommandError> {
    match identifier(id).is_some_and(|node| cluster.readmit(node)) {
        true => Ok(json!({"id": id})),
        false => {
            Err(format!("{id:?} is not the identifier of a removed node: that node prints it when it is refused")
                .into())
        }
    }
}

async fn promote(hub: &Hub, mut fields: Fields) -> Result<Value, CommandError> {
    fields.flag("accept_loss")?.then_some(()).ok_or("records of logs may be lost: say so with `accept_loss`")?;
    fields.finish()?;
    hub.plane.node.promote().await?;
    Ok(json!({}))
}
