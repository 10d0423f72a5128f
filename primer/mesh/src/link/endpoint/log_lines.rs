//! Log lines about other nodes. Each change in a node's state is logged once.

use std::collections::{BTreeMap, BTreeSet};

use super::content::{ForwardedMessage, ReplicatedValue};
use crate::{
    id::NodeId,
    limits::COPY_SHOWN_MS,
    link::mesh::{Mesh, PeerInfo, PeerLiveness},
    wall_clock::Skew,
};

type NodeMesh = Mesh<ReplicatedValue, ForwardedMessage>;

/// A line to be written to the log.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogLine {
    /// The level to log at.
    pub severity: LogSeverity,
    /// What happened. The remaining struct fields are logged as structured fields.
    pub message: &'static str,
    /// Name of the node that the line is about, if known.
    pub node: Option<String>,
    /// ID of the node that the line is about.
    pub node_id: Option<NodeId>,
    /// The remote address.
    pub peer: Option<String>,
    /// Cause of a failure.
    pub error: Option<String>,
    /// What an operator can do about it.
    pub hint: Option<String>,
}

impl LogLine {
    /// Creates a line without fields.
    #[must_use]
    pub const fn new(severity: LogSeverity, message: &'static str) -> Self {
        Self { severity, message, node: None, node_id: None, peer: None, error: None, hint: None }
    }

    /// Sets the hint.
    #[must_use]
    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Sets the name and ID of the node that the line is about.
    #[must_use]
    pub fn about(self, mesh: &NodeMesh, node: NodeId) -> Self {
        Self { node: member_name(mesh, node), node_id: Some(node), ..self }
    }
}

/// The log level of a [`LogLine`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogSeverity {
    /// Useful for troubleshooting.
    Debug,
    /// Part of normal operation.
    Info,
    /// An operator should investigate.
    Warning,
    /// An operator must act.
    Error,
}

/// Tracks what has already been logged.
#[derive(Debug, Default)]
pub(super) struct LogLines {
    /// Nodes that have connected but whose names are not known yet.
    newcomers: BTreeSet<NodeId>,
    /// Nodes that have been logged as connected.
    greeted: BTreeMap<NodeId, LoggedPeer>,
    /// Nodes whose wall clocks have been logged as skewed.
    skews: BTreeMap<NodeId, Skew>,
    /// Nodes whose links have been logged as slow.
    slow: BTreeSet<NodeId>,
    /// Nodes that have a running clone.
    copies: BTreeMap<NodeId, RunningCopy>,
    /// Warnings that are logged only once.
    warned: BTreeSet<LogLine>,
    pending: Vec<LogLine>,
}

#[derive(Debug)]
struct LoggedPeer {
    /// Cached because a node's rows no longer contain its name once it has left.
    name: Option<String>,
    is_lost: bool,
}

#[derive(Debug)]
struct RunningCopy {
    host: String,
    noticed_ms: u64,
}

impl LogLines {
    pub(super) fn add(&mut self, line: LogLine) {
        self.pending.push(line);
    }

    pub(super) fn add_once(&mut self, line: LogLine) {
        if self.warned.insert(line.clone()) {
            self.add(line);
        }
    }

    pub(super) fn handle_presence(&mut self, mesh: &NodeMesh, node: NodeId, presence: PeerLiveness) {
        match presence {
            PeerLiveness::Steady => drop(self.newcomers.insert(node)),
            PeerLiveness::Quiet => {
                self.add(LogLine::new(LogSeverity::Debug, "node is not responding").about(mesh, node));
            }
            PeerLiveness::Lost => {
                self.greeted.entry(node).and_modify(|greeted| greeted.is_lost = true);
                self.add(
                    LogLine::new(LogSeverity::Warning, "node is unreachable; failing over its sessions")
                        .about(mesh, node),
                );
            }
        }
    }

    pub(super) fn handle_departure(&mut self, node: NodeId) {
        self.newcomers.remove(&node);
        let name = self.greeted.remove(&node).and_then(|greeted| greeted.name);
        self.add(LogLine {
            node: name,
            node_id: Some(node),
            ..LogLine::new(LogSeverity::Info, "node removed from cluster")
        });
    }

    pub(super) fn handle_copy(&mut self, mesh: &NodeMesh, node: NodeId, address: &str) {
        // The port of a connection that the clone opened is meaningless.
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let copy = RunningCopy { host: host.to_owned(), noticed_ms: mesh.next_deadline_ms() };
        if self.copies.insert(node, copy).is_none() {
            let line =
                LogLine::new(LogSeverity::Error, "duplicate node ID: a second machine is running as the same node");
            let hint =
                "stop the machine whose data directory is a copy, then restart the other one if it does not rejoin";
            self.add(LogLine { peer: Some(host.to_owned()), ..line.about(mesh, node).with_hint(hint) });
        }
    }

    pub(super) fn check_links(&mut self, now_ms: u64, mesh: &NodeMesh) {
        self.copies.retain(|_, copy| now_ms < copy.noticed_ms + COPY_SHOWN_MS);
        for link in mesh.members().infos(now_ms) {
            self.check_speed(mesh, &link);
            self.check_clock(mesh, &link);
        }
    }

    /// Returns the lines added since the last call.
    pub(super) fn poll(&mut self, mesh: &NodeMesh) -> Vec<LogLine> {
        // A new node's name arrives with its first rows.
        let named: Vec<NodeId> = self.newcomers.extract_if(.., |node| mesh.members().member(*node).is_some()).collect();
        for node in named {
            let before = self.greeted.insert(node, LoggedPeer { name: member_name(mesh, node), is_lost: false });
            if before.is_none_or(|before| before.is_lost) {
                self.add(LogLine::new(LogSeverity::Info, "connected to peer").about(mesh, node));
            }
        }
        std::mem::take(&mut self.pending)
    }

    /// Returns the address of a second machine that is running with this node's ID.
    pub(super) fn copy_at(&self, node: NodeId) -> Option<String> {
        self.copies.get(&node).map(|copy| copy.host.clone())
    }

    fn check_speed(&mut self, mesh: &NodeMesh, link: &PeerInfo) {
        if link.is_slow && self.slow.insert(link.node) {
            let line =
                LogLine::new(LogSeverity::Warning, "link to node is slow; messages are delayed by several seconds");
            self.add(
                line.about(mesh, link.node)
                    .with_hint("check the link's bandwidth and MTU, and the other node's health"),
            );
        } else if !link.is_slow && self.slow.remove(&link.node) && link.presence == PeerLiveness::Steady {
            self.add(LogLine::new(LogSeverity::Info, "link to node is no longer slow").about(mesh, link.node));
        }
    }

    fn check_clock(&mut self, mesh: &NodeMesh, link: &PeerInfo) {
        // Delay the warning until a new node's name is known, which arrives after its time.
        let is_named = mesh.members().member(link.node).is_some();
        if link.presence != PeerLiveness::Steady || !is_named || link.skew == self.skews.get(&link.node).copied() {
            return;
        }
        if let Some(skew) = link.skew {
            self.skews.insert(link.node, skew);
            let message = match skew {
                Skew::Ahead => "peer clock is more than a minute ahead",
                Skew::Behind => "peer clock is more than a minute behind",
            };
            let line = LogLine::new(LogSeverity::Warning, message).about(mesh, link.node);
            self.add(line.with_hint("synchronize the clocks on both machines"));
        } else {
            self.skews.remove(&link.node);
            self.add(LogLine::new(LogSeverity::Info, "peer clock is back in sync").about(mesh, link.node));
        }
    }
}

/// Returns a node's name, or its ID if it has none.
pub(super) fn name_of(mesh: &NodeMesh, node: NodeId) -> String {
    member_name(mesh, node).unwrap_or_else(|| node.to_string())
}

fn member_name(mesh: &NodeMesh, node: NodeId) -> Option<String> {
    mesh.members()
        .member(node)
        .and_then(ReplicatedValue::as_member)
        .map(|member| member.name.clone())
        .filter(|name| !name.is_empty())
}
