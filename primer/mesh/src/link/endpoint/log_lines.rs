//! Lines for the log about the other nodes. Each change of a node's state gets one line.

use std::collections::{BTreeMap, BTreeSet};

use super::content::{Common, Forwarded};
use crate::{
    id::NodeId,
    limits::COPY_SHOWN_MS,
    link::mesh::{Mesh, PeerInfo, Presence},
    wall_clock::Skew,
};

type NodeMesh = Mesh<Common, Forwarded>;

/// Line for the log.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogLine {
    /// Level of the line.
    pub severity: Severity,
    /// What happened. The other members are logged as fields.
    pub message: &'static str,
    /// Name of the node that the line is about, if known.
    pub node: Option<String>,
    /// ID of the node that the line is about.
    pub node_id: Option<NodeId>,
    /// Address of the other end.
    pub peer: Option<String>,
    /// Cause of a failure.
    pub error: Option<String>,
    /// What an operator can do.
    pub hint: Option<String>,
}

impl LogLine {
    /// Creates a line without fields.
    #[must_use]
    pub const fn new(severity: Severity, message: &'static str) -> Self {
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

/// Level of a [`LogLine`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Of interest in a search for a fault.
    Debug,
    /// Part of the usual operation.
    Info,
    /// An operator should look at it.
    Warning,
    /// An operator has to act.
    Error,
}

/// Memory of what the log has said.
#[derive(Debug, Default)]
pub(super) struct LogLines {
    /// Nodes that have connected and whose names are not known yet.
    newcomers: BTreeSet<NodeId>,
    /// Nodes that the log has called connected.
    greeted: BTreeMap<NodeId, Greeted>,
    /// Nodes whose wall clocks the log has called wrong.
    skews: BTreeMap<NodeId, Skew>,
    /// Nodes whose links the log has called slow.
    slow: BTreeSet<NodeId>,
    /// Nodes of which a copy is running.
    copies: BTreeMap<NodeId, RunningCopy>,
    /// Warnings that are not repeated.
    warned: BTreeSet<LogLine>,
    untold: Vec<LogLine>,
}

#[derive(Debug)]
struct Greeted {
    /// The rows of a node that has left do not tell its name any more.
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
        self.untold.push(line);
    }

    pub(super) fn add_once(&mut self, line: LogLine) {
        if self.warned.insert(line.clone()) {
            self.add(line);
        }
    }

    pub(super) fn handle_presence(&mut self, mesh: &NodeMesh, node: NodeId, presence: Presence) {
        match presence {
            Presence::Steady => drop(self.newcomers.insert(node)),
            Presence::Quiet => self.add(LogLine::new(Severity::Debug, "node is not responding").about(mesh, node)),
            Presence::Lost => {
                self.greeted.entry(node).and_modify(|greeted| greeted.is_lost = true);
                self.add(
                    LogLine::new(Severity::Warning, "node is unreachable; failing over its sessions").about(mesh, node),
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
            ..LogLine::new(Severity::Info, "node removed from cluster")
        });
    }

    pub(super) fn handle_copy(&mut self, mesh: &NodeMesh, node: NodeId, address: &str) {
        // The port of a connection that the copy has opened says nothing.
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let copy = RunningCopy { host: host.to_owned(), noticed_ms: mesh.next_deadline_ms() };
        if self.copies.insert(node, copy).is_none() {
            let line = LogLine::new(Severity::Error, "duplicate node ID: a second machine is running as the same node");
            let hint =
                "stop the machine whose data directory is a copy, then restart the other one if it does not rejoin";
            self.add(LogLine { peer: Some(host.to_owned()), ..line.about(mesh, node).with_hint(hint) });
        }
    }

    pub(super) fn check_links(&mut self, now_ms: u64, mesh: &NodeMesh) {
        self.copies.retain(|_, copy| now_ms < copy.noticed_ms + COPY_SHOWN_MS);
        for link in mesh.infos(now_ms) {
            self.check_speed(mesh, &link);
            self.check_clock(mesh, &link);
        }
    }

    /// Returns the lines since the last call.
    pub(super) fn poll(&mut self, mesh: &NodeMesh) -> Vec<LogLine> {
        // The name of a new node arrives with its first rows.
        let named: Vec<NodeId> = self.newcomers.extract_if(.., |node| mesh.member(*node).is_some()).collect();
        for node in named {
            let before = self.greeted.insert(node, Greeted { name: member_name(mesh, node), is_lost: false });
            if before.is_none_or(|before| before.is_lost) {
                self.add(LogLine::new(Severity::Info, "connected to peer").about(mesh, node));
            }
        }
        std::mem::take(&mut self.untold)
    }

    /// Returns the address of a second machine that runs with the identifier of a node.
    pub(super) fn copy_at(&self, node: NodeId) -> Option<String> {
        self.copies.get(&node).map(|copy| copy.host.clone())
    }

    fn check_speed(&mut self, mesh: &NodeMesh, link: &PeerInfo) {
        if link.is_slow && self.slow.insert(link.node) {
            let line = LogLine::new(Severity::Warning, "link to node is slow; messages are delayed by several seconds");
            self.add(
                line.about(mesh, link.node)
                    .with_hint("check the link's bandwidth and MTU, and the other node's health"),
            );
        } else if !link.is_slow && self.slow.remove(&link.node) && link.presence == Presence::Steady {
            self.add(LogLine::new(Severity::Info, "link to node is no longer slow").about(mesh, link.node));
        }
    }

    fn check_clock(&mut self, mesh: &NodeMesh, link: &PeerInfo) {
        // The warning waits for the name of a new node, which comes after its time.
        let is_named = mesh.member(link.node).is_some();
        if link.presence != Presence::Steady || !is_named || link.skew == self.skews.get(&link.node).copied() {
            return;
        }
        if let Some(skew) = link.skew {
            self.skews.insert(link.node, skew);
            let message = match skew {
                Skew::Ahead => "peer clock is more than a minute ahead",
                Skew::Behind => "peer clock is more than a minute behind",
            };
            let line = LogLine::new(Severity::Warning, message).about(mesh, link.node);
            self.add(line.with_hint("synchronize the clocks on both machines"));
        } else {
            self.skews.remove(&link.node);
            self.add(LogLine::new(Severity::Info, "peer clock is back in sync").about(mesh, link.node));
        }
    }
}

/// Returns the name of a node for people.
pub(super) fn name_of(mesh: &NodeMesh, node: NodeId) -> String {
    member_name(mesh, node).map_or_else(|| format!("node {node}"), |name| format!("node {name} ({node})"))
}

fn member_name(mesh: &NodeMesh, node: NodeId) -> Option<String> {
    mesh.member(node).and_then(Common::as_member).map(|member| member.name.clone()).filter(|name| !name.is_empty())
}
