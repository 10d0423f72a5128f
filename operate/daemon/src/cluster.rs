//! `primer cluster`: commands about the cluster of a running broker. This module contains arguments and tables; the
//! broker does the work.

use std::{collections::BTreeMap, process::ExitCode};

use clap::{Args, Subcommand};
use primer_broker::cluster::Secret;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    control::{self, Channel, Control, Target, text},
    table::{Align, Table, plain},
    units,
};

const CONTROL: Channel = Channel { name: "cluster", about: "clusters" };

/// Commands of `primer cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum Cluster {
    /// Begin a cluster with the running broker, and print the line that starts another node. Repeats the line if there
    /// is a cluster already.
    #[command(visible_alias = "invite")]
    Create(Create),
    /// Show all nodes, how the broker reaches them, and pairs of nodes that do not reach each other.
    Status(Only),
    /// Let the running broker join a cluster.
    Join(Join),
    /// Give all nodes a new secret, without a stop.
    Rotate(Only),
    /// Let the running broker leave its cluster. The other nodes forget it.
    Leave(Only),
    /// Remove a lost node for good. The node is refused if it is switched on again.
    Forget(Forget),
    /// Show the zones with their nodes.
    Zones(Only),
    /// Check that a node may be stopped now: other nodes have its sessions and queues. Exits with 1 otherwise.
    Ready(Ready),
    /// Hand the sessions and queues of the broker to the other nodes, and refuse persistent sessions until the next
    /// start.
    Drain(Only),
    /// End a `drain` without a restart.
    Resume(Only),
    /// Show the reports of the last network partitions, as the broker has seen them.
    Heals(Only),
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

/// Runs one command. A closed standard output is not an error.
pub(crate) fn run(cluster: Cluster) -> anyhow::Result<ExitCode> {
    control::unless_unread(carry_out(cluster).map(|()| ExitCode::SUCCESS))
}

fn carry_out(cluster: Cluster) -> anyhow::Result<()> {
    match cluster {
        Cluster::Create(Create { offline: true, target }) => {
            let secret = Secret::generate().map_err(|_| anyhow::anyhow!("the system gives no random bytes"))?;
            control::print(&target, &json!({"secret": secret.reveal()}), |data| {
                format!("[cluster]\nsecret = {}\nseeds = [\"HOST-OF-ANOTHER-NODE\"]\n", data["secret"])
            })
        }
        Cluster::Create(Create { target, .. }) => tell(&target, "create", &json!({}), created),
        Cluster::Status(Only { target }) => tell(&target, "status", &json!({}), status),
        Cluster::Ready(Ready { node, target }) => ready(&target, node),
        Cluster::Drain(Only { target }) => tell(&target, "drain", &json!({}), |data| {
            format!(
                "the other nodes have all sessions and queues: stop the broker, or run `primer cluster resume`\n{}",
                only_here(data)
            )
        }),
        Cluster::Resume(Only { target }) => {
            tell(&target, "resume", &json!({}), |_| "the broker takes sessions again\n".to_owned())
        }
        Cluster::Heals(Only { target }) => tell(&target, "heals", &json!({}), heals),
        Cluster::Promote(Promote { accept_loss, target }) => {
            tell(&target, "promote", &json!({"accept_loss": accept_loss}), |_| {
                "the broker is the only voter, and the logs continue\n".to_owned()
            })
        }
        Cluster::Zones(Only { target }) => tell(&target, "status", &json!({}), zones),
        Cluster::Join(join) => join.run(),
        Cluster::Rotate(Only { target }) => tell(&target, "rotate", &json!({}), rotated),
        Cluster::Leave(Only { target }) => tell(&target, "leave", &json!({}), |data| {
            let rest = match data["is_configured"].as_bool() {
                Some(true) => "; remove the secret from its configuration, or it joins again at the next start",
                _ => "",
            };
            format!("the broker has left the cluster{rest}\n")
        }),
        Cluster::Forget(Forget { node, undo: true, target, .. }) => {
            tell(&target, "readmit", &json!({"node": node}), |_| "the node may be started again\n".to_owned())
        }
        Cluster::Forget(Forget { node, force, target, .. }) => {
            // Older brokers refuse a field that they do not know.
            let fields = if force { json!({"node": node, "force": true}) } else { json!({"node": node}) };
            tell(&target, "forget", &fields, |data| {
                format!("the cluster has forgotten the node {}\n", plain(text(&data["name"])))
            })
        }
    }
}

fn tell(target: &Target, command: &str, fields: &Value, people: impl FnOnce(&Value) -> String) -> anyhow::Result<()> {
    control::tell(target, &CONTROL, command, fields, people)
}

fn created(data: &Value) -> String {
    let kept = match data["is_kept"].as_bool() {
        Some(false) => {
            "\nThis broker keeps nothing on disk, and forgets the cluster when it stops: start it with the same \
                        line next time.\n"
        }
        _ => "",
    };
    let join = text(&data["join"]);
    format!("Start each other node with this line. Whoever has it can join:\n\n  primer serve --join {join}\n{kept}")
}

impl Join {
    fn run(&self) -> anyhow::Result<()> {
        let mut fields = json!({"join": self.invitation});
        if self.with_messages {
            fields["with_messages"] = json!(true); // older brokers do not know the field
        }
        tell(&self.target, "join", &fields, |_| {
            "the broker joins the cluster: `primer cluster status` shows the nodes\n".to_owned()
        })
    }
}

fn rotated(data: &Value) -> String {
    let mut shown = "The cluster has a new secret. Members with a data directory need no change.\n".to_owned();
    shown.push_str("A node that starts with an empty disk or from a dump needs the new secret.\n");
    if data["absent"].get(0).is_some() {
        let absent = joined(&data["absent"], ", ");
        shown.push_str(&format!("These nodes accept the old secret until they reach another member: {absent}\n"));
    }
    shown.push_str(&created(data));
    shown
}

fn nodes(data: &Value) -> &[Value] {
    data["nodes"].as_array().map(Vec::as_slice).unwrap_or_default()
}

fn status(data: &Value) -> String {
    let mut table = Table::new(&[
        ("NODE", Align::Left),
        ("ZONE", Align::Left),
        ("STATE", Align::Left),
        ("WAITING", Align::Right),
        ("VERSION", Align::Left),
        ("ADDRESSES", Align::Left),
    ]);
    for node in nodes(data) {
        let mut state = match (text(&node["state"]), node["through"].as_str(), node["heard_ms_ago"].as_u64()) {
            ("connected", Some(through), _) => format!("connected through {}", plain(through)),
            ("lost", _, Some(ms)) => format!("lost for {}", units::span(ms)),
            (state, ..) => state.to_owned(),
        };
        for flag in ["witness", "program", "draining", "full", "unwritable", "unsteady", "slow"]
            .into_iter()
            .filter(|flag| node["state"] != "lost" && node[format!("is_{flag}")] == true)
        {
            state = format!("{state}, {flag}");
        }
        if let Some(side) = node["clock"].as_str() {
            state = format!("{state}, clock {}", plain(side));
        }

        table.row(vec![
            plain(text(&node["name"])),
            plain(text(&node["zone"])),
            state,
            // A node that answers has some messages on their way all the time.
            node["waiting_bytes"]
                .as_u64()
                .filter(|_| node["state"] != "connected" || node["is_slow"] == true)
                .map_or_else(String::new, units::bytes),
            plain(text(&node["version"])),
            joined(&node["addresses"], " "),
        ]);
    }
    let mut shown = table.print(None);
    if data["voters"].get(0).is_some() {
        let rest = if data["are_voters_known"] == true { "" } else { "; not all nodes know that yet" };
        shown.push_str(&format!(
            "\nvoters about logs: {}{rest}\n",
            crate::log::nodes(&Vec::deserialize(&data["voters"]).unwrap_or_default())
        ));
        let voters = data["voters"].as_array().map(Vec::as_slice).unwrap_or_default();
        if voters.iter().filter(|voter| voter["is_up"] == true).count() * 2 <= voters.len() {
            shown.push_str(
                "too few answer: start them, or if their data is gone, `primer cluster promote --accept-loss`\n",
            );
        }
    }
    for (node, address) in nodes(data).iter().filter_map(|node| Some((node, node["copy_at"].as_str()?))) {
        let [name, address] = [text(&node["name"]), address].map(plain);
        shown.push_str(&format!("\ntwo machines run as {name}, the second one at {address}:\n"));
        shown.push_str("stop the one whose data directory is a copy, and restart the other one if it stays alone\n");
    }
    for pair in data["blocked"].as_array().map(Vec::as_slice).unwrap_or_default() {
        let [from, to] = ["from", "to"].map(|end| plain(text(&pair[end])));
        shown.push_str(&format!(
            "\n{from} does not reach {to} directly: check the firewall between them, and the cluster port\n"
        ));
    }
    shown
}

fn zones(data: &Value) -> String {
    let mut zones: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in nodes(data) {
        zones.entry(text(&node["zone"])).or_default().push(plain(text(&node["name"])));
    }
    let mut table = Table::new(&[("ZONE", Align::Left), ("NODES", Align::Left)]);
    for (zone, nodes) in zones {
        let zone = if zone.is_empty() { "(none)" } else { zone };
        table.row(vec![plain(zone), nodes.join(", ")]);
    }
    table.print(None)
}

fn ready(target: &Target, node: Option<String>) -> anyhow::Result<()> {
    let mut control = Control::connect(target, &CONTROL)?;
    let data = control.ask("ready", &node.map_or_else(|| json!({}), |node| json!({"node": node})))?;
    control.end()?;
    let is_ready = data["is_ready"] == true;
    control::print(target, &data, |data| {
        if is_ready { format!("the broker may be stopped\n{}", only_here(data)) } else { String::new() }
    })?;
    anyhow::ensure!(is_ready, "do not stop the broker now: {}", joined(&data["objections"], "; "));
    Ok(())
}

fn only_here(data: &Value) -> String {
    match data["only_here"].as_u64() {
        Some(count @ 1..) => format!("{count} messages in local queues, or delayed before the cluster, have no copy\n"),
        _ => String::new(),
    }
}

fn joined(texts: &Value, separator: &str) -> String {
    texts.as_array().into_iter().flatten().map(|one| plain(text(one))).collect::<Vec<_>>().join(separator)
}

fn heals(data: &Value) -> String {
    const COUNTS: [(&str, &str); 5] = [
        ("MERGED", "merged"),
        ("SHORT", "short"),
        ("CONFLICTS", "conflicts"),
        ("WILLS", "wills_adopted"),
        ("WITHDRAWN", "wills_withdrawn"),
    ];
    let Some(heals) = data["heals"].as_array().filter(|heals| !heals.is_empty()) else {
        return "no lost node has returned since the start of the broker\n".to_owned();
    };
    let mut columns = vec![("ID", Align::Left), ("OTHER SIDE", Align::Left), ("APART", Align::Right)];
    columns.extend(COUNTS.map(|(title, _)| (title, Align::Right)));
    let mut table = Table::new(&columns);
    for heal in heals {
        let mut row = vec![
            heal["id"].to_string(),
            joined(&heal["other_side"], ", "),
            units::span(heal["duration_ms"].as_u64().unwrap_or(0)),
        ];
        row.extend(COUNTS.map(|(_, key)| heal[key].to_string()));
        table.row(row);
    }
    let mut shown = table.print(None);
    for heal in heals {
        for (queue, count) in heal["merged_by_queue"].as_object().into_iter().flatten() {
            shown.push_str(&format!("{}: {count} messages merged into the queue {}\n", heal["id"], plain(queue)));
        }
        for conflict in heal["changed_on_both_sides"].as_array().into_iter().flatten() {
            shown.push_str(&format!("{}: changed on both sides: {}\n", heal["id"], plain(&conflict.to_string())));
        }
    }
    shown
}
