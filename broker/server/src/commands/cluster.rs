//! Requests and answers of `$CONTROL/cluster/v1`.

use std::collections::BTreeMap;

use primer::{internal::frontend::Empty, log::ReplicaInfo};
use serde::{Deserialize, Serialize};

/// Topic of these commands over MQTT.
pub(crate) const TOPIC: &str = "$CONTROL/cluster/v1";

primer::internal::commands! {
    handler "cluster";
    Reads "status": GetStatus => Members;
    Changes "create": Create => Invited;
    Changes "join": Join => Joined;
    Changes "rotate": Rotate => Rotated;
    Changes "leave": Leave => Left;
    Changes "forget": Forget => Forgotten;
    Changes "readmit": Readmit => Readmitted;
    Reads "ready": Ready => Readiness;
    Changes "drain": Drain => Uncopied;
    Changes "resume": Resume => Uncopied;
    Reads "heals": ListHeals => Heals;
    Changes "promote": Promote => Empty;
}

primer::internal::requests! {
    /// Lists all nodes as this one sees them.
    GetStatus {}
    /// Begins a cluster, or repeats its invitation.
    Create {}
    /// Gives all nodes a new secret.
    Rotate {}
    /// Drains this node, lets the cluster forget it, and stops it.
    Leave {}
    /// Lets the forgotten node with the identifier `node` in again.
    Readmit { node: String }
    /// Says whether `node`, by default this one, may be stopped now.
    Ready { node: Option<String> }
    /// Hands the sessions of this node to the other nodes.
    Drain {}
    /// Ends the draining.
    Resume {}
    /// Lists the reports of the last network partitions, from all nodes or from one `node`.
    ListHeals { node: Option<String> }
    /// Makes this node the only voter about logs. `accept_loss` has to be true.
    Promote { accept_loss: Option<bool> }
}

/// Joins a cluster.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Join {
    /// `SECRET@HOST`; by default the cluster from before a restore.
    pub join: Option<String>,
    /// True to let a restored broker join while messages wait.
    #[serde(default)]
    pub with_messages: bool,
    /// True to bring this broker's users, rules and API keys into the cluster.
    #[serde(default)]
    pub with_accounts: bool,
}

/// Deletes all that the cluster knows about a lost node.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Forget {
    /// Name or identifier.
    pub node: String,
    /// True to throw out a node that is connected.
    #[serde(default)]
    pub force: bool,
}

/// Nodes and links of a cluster, as one node sees them.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Members {
    /// All nodes.
    pub nodes: Vec<Member>,
    /// Pairs without a direct connection.
    pub blocked: Vec<BlockedLink>,
    /// Nodes that vote about logs.
    pub voters: Vec<ReplicaInfo>,
    /// True if all nodes know the voters.
    pub are_voters_known: bool,
}

/// Node of a cluster.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Member {
    /// Identifier.
    pub id: String,
    /// Name.
    pub name: String,
    /// Site.
    pub zone: String,
    /// Version of Primer.
    pub version: String,
    /// Addresses for other nodes.
    pub addresses: Vec<String>,
    /// `here`, `syncing`, `connected`, `silent` or `lost`.
    pub state: String,
    /// True while the node hands its sessions over.
    pub is_draining: bool,
    /// True if the node only votes about logs.
    pub is_witness: bool,
    /// True for a program that embeds queues.
    pub is_program: bool,
    /// True while data of the node lacks a copy at a node or in a zone that should have one.
    pub is_rebalancing: bool,
    /// True if the node lacks room for copies.
    pub is_full: bool,
    /// True if the disk has failed, hangs or has no free space.
    pub is_unwritable: bool,
    /// True if the link comes and goes.
    pub is_unsteady: bool,
    /// True if messages to or from the node wait for seconds.
    pub is_slow: bool,
    /// Address of a second machine that runs as this node.
    pub copy_at: Option<String>,
    /// `ahead` or `behind`, if the clock is far off.
    pub clock: Option<String>,
    /// Node that relays the link.
    pub through: Option<String>,
    /// Time since the last sign of life.
    pub heard_ms_ago: Option<u64>,
    /// Bytes that wait for the link.
    pub waiting_bytes: Option<u64>,
}

/// Pair of nodes without a direct connection.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BlockedLink {
    /// Node that does not reach the other one.
    pub from: String,
    /// Other node.
    pub to: String,
}

/// Invitation to a cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct Invited {
    /// `SECRET@HOST`, which starts another node.
    pub join: String,
    /// True if this broker remembers the cluster after a restart.
    pub is_kept: bool,
}

/// Cluster that the broker joins.
#[derive(Debug, Serialize, Deserialize)]
pub struct Joined {
    /// Addresses of its nodes.
    pub seeds: Vec<String>,
}

/// New secret.
#[derive(Debug, Serialize, Deserialize)]
pub struct Rotated {
    /// Invitation with the secret.
    #[serde(flatten)]
    pub invited: Invited,
    /// Nodes that accept the old secret until they reach another member.
    pub absent: Vec<String>,
}

/// State of a broker that has left.
#[derive(Debug, Serialize, Deserialize)]
pub struct Left {
    /// Identifier, with which `readmit` lets the node in again.
    pub id: String,
    /// True if the node was the only one. It keeps its data, and starts again as a lone broker.
    pub was_alone: bool,
}

/// Node that the cluster has forgotten.
#[derive(Debug, Serialize, Deserialize)]
pub struct Forgotten {
    /// Name from the request.
    pub name: String,
    /// Identifier.
    pub id: String,
}

/// Node that may join again.
#[derive(Debug, Serialize, Deserialize)]
pub struct Readmitted {
    /// Identifier.
    pub id: String,
}

/// Verdict on stopping a node.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Readiness {
    /// True if the node may be stopped.
    pub is_ready: bool,
    /// Reasons against stopping the node.
    pub objections: Vec<String>,
    /// Number of messages that are never copied; unknown for another node.
    pub only_here: Option<usize>,
}

/// Messages that a drain leaves at this node.
#[derive(Debug, Serialize, Deserialize)]
pub struct Uncopied {
    /// Number of messages that are never copied.
    pub only_here: usize,
}

/// Reports of the last network partitions.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Heals {
    /// Reports, oldest first.
    pub heals: Vec<Heal>,
    /// Nodes that have not answered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

/// Report about the end of a network partition.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Heal {
    /// Node that has written the report. Only lists have this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Time of the merge, in milliseconds since 1970.
    pub id: u64,
    /// Nodes that this one has reached all the time.
    pub this_side: Vec<String>,
    /// Nodes that have returned.
    pub other_side: Vec<String>,
    /// Duration of the partition.
    pub duration_ms: u64,
    /// True if the copies were in step at the time of the report.
    pub is_complete: bool,
    /// Messages that this node has accepted with too few copies.
    pub under_replicated: u64,
    /// Messages from the other side.
    pub merged: u64,
    /// Messages from the other side, by queue.
    pub merged_by_queue: BTreeMap<String, u64>,
    /// Queues that this node has taken over.
    pub queues_adopted: u64,
    /// Sessions that this node has taken over.
    pub sessions_adopted: u64,
    /// Sessions that have come here with their clients.
    pub sessions_moved: u64,
    /// Wills that this node has published for a lost node.
    pub wills_adopted: u64,
    /// Retained wills that were taken back.
    pub wills_withdrawn: u64,
    /// Connections closed because their clients had connected on the other side.
    pub conflicts: u64,
    /// Values that both sides have changed. Empty for viewers.
    pub changed_on_both_sides: Vec<serde_json::Value>,
}
