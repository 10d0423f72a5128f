//! `primer cluster`: commands about the cluster of a running broker. This module contains arguments and tables; the
//! broker does the work.

use std::{collections::BTreeMap, process::ExitCode};

use clap::{Args, Subcommand};
use primer_broker::{
    cluster::Secret,
    commands::cluster::{self, GetStatus, Heals, Invited, Member, Members, Readiness, Rotated},
    readiness::CheckHealth,
};
use serde_json::json;

use crate::{
    confirmation::Destructive,
    control::{self, NodeScope, Target, missing_nodes, show},
    table::{Align, Table, plain},
    units,
};

/// Commands of `primer cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum Cluster {
    /// Begin a cluster with the running broker, and print the line that starts another node. Repeats the line if there
    /// is a cluster already.
    #[command(visible_alias = "invite")]
    Create(Create),
    /// Show all nodes, how the broker reaches them, and pairs of nodes that do not reach each other. Exits with 3 if a
    /// node does not answer, or cannot write.
    Status(Only),
    /// Let the running broker join a cluster.
    Join(Join),
    /// Give all nodes a new secret, without a stop.
    Rotate(Only),
    /// Drain the broker, let the other nodes forget it, and stop it.
    Leave(Only),
    /// Remove a lost node for good. The node is refused if it is switched on again.
    Forget(Destructive<Forget>),
    /// Show the zones with their nodes.
    Zones(Only),
    /// Check that a node may be stopped now: other nodes have its sessions and queues. Exits with 1 otherwise.
    Ready(Ready),
    /// Hand the clients and the data of the broker to the other nodes, and refuse clients until the next start.
    Drain(Only),
    /// End a `drain` without a restart.
    Resume(Only),
    /// Show the reports of the last network partitions, as each node has seen them.
    Heals(NodeScope),
    /// Make the broker the only voter about logs, because the other voters are gone for good.
    Promote(Promote),
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Promote {
    /// Accept the loss of the records that only the missing nodes have.
    #[arg(long, required = true)]
    accept_loss: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Create {
    /// Only print a new secret for the configuration file. Needs no running broker.
    #[arg(long)]
    offline: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Only {
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Join {
    /// Secret and address of the cluster, as `primer cluster create` prints them. A broker that was restored from a
    /// dump needs none to join the cluster of its configuration.
    #[arg(value_name = "SECRET@HOST")]
    invitation: Option<String>,
    /// Let a restored broker bring the waiting messages of its dump along. Those that the cluster has had come again.
    #[arg(long)]
    with_messages: bool,
    /// Bring the broker's users, rules and API keys along. They then count at all nodes.
    #[arg(long)]
    with_accounts: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Forget {
    /// Name or identifier of the node.
    node: String,
    /// Let a forgotten node in again, with the messages on its disk. Needs the identifier.
    #[arg(long)]
    undo: bool,
    /// Throw out a node that is connected, such as a stolen one. Messages that only this node has are lost.
    #[arg(long, conflicts_with = "undo")]
    force: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Ready {
    /// Name or identifier of the node; by default, the broker that the command connects to.
    node: Option<String>,
    #[command(flatten)]
    target: Target,
}

pub(crate) fn run(cluster: Cluster) -> anyhow::Result<ExitCode> {
    let mut is_in_trouble = false;
    match cluster {
        Cluster::Create(Create { offline: true, target }) => {
            let secret = Secret::generate().map_err(|_| anyhow::anyhow!("the system gives no random bytes"))?;
            let secret = secret.reveal();
            control::print(&target, &json!({"secret": secret}), |_| {
                format!("[cluster]\nsecret = {secret:?}\nseeds = [\"HOST-OF-ANOTHER-NODE\"]\n")
            })
        }
        Cluster::Create(Create { target, .. }) => show(&target, &cluster::Create {}, created),
        Cluster::Status(Only { target }) => {
            let members = control::call(&target, &GetStatus {})?;
            is_in_trouble =
                members.nodes.iter().any(|node| matches!(&*node.state, "silent" | "lost") || node.is_unwritable);
            control::print(&target, &members, status)
        }
        Cluster::Ready(Ready { node, target }) => ready(&target, node),
        Cluster::Drain(Only { target }) => show(&target, &cluster::Drain {}, |left| {
            format!(
                "the other nodes have all sessions and queues: stop the broker, or run `primer cluster resume`\n{}",
                only_here(left.only_here)
            )
        }),
        Cluster::Resume(Only { target }) => {
            show(&target, &cluster::Resume {}, |_| "the broker takes clients\n".to_owned())
        }
        Cluster::Heals(NodeScope { node, target }) => show(&target, &cluster::ListHeals { node }, heals),
        Cluster::Promote(Promote { accept_loss, target }) => {
            show(&target, &cluster::Promote { accept_loss: Some(accept_loss) }, |_| {
                "the broker is the only voter, and the logs continue\n".to_owned()
            })
        }
        Cluster::Zones(Only { target }) => show(&target, &GetStatus {}, zones),
        Cluster::Join(Join { invitation, with_messages, with_accounts, target }) => {
            show(&target, &cluster::Join { join: invitation, with_messages, with_accounts }, |_| {
                "the broker joins the cluster: `primer cluster status` shows the nodes\n".to_owned()
            })
        }
        Cluster::Rotate(Only { target }) => show(&target, &cluster::Rotate {}, rotated),
        Cluster::Leave(Only { target }) => {
            if !target.json {
                eprintln!("Draining for up to a minute. Ctrl-C does not stop that, but `primer cluster resume` does");
            }
            show(&target, &cluster::Leave {}, left)
        }
        Cluster::Forget(Destructive { options: Forget { node, undo: true, target, .. }, .. }) => {
            show(&target, &cluster::Readmit { node }, |_| "the node may be started again\n".to_owned())
        }
        Cluster::Forget(asking) => {
            let Forget { node, force, target, .. } =
                asking.confirm(|one| format!("Forget the node {:?}, and the messages that only it has?", one.node))?;
            show(&target, &cluster::Forget { node, force }, |forgotten| {
                format!("the cluster has forgotten the node {}\n", plain(&forgotten.name))
            })
        }
    }?;
    Ok(control::exit_code(is_in_trouble))
}

fn created(Invited { join, is_kept }: &Invited) -> String {
    const UNKEPT: &str = "\nThis broker keeps nothing on disk, and forgets the cluster when it stops: start it with \
        the same --join next time.\n";
    let kept = if *is_kept { "" } else { UNKEPT };
    format!("Set up each other box with this line. Whoever has it can join:\n\n  primer init --join {join}\n{kept}")
}

fn left(cluster::Left { id, was_alone }: &cluster::Left) -> String {
    if *was_alone {
        return "the cluster has ended, and the broker stops: it starts again alone, with all its data\n".to_owned();
    }
    format!(
        "the other nodes have all sessions, queues and logs. They have forgotten this node, and it stops\n\
         to bring the box back, run this at another node:\n  \
         primer cluster forget --undo {id}\n"
    )
}

/// Runs `primer health`.
pub(crate) fn health(Only { target }: &Only) -> anyhow::Result<ExitCode> {
    let health = control::call(target, &CheckHealth {})?;
    control::print(target, &health, |health| if health.faults.is_empty() { "ready\n" } else { "" }.to_owned())?;
    anyhow::ensure!(health.faults.is_empty(), "not ready: {}", plain(&health.faults.join("; ")));
    Ok(ExitCode::SUCCESS)
}

fn rotated(Rotated { invited, absent }: &Rotated) -> String {
    let mut shown = "The cluster has a new secret. Members with a data directory need no change.\n".to_owned();
    shown.push_str("A node that starts with an empty disk or from a dump needs the new secret.\n");
    if !absent.is_empty() {
        let absent = plain(&absent.join(", "));
        shown.push_str(&format!("These nodes accept the old secret until they reach another member: {absent}\n"));
    }
    shown.push_str(&created(invited));
    shown
}

fn status(Members { nodes, blocked, voters, are_voters_known }: &Members) -> String {
    let mut table = Table::new(&[
        ("NODE", Align::Left),
        ("ZONE", Align::Left),
        ("STATE", Align::Left),
        ("WAITING", Align::Right),
        ("VERSION", Align::Left),
        ("ADDRESSES", Align::Left),
    ]);
    for node in nodes {
        // A node that answers has some messages on their way all the time.
        let waiting = node.waiting_bytes.filter(|_| node.state != "connected" || node.is_slow);
        let waiting = waiting.map_or_else(String::new, units::bytes);
        let cells = [&node.name, &node.zone, &state(node), &waiting, &node.version, &node.addresses.join(" ")];
        table.row(cells.map(|cell| plain(cell)).into());
    }
    let mut shown = table.print(None);
    if !voters.is_empty() {
        let rest = if *are_voters_known { "" } else { "; not all nodes know that yet" };
        shown.push_str(&format!("\nvoters about logs: {}{rest}\n", crate::log::nodes(voters)));
        if voters.iter().filter(|voter| voter.is_up).count() * 2 <= voters.len() {
            shown.push_str(
                "too few answer: start them, or if their data is gone, `primer cluster promote --accept-loss`\n",
            );
        }
    }
    for (node, address) in nodes.iter().filter_map(|node| Some((node, node.copy_at.as_ref()?))) {
        shown.push_str(&format!(
            "\ntwo machines run as {}, the second one at {}:\n",
            plain(&node.name),
            plain(address)
        ));
        shown.push_str("stop the one whose data directory is a copy, and restart the other one if it stays alone\n");
    }
    for pair in blocked {
        let [from, to] = [&pair.from, &pair.to].map(|name| plain(name));
        shown.push_str(&format!(
            "\n{from} does not reach {to} directly: check the firewall between them, and the cluster port\n"
        ));
    }
    shown
}

fn state(node: &Member) -> String {
    let mut words = vec![match (&*node.state, &node.through, node.heard_ms_ago) {
        ("connected", Some(through), _) => format!("connected through {through}"),
        ("lost", _, Some(ms)) => format!("lost for {}", units::span(ms)),
        (state, ..) => state.to_owned(),
    }];
    let flags = [
        ("witness", node.is_witness),
        ("program", node.is_program),
        ("draining", node.is_draining),
        ("rebalancing", node.is_rebalancing),
        ("full", node.is_full),
        ("unwritable", node.is_unwritable),
        ("unsteady", node.is_unsteady),
        ("slow", node.is_slow),
    ];
    let flags = flags.into_iter().filter(|(_, is_set)| *is_set && node.state != "lost");
    words.extend(flags.map(|(word, _)| word.to_owned()));
    words.extend(node.clock.as_ref().map(|side| format!("clock {side}")));
    words.join(", ")
}

fn zones(members: &Members) -> String {
    let mut zones: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in &members.nodes {
        zones.entry(&node.zone).or_default().push(plain(&node.name));
    }
    let mut table = Table::new(&[("ZONE", Align::Left), ("NODES", Align::Left)]);
    for (zone, nodes) in zones {
        let zone = if zone.is_empty() { "(none)" } else { zone };
        table.row(vec![plain(zone), nodes.join(", ")]);
    }
    table.print(None)
}

fn ready(target: &Target, node: Option<String>) -> anyhow::Result<()> {
    let readiness = control::call(target, &cluster::Ready { node })?;
    control::print(target, &readiness, |Readiness { is_ready, only_here: count, .. }| match is_ready {
        true => format!("it is safe to stop the broker\n{}", only_here(count.unwrap_or(0))),
        false => String::new(),
    })?;
    anyhow::ensure!(readiness.is_ready, "do not stop the broker now: {}", plain(&readiness.objections.join("; ")));
    Ok(())
}

fn only_here(count: usize) -> String {
    match count {
        0 => String::new(),
        _ => format!("{count} messages in local queues have no copy\n"),
    }
}

fn heals(Heals { heals, missing }: &Heals) -> String {
    if heals.is_empty() {
        return format!("no lost node has returned since the start of the broker\n{}", missing_nodes(missing));
    }
    let mut columns = vec![("ID", Align::Left), ("NODE", Align::Left), ("OTHER SIDE", Align::Left)];
    columns.extend(
        ["APART", "MERGED", "UNDER-REPLICATED", "CONFLICTS", "WILLS", "WITHDRAWN"].map(|title| (title, Align::Right)),
    );
    let mut table = Table::new(&columns);
    let mut notes = String::new();
    for heal in heals {
        let id = heal.id;
        let node = plain(heal.node.as_deref().unwrap_or_default());
        let mut row = vec![id.to_string(), node, plain(&heal.other_side.join(", ")), units::span(heal.duration_ms)];
        let counts = [heal.merged, heal.under_replicated, heal.conflicts, heal.wills_adopted, heal.wills_withdrawn];
        row.extend(counts.map(|count| count.to_string()));
        table.row(row);
        for (queue, count) in &heal.merged_by_queue {
            notes.push_str(&format!("{id}: {count} messages merged into the queue {}\n", plain(queue)));
        }
        for conflict in &heal.changed_on_both_sides {
            notes.push_str(&format!("{id}: changed on both sides: {}\n", plain(&conflict.to_string())));
        }
    }
    format!("{}{notes}{}", table.print(None), missing_nodes(missing))
}
