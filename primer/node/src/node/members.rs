//! Cluster membership, as seen by an application. Members are persisted so that a node knows its peers from startup,
//! including those that remain offline.
//!
//! ```text
//! shared table "$cluster-members"     identifier in hexadecimal: name
//! shared table "$cluster-addresses"   identifier in hexadecimal: addresses, one in each line
//! shared table "$cluster-hosts"       identifier in hexadecimal: hostnames with ports, one in each line
//! shared table "$cluster-programs"    identifier in hexadecimal of each member without a broker: nothing
//! ```
//! Each node writes its own entries. Any node that sees a member leave deletes that member's entries.

use std::collections::BTreeSet;

use super::Node;
use crate::{
    cluster::{Cluster, HAS_MET_ALL, MemberRecord, NodeId, OWN_TABLE, Peer},
    queue::replication::replicator::REMOVED,
    table::Table,
};

const NAMES: &str = "$cluster-members";

const ADDRESSES: &str = "$cluster-addresses";

const HOST_NAMES: &str = "$cluster-hosts";

const PROGRAMS: &str = "$cluster-programs";

/// A cluster member, as seen from this node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberInfo {
    /// The member's unique ID.
    pub id: NodeId,
    /// The member's human-readable name.
    pub name: String,
    /// The zone, or site, where the member runs.
    pub zone: String,
    /// The addresses that the member advertises to other nodes.
    pub addresses: Vec<String>,
    /// Whether the member is reachable. Always `true` for this node.
    pub is_up: bool,
}

/// A handle to the cluster's membership, returned by [`Node::members`]. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ClusterMembers(pub(super) Cluster);

impl ClusterMembers {
    /// Returns this node's ID.
    #[must_use]
    pub fn own_id(&self) -> NodeId {
        self.0.node()
    }

    /// Returns the current members, starting with this node.
    #[must_use]
    pub fn list(&self) -> Vec<MemberInfo> {
        let info = |peer: Peer| MemberInfo {
            id: peer.id,
            is_up: peer.is_steady(),
            name: peer.member.name,
            zone: peer.member.zone,
            addresses: peer.member.addresses,
        };
        self.0.peers().into_iter().map(info).collect()
    }

    /// Permanently removes another member from the cluster. All nodes disconnect from it and reject it from then on.
    pub fn forget(&self, member: NodeId) {
        self.0.members().forget(member);
    }

    /// Allows a [forgotten](Self::forget) node to rejoin. Returns `false` if the node had not been forgotten.
    #[must_use]
    pub fn readmit(&self, member: NodeId) -> bool {
        self.0.members().readmit(member)
    }

    /// Waits until another node reports that this node has been [forgotten](Self::forget) by the cluster. The
    /// application should then shut the node down.
    ///
    /// # Cancel safety
    /// This method is cancel safe because it has no side effects.
    pub async fn removed(&self) {
        self.0.removed().await;
    }
}

/// Keeps the stored members in sync with the running cluster.
#[derive(Debug, Default)]
pub(crate) struct MemberStore {
    /// Members as of the last tick.
    known: BTreeSet<NodeId>,
}

impl MemberStore {
    pub(crate) fn tick(&mut self, node: &Node, cluster: &Cluster) {
        let peers = cluster.peers();
        let Some(own) = peers.first().filter(|_| !cluster.has_ended()) else { return };
        if node.parts.tables.value(OWN_TABLE, HAS_MET_ALL).is_none() && cluster.members().has_met_all() {
            // If this entry is lost, the node merely waits one more time.
            let _ = node.table(OWN_TABLE).set(HAS_MET_ALL, Some(b"1"));
        }
        let names = node.shared_table(NAMES);
        let addresses = node.shared_table(ADDRESSES);
        let host_names = node.shared_table(HOST_NAMES);
        let programs = node.shared_table(PROGRAMS);
        // Write this first, so that no node mistakes an application for a broker.
        keep(&programs, own.id, own.member.is_program.then_some(""));
        keep(&names, own.id, Some(&own.member.name));
        keep(&addresses, own.id, Some(&own.member.addresses.join("\n")));
        keep(&host_names, own.id, Some(own.member.host_names.join("\n").as_str()).filter(|lines| !lines.is_empty()));

        let before = std::mem::replace(&mut self.known, peers.iter().map(|peer| peer.id).collect());
        for gone in before.difference(&self.known) {
            keep(&names, *gone, None);
            keep(&addresses, *gone, None);
            keep(&host_names, *gone, None);
            keep(&programs, *gone, None);
        }

        let was_deleted = |peer: &&Peer| !peer.has_introduced_itself() && names.get(&peer.id.to_string()).is_none();
        for peer in peers.iter().filter(was_deleted) {
            cluster.members().drop_remembered(peer.id);
        }

        for (key, name) in names.entries("") {
            let Ok(id) = u64::from_str_radix(&key, 16).map(NodeId) else { continue };
            if self.known.contains(&id) || node.parts.tables.value(REMOVED, &key).is_some() {
                continue;
            }
            let lines = |table: &Table| -> Vec<String> {
                String::from_utf8_lossy(&table.get(&key).unwrap_or_default()).lines().map(str::to_owned).collect()
            };
            let name = String::from_utf8_lossy(&name).into_owned();
            let (addresses, host_names) = (lines(&addresses), lines(&host_names));
            let is_program = programs.get(&key).is_some();
            cluster
                .members()
                .remember(id, MemberRecord { name, addresses, host_names, is_program, ..MemberRecord::default() });
            self.known.insert(id); // the cluster may forget the member before the next tick
        }
    }
}

fn keep(table: &Table, node: NodeId, text: Option<&str>) {
    let key = node.to_string();
    let value = text.map(str::as_bytes);
    if table.get(&key).as_deref() != value {
        // This only fails if the table has reached 8 MiB.
        let _ = table.set(&key, value);
    }
}
