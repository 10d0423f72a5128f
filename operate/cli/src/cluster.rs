//! `primer cluster`: manage a running broker's cluster. This module only defines the arguments and output; the broker
//! does the actual work.

use std::{
    collections::BTreeMap,
    process::ExitCode,
    thread,
    time::{Duration, Instant},
};

use clap::{Args, Subcommand};
use primer::frontend::command::Command;
use primer_broker::{
    cluster::Secret,
    commands::cluster::{self, GetStatus, Heals, IssuedInvitation, Member, Members, Readiness, RotationResult},
    readiness::CheckHealth,
};
use primer_diagnostic::Diagnostic;
use serde_json::json;

use crate::{
    confirmation::DestructiveArgs,
    control::{self, NodeScope, TargetArgs, missing_nodes, show},
    report,
    table::{Align, TextTable, plain},
    units,
};

/// Pause between two checks with `--wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Commands of `primer cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Print a single-use invitation for adding one node. Creates the cluster if it does not exist yet.
    #[command(visible_alias = "invite")]
    Create(CreateClusterArgs),
    /// Print the permanent cluster secret as a --join value, for automated deployments and nodes without a data
    /// directory.
    Secret(ClusterTargetArgs),
    /// Show all nodes and the connectivity between them. Exits with status 3 if a node is unreachable or cannot write
    /// to disk.
    Status(ClusterTargetArgs),
    /// Join the running broker to an existing cluster.
    Join(JoinArgs),
    /// Connect to a member at its new address, if the nodes cannot find each other. Both nodes keep their data.
    Reconnect(Reconnect),
    /// Rotate the cluster secret without downtime.
    Rotate(ClusterTargetArgs),
    /// Drain this node, remove it from the cluster and stop it.
    Leave(ClusterTargetArgs),
    /// Permanently remove a lost node. The node is rejected if it comes back online.
    Forget(DestructiveArgs<ForgetNodeArgs>),
    /// List zones and their nodes.
    Zones(ClusterTargetArgs),
    /// Check whether a node is safe to stop, meaning that its sessions and queues are replicated to other nodes. Exits
    /// with status 1 if not.
    Ready(ReadyArgs),
    /// Move this node's clients and data to other nodes, and reject new connections until it restarts.
    Drain(ClusterTargetArgs),
    /// Cancel a drain and accept connections again.
    Resume(ClusterTargetArgs),
    /// Show each node's report on recently healed network partitions.
    Heals(NodeScope),
    /// Make this node the only log voter. Use this only if the other voters are permanently lost.
    Promote(PromoteArgs),
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct PromoteArgs {
    /// Confirm that records stored only on the missing nodes will be lost.
    #[arg(long, required = true)]
    accept_loss: bool,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct CreateClusterArgs {
    /// Only generate a secret for the configuration file. Does not require a running broker.
    #[arg(long)]
    offline: bool,
    /// How long the invitation is valid, up to 1d [default: 15m].
    #[arg(long = "for", value_name = "TIME", value_parser = units::time, conflicts_with = "offline")]
    ttl: Option<Duration>,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ClusterTargetArgs {
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct JoinArgs {
    /// Invitation printed by `primer cluster invite`, or the cluster secret and an address. A broker restored from a
    /// backup can omit this to rejoin its configured cluster.
    #[arg(value_name = "SECRET@HOST")]
    invitation: Option<String>,
    /// Keep the pending messages of a restored broker. Messages that the cluster has already delivered will be
    /// delivered again.
    #[arg(long)]
    with_messages: bool,
    /// Merge this broker's users, ACL rules and API keys into the cluster. They become valid on all nodes.
    #[arg(long)]
    with_accounts: bool,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Reconnect {
    /// Current hostname or IP address of another node, with its cluster port if that is not 7883.
    address: String,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ForgetNodeArgs {
    /// Node name or ID.
    node: String,
    /// Allow a removed node to rejoin with its stored messages. Requires the node ID.
    #[arg(long)]
    undo: bool,
    /// Remove the node even if it is connected, for example because it was stolen. Messages stored only on that node
    /// are lost.
    #[arg(long, conflicts_with = "undo")]
    force: bool,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ReadyArgs {
    /// Node name or ID [default: the node that this command connects to].
    node: Option<String>,
    #[command(flatten)]
    check: CheckArgs,
}

/// Options of `primer health` and `primer cluster ready`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct CheckArgs {
    /// Wait up to this long for the check to pass, such as 30s or 5m. Also waits for the broker to start.
    #[arg(short, long, value_name = "TIME", value_parser = units::time)]
    wait: Option<Duration>,
    #[command(flatten)]
    target: TargetArgs,
}

impl CheckArgs {
    /// Repeats a request until its response passes the check or `--wait` expires. Returns the last result.
    fn poll<C: Command>(&self, request: &C, passes: impl Fn(&C::Answer) -> bool) -> anyhow::Result<C::Answer> {
        let deadline = Instant::now() + self.wait.unwrap_or_default();
        loop {
            // Errors are retried too, because a broker that is starting refuses connections or rejects logins.
            let result = control::call(&self.target, request);
            let remaining = deadline.saturating_duration_since(Instant::now());
            if result.as_ref().is_ok_and(&passes) || remaining.is_zero() {
                return result;
            }
            #[expect(clippy::disallowed_methods, reason = "this command has no async runtime")]
            thread::sleep(POLL_INTERVAL.min(remaining));
        }
    }
}

pub(crate) fn run(cluster: ClusterCommand) -> anyhow::Result<ExitCode> {
    let mut is_degraded = false;
    match cluster {
        ClusterCommand::Create(CreateClusterArgs { offline: true, target, .. }) => print_new_secret(&target),
        ClusterCommand::Create(CreateClusterArgs { ttl, target, .. }) => invite(&target, ttl),
        ClusterCommand::Secret(ClusterTargetArgs { target }) => {
            show(&target, &cluster::GetSecret {}, |secret| format!("{}\n", secret.join))
        }
        ClusterCommand::Status(ClusterTargetArgs { target }) => {
            let members = control::call(&target, &GetStatus {})?;
            is_degraded =
                members.nodes.iter().any(|node| matches!(&*node.state, "silent" | "lost") || node.is_unwritable);
            control::print(&target, &members, status)
        }
        ClusterCommand::Ready(ReadyArgs { node, check }) => ready(&check, node),
        ClusterCommand::Drain(ClusterTargetArgs { target }) => show(&target, &cluster::Drain {}, |left| {
            format!(
                "node drained; stop the broker, or run `primer cluster resume` to accept clients again\n{}",
                only_here(left.only_here)
            )
        }),
        ClusterCommand::Resume(ClusterTargetArgs { target }) => {
            show(&target, &cluster::Resume {}, |_| "accepting clients again\n".to_owned())
        }
        ClusterCommand::Heals(NodeScope { node, target }) => show(&target, &cluster::ListHeals { node }, heals),
        ClusterCommand::Promote(PromoteArgs { accept_loss, target }) => {
            show(&target, &cluster::Promote { accept_loss: Some(accept_loss) }, |_| {
                "promoted this node to sole voter; logs can resume\n".to_owned()
            })
        }
        ClusterCommand::Zones(ClusterTargetArgs { target }) => show(&target, &GetStatus {}, zones),
        ClusterCommand::Join(JoinArgs { invitation, with_messages, with_accounts, target }) => {
            show(&target, &cluster::JoinCluster { join: invitation, with_messages, with_accounts }, |_| {
                "joining the cluster; run `primer cluster status` to see its nodes\n".to_owned()
            })
        }
        ClusterCommand::Reconnect(Reconnect { address, target }) => {
            show(&target, &cluster::Reconnect { address }, |node| format!("connected to node {:?}\n", node.name))
        }
        ClusterCommand::Rotate(ClusterTargetArgs { target }) => show(&target, &cluster::Rotate {}, rotated),
        ClusterCommand::Leave(ClusterTargetArgs { target }) => {
            if !target.json {
                report::note(
                    Diagnostic::new("draining this node, which can take up to a minute")
                        .with_hint("to cancel, run `primer cluster resume`; Ctrl-C does not stop the drain"),
                );
            }
            show(&target, &cluster::Leave {}, left)
        }
        ClusterCommand::Forget(DestructiveArgs {
            options: ForgetNodeArgs { node, undo: true, target, .. }, ..
        }) => show(&target, &cluster::Readmit { node }, |_| {
            "the node is allowed to rejoin and can now be started\n".to_owned()
        }),
        ClusterCommand::Forget(asking) => {
            let ForgetNodeArgs { node, force, target, .. } = asking.confirm(|options| {
                format!("Remove node {:?}? Messages stored only on that node will be lost.", options.node)
            })?;
            show(&target, &cluster::ForgetNode { node, force }, |forgotten| {
                format!("removed node {:?} from the cluster\n", forgotten.name)
            })
        }
    }?;
    Ok(control::exit_code(is_degraded))
}

fn print_new_secret(target: &TargetArgs) -> anyhow::Result<()> {
    let secret =
        Secret::generate().map_err(|_| anyhow::anyhow!("failed to get random bytes from the operating system"))?;
    let secret = secret.reveal();
    control::print(target, &json!({"secret": secret}), |_| {
        format!("[cluster]\nsecret = {secret:?}\nseeds = [\"HOST-OF-ANOTHER-NODE\"]\n")
    })
}

/// Prints only the invitation to standard output, so that a script can pass it to `--join`.
fn invite(target: &TargetArgs, ttl: Option<Duration>) -> anyhow::Result<()> {
    let invitation = control::call(target, &cluster::Create { ttl_ms: ttl.map(units::millis) })?;
    control::print(target, &invitation, |invitation| format!("{}\n", invitation.join))?;
    if target.json {
        return Ok(());
    }
    let IssuedInvitation { ttl_ms, is_durable, .. } = invitation;
    let lifetime = if ttl_ms % 60_000 == 0 {
        units::count_of(ttl_ms / 60_000, "minute")
    } else {
        units::count_of(ttl_ms.div_ceil(1_000), "second")
    };
    report::note(
        Diagnostic::new(format!("the invitation works once and expires in {lifetime}"))
            .with_hint("pass it to `primer init --join` on the new node"),
    );
    if !is_durable {
        report::warning(
            Diagnostic::new("this broker has no data directory, so its cluster membership is lost when it stops")
                .with_hint("to rejoin after a restart, pass the output of `primer cluster secret` to `--join`"),
        );
    }
    Ok(())
}

fn left(cluster::LeftCluster { id, was_alone }: &cluster::LeftCluster) -> String {
    if *was_alone {
        return "dissolved the cluster; the broker is stopping and will restart standalone with all its data\n"
            .to_owned();
    }
    format!(
        "moved all sessions, queues and logs to other nodes; this node has left the cluster and is stopping\n\
         hint: to let it rejoin, run `primer cluster forget --undo {id}` on another node\n"
    )
}

/// Runs `primer health`.
pub(crate) fn health(check: &CheckArgs) -> anyhow::Result<ExitCode> {
    let health = check.poll(&CheckHealth {}, |health| health.faults.is_empty())?;
    control::print(&check.target, &health, |health| if health.faults.is_empty() { "ready\n" } else { "" }.to_owned())?;
    anyhow::ensure!(health.faults.is_empty(), "not ready: {}", plain(&health.faults.join("; ")));
    Ok(ExitCode::SUCCESS)
}

fn rotated(RotationResult { absent }: &RotationResult) -> String {
    let mut shown = "Rotated the cluster secret and revoked all open invitations.\n".to_owned();
    shown.push_str("Nodes with a data directory need no changes.\n");
    shown.push_str("If you deploy nodes with the static secret, get the new one with `primer cluster secret`.\n");
    if !absent.is_empty() {
        let absent = plain(&absent.join(", "));
        shown.push_str(&format!(
            "These nodes still accept the old secret until they reconnect to the cluster: {absent}\n"
        ));
    }
    shown
}

fn status(Members { nodes, blocked, voters, are_voters_known }: &Members) -> String {
    let mut table = TextTable::new(&[
        ("NODE", Align::Left),
        ("ZONE", Align::Left),
        ("STATE", Align::Left),
        ("BACKLOG", Align::Right),
        ("VERSION", Align::Left),
        ("ADDRESSES", Align::Left),
    ]);
    for node in nodes {
        // A responsive node always has some messages in flight.
        let waiting = node.waiting_bytes.filter(|_| node.state != "connected" || node.is_slow);
        let waiting = waiting.map_or_else(String::new, units::bytes);
        let cells = [&node.name, &node.zone, &state(node), &waiting, &node.version, &node.addresses.join(" ")];
        table.row(cells.map(|cell| plain(cell)).into());
    }
    let mut shown = table.print(None);
    if !voters.is_empty() {
        let rest = if *are_voters_known { "" } else { " (not yet confirmed by all nodes)" };
        shown.push_str(&format!("\nlog voters: {}{rest}\n", crate::log::nodes(voters)));
        if voters.iter().filter(|voter| voter.is_up).count() * 2 <= voters.len() {
            shown.push_str(
                "warning: no quorum of voters is reachable\nhint: start the missing voters, or run `primer cluster \
                 promote --accept-loss` if their data is lost\n",
            );
        }
    }
    for (node, address) in nodes.iter().filter_map(|node| Some((node, node.copy_at.as_ref()?))) {
        shown.push_str(&format!(
            "\nwarning: two machines are running as node {}; the second is at {}\n",
            plain(&node.name),
            plain(address)
        ));
        shown.push_str(
            "hint: stop the one with the copied data directory, then restart the other if it remains isolated\n",
        );
    }
    for pair in blocked {
        let [from, to] = [&pair.from, &pair.to].map(|name| plain(name));
        shown.push_str(&format!(
            "\nwarning: {from} cannot reach {to} directly\nhint: check that the firewall allows the cluster port\n"
        ));
    }
    shown
}

fn state(node: &Member) -> String {
    let mut words = vec![match (&*node.state, &node.through, node.heard_ms_ago) {
        ("connected", Some(through), _) => format!("connected via {through}"),
        ("lost", _, Some(ms)) => format!("lost for {}", units::span(ms)),
        (state, ..) => state.to_owned(),
    }];
    let flags = [
        ("witness", node.is_witness),
        ("embedded", node.is_embedded),
        ("draining", node.is_draining),
        ("rebalancing", node.is_rebalancing),
        ("full", node.is_full),
        ("unwritable", node.is_unwritable),
        ("flapping", node.is_unsteady),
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
    let mut table = TextTable::new(&[("ZONE", Align::Left), ("NODES", Align::Left)]);
    for (zone, nodes) in zones {
        let zone = if zone.is_empty() { "(none)" } else { zone };
        table.row(vec![plain(zone), nodes.join(", ")]);
    }
    table.print(None)
}

fn ready(check: &CheckArgs, node: Option<String>) -> anyhow::Result<()> {
    let readiness = check.poll(&cluster::Ready { node }, |readiness| readiness.is_ready)?;
    control::print(&check.target, &readiness, |Readiness { is_ready, only_here: count, .. }| match is_ready {
        true => format!("safe to stop the broker\n{}", only_here(count.unwrap_or(0))),
        false => String::new(),
    })?;
    anyhow::ensure!(readiness.is_ready, "not safe to stop the broker: {}", plain(&readiness.objections.join("; ")));
    Ok(())
}

fn only_here(count: usize) -> String {
    match count {
        0 => String::new(),
        1 => "1 message in a local queue is not replicated\n".to_owned(),
        _ => format!("{count} messages in local queues are not replicated\n"),
    }
}

fn heals(Heals { heals, missing }: &Heals) -> String {
    if heals.is_empty() {
        return format!("no partitions have healed since the broker started\n{}", missing_nodes(missing));
    }
    let mut columns = vec![("ID", Align::Left), ("NODE", Align::Left), ("PEERS", Align::Left)];
    columns.extend(
        ["DURATION", "MERGED", "UNDER-REPLICATED", "CONFLICTS", "WILLS", "WITHDRAWN"]
            .map(|title| (title, Align::Right)),
    );
    let mut table = TextTable::new(&columns);
    let mut notes = String::new();
    for heal in heals {
        let id = heal.id;
        let node = plain(heal.node.as_deref().unwrap_or_default());
        let mut row = vec![id.to_string(), node, plain(&heal.other_side.join(", ")), units::span(heal.duration_ms)];
        let counts = [heal.merged, heal.under_replicated, heal.conflicts, heal.wills_adopted, heal.wills_withdrawn];
        row.extend(counts.map(|count| count.to_string()));
        table.row(row);
        for (queue, count) in &heal.merged_by_queue {
            notes.push_str(&format!("{id}: merged {} into queue {queue:?}\n", units::count_of(count, "message")));
        }
        for conflict in &heal.changed_on_both_sides {
            notes.push_str(&format!("{id}: conflicting change: {}\n", plain(&conflict.to_string())));
        }
    }
    format!("{}{notes}{}", table.print(None), missing_nodes(missing))
}
