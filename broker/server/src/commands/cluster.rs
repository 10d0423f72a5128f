//! Requests and responses for `$CONTROL/cluster/v1`.

use std::collections::BTreeMap;

use primer::{frontend::command::Empty, log::ReplicaInfo};
use serde::{Deserialize, Serialize};

/// Topic of these commands over MQTT.
pub(crate) const TOPIC: &str = "$CONTROL/cluster/v1";

primer::frontend::command::commands! {
    handler "cluster";
    Reads "status": GetStatus => Members;
    Changes "create": Create => IssuedInvitation;
    Changes "secret": GetSecret => StaticSecret;
    Changes "join": JoinCluster => JoinedCluster;
    Changes "reconnect": Reconnect => ReconnectedMember;
    Changes "rotate": Rotate => RotationResult;
    Changes "leave": Leave => LeftCluster;
    Changes "forget": ForgetNode => ForgottenNode;
    Changes "readmit": Readmit => ReadmittedNode;
    Reads "ready": Ready => Readiness;
    Changes "drain": Drain => UncopiedMessages;
    Changes "resume": Resume => UncopiedMessages;
    Reads "heals": ListHeals => Heals;
    Changes "promote": Promote => Empty;
}

primer::frontend::command::requests! {
    /// Lists all nodes as seen from this node.
    GetStatus {}
    /// Creates a cluster if needed, and issues a single-use invitation, valid for `ttl_ms` (default: 15 minutes).
    Create { ttl_ms: Option<u64> }
    /// Returns the permanent cluster secret. Like a change, this requires write permission and is audited.
    GetSecret {}
    /// Connects this node to a member at its new `address`, which is `HOST` or `HOST:PORT`.
    Reconnect { address: String }
    /// Rotates the cluster secret on all nodes.
    Rotate {}
    /// Drains this node, removes it from the cluster, and stops it.
    Leave {}
    /// Allows the removed node with the ID `node` to rejoin.
    Readmit { node: String }
    /// Checks whether `node` (by default, this node) can be stopped safely.
    Ready { node: Option<String> }
    /// Hands the sessions of this node to the other nodes.
    Drain {}
    /// Stops draining this node.
    Resume {}
    /// Lists the reports of the last network partitions, from all nodes or from one `node`.
    ListHeals { node: Option<String> }
    /// Makes this node the only voter for logs. `accept_loss` must be true.
    Promote { accept_loss: Option<bool> }
}

/// Joins a cluster.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinCluster {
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
pub struct ForgetNode {
    /// Name or identifier.
    pub node: String,
    /// True to throw out a node that is connected.
    #[serde(default)]
    pub force: bool,
}

/// Cluster nodes and links, as seen from one node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Members {
    /// All nodes.
    pub nodes: Vec<Member>,
    /// Pairs of nodes that cannot connect directly.
    pub blocked: Vec<BlockedLink>,
    /// Nodes that vote in log leader elections.
    pub voters: Vec<ReplicaInfo>,
    /// Whether all nodes know the current set of voters.
    pub are_voters_known: bool,
}

/// Cluster member.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Member {
    /// Node ID.
    pub id: String,
    /// Node name.
    pub name: String,
    /// Zone that the node is in.
    pub zone: String,
    /// Primer version.
    pub version: String,
    /// Addresses advertised to other nodes.
    pub addresses: Vec<String>,
    /// Connection state: `here`, `syncing`, `connected`, `silent` or `lost`.
    pub state: String,
    /// Whether the node is handing over its sessions to other nodes.
    pub is_draining: bool,
    /// Whether the node is a witness, which only votes in log leader elections.
    pub is_witness: bool,
    /// Whether the node is embedded in an application.
    pub is_embedded: bool,
    /// Whether some of the node's data still has to be replicated to another node or zone.
    pub is_rebalancing: bool,
    /// Whether the node is out of space for replicas.
    pub is_full: bool,
    /// Whether the node's disk has failed, is unresponsive or is full.
    pub is_unwritable: bool,
    /// Whether the link to the node is flapping.
    pub is_unsteady: bool,
    /// Whether messages to or from the node are delayed by seconds.
    pub is_slow: bool,
    /// Address of another machine that is using the same node ID.
    pub copy_at: Option<String>,
    /// `ahead` or `behind` if the node has significant clock skew.
    pub clock: Option<String>,
    /// Node that relays traffic to this node, if there is no direct link.
    pub through: Option<String>,
    /// Milliseconds since the node was last heard from.
    pub heard_ms_ago: Option<u64>,
    /// Bytes waiting to be sent to the node.
    pub waiting_bytes: Option<u64>,
}

/// Pair of nodes without a direct connection.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BlockedLink {
    /// Node that cannot connect.
    pub from: String,
    /// Node that it cannot reach.
    pub to: String,
}

/// Invitation to a cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct IssuedInvitation {
    /// `TOKEN@HOST`, which lets one node join.
    pub join: String,
    /// Time until the invitation expires.
    pub ttl_ms: u64,
    /// True if this broker remembers the cluster after a restart.
    pub is_durable: bool,
}

/// Permanent secret of a cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct StaticSecret {
    /// `SECRET@HOST`, which lets any number of nodes join until the secret is rotated.
    pub join: String,
}

/// Cluster that the broker joins.
#[derive(Debug, Serialize, Deserialize)]
pub struct JoinedCluster {
    /// Addresses of its nodes.
    pub seeds: Vec<String>,
}

/// Result of a secret rotation.
#[derive(Debug, Serialize, Deserialize)]
pub struct RotationResult {
    /// Nodes that accept the old secret until they reach another member.
    pub absent: Vec<String>,
}

/// Member that answered at a new address.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReconnectedMember {
    /// Node name, or the ID if the name is not known yet.
    pub name: String,
}

/// State of a broker that has left.
#[derive(Debug, Serialize, Deserialize)]
pub struct LeftCluster {
    /// Identifier, with which `readmit` lets the node in again.
    pub id: String,
    /// True if the node was the only one. It keeps its data, and starts again as a lone broker.
    pub was_alone: bool,
}

/// Node that the cluster has forgotten.
#[derive(Debug, Serialize, Deserialize)]
pub struct ForgottenNode {
    /// Name from the request.
    pub name: String,
    /// Node ID.
    pub id: String,
}

/// Node that may join again.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadmittedNode {
    /// Node ID.
    pub id: String,
}

/// Result of checking whether a node can be stopped safely.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Readiness {
    /// Whether the node can be stopped safely.
    pub is_ready: bool,
    /// Reasons why the node should not be stopped yet.
    pub objections: Vec<String>,
    /// Number of messages in local queues, which are not replicated. Null for remote nodes.
    pub only_here: Option<usize>,
}

/// Messages that a drain leaves at this node.
#[derive(Debug, Serialize, Deserialize)]
pub struct UncopiedMessages {
    /// Number of messages that are never copied.
    pub only_here: usize,
}

/// Reports of recent network partitions.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Heals {
    /// Reports, oldest first.
    pub heals: Vec<Heal>,
    /// Nodes that did not respond.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

/// Report on a healed network partition.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Heal {
    /// Node that wrote the report. Present only in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Time when the partition healed, in milliseconds since the Unix epoch.
    pub id: u64,
    /// Nodes that stayed reachable during the partition.
    pub this_side: Vec<String>,
    /// Nodes that were unreachable during the partition.
    pub other_side: Vec<String>,
    /// Duration of the partition in milliseconds.
    pub duration_ms: u64,
    /// Whether all replicas were in sync when the report was written.
    pub is_complete: bool,
    /// Messages that this node accepted with too few replicas.
    pub under_replicated: u64,
    /// Messages merged from the other side.
    pub merged: u64,
    /// Messages merged from the other side, by queue.
    pub merged_by_queue: BTreeMap<String, u64>,
    /// Queues that this node took over.
    pub queues_adopted: u64,
    /// Sessions that this node took over.
    pub sessions_adopted: u64,
    /// Sessions that moved to this node when their clients reconnected.
    pub sessions_moved: u64,
    /// Will messages that this node published on behalf of an unreachable node.
    pub wills_adopted: u64,
    /// Retained will messages that were withdrawn.
    pub wills_withdrawn: u64,
    /// Connections closed because their clients had connected on the other side.
    pub conflicts: u64,
    /// Values that were changed on both sides. Empty for the viewer role.
    pub changed_on_both_sides: Vec<serde_json::Value>,
}
