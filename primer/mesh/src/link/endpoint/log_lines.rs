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
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// Level of the line.
    pub severity: Severity,
    /// Text for an operator.
    pub text: String,
}

/// Level of a [`LogLine`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
    warned: BTreeSet<String>,
    untold: Vec<LogLine>,
}

#[derive(Debug)]
struct Greeted {
    /// The rows of a node that has left do not tell its name any more.
    name: String,
    is_lost: bool,
}

#[derive(Debug)]
struct RunningCopy {
    host: String,
    noticed_ms: u64,
}

impl LogLines {
    pub(super) fn add(&mut self, severity: Severity, text: String) {
        self.untold.push(LogLine { severity, text });
    }

    pub(super) fn warn_once(&mut self, text: String) {
        if self.warned.insert(text.clone()) {
            self.add(Severity::Warning, text);
        }
    }

    pub(super) fn handle_presence(&mut self, mesh: &NodeMesh, node: NodeId, presence: Presence) {
        match presence {
            Presence::Steady => drop(self.newcomers.insert(node)),
            Presence::Quiet => self.add(Severity::Debug, format!("No answer from {}", name_of(mesh, node))),
            Presence::Lost => {
                self.greeted.entry(node).and_modify(|greeted| greeted.is_lost = true);
                let name = name_of(mesh, node);
                self.add(Severity::Warning, format!("Lost {name}: other nodes take over its sessions"));
            }
        }
    }

    pub(super) fn handle_departure(&mut self, node: NodeId) {
        self.newcomers.remove(&node);
        let name = self.greeted.remove(&node).map_or_else(|| format!("node {node}"), |greeted| greeted.name);
        self.add(Severity::Info, format!("Removed {name} from the cluster"));
    }

    pub(super) fn handle_copy(&mut self, mesh: &NodeMesh, node: NodeId, address: &str) {
        // The port of a connection that the copy has opened says nothing.
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let copy = RunningCopy { host: host.to_owned(), noticed_ms: mesh.next_deadline_ms() };
        if self.copies.insert(node, copy).is_none() {
            let name = name_of(mesh, node);
            let text = format!(
                "Two machines run as {name}, the second one at {host}. Stop the one whose data directory is a copy, \
                 and restart the other one if it stays alone"
            );
            self.add(Severity::Error, text);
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
            let name = name_of(mesh, node);
            let before = self.greeted.insert(node, Greeted { name: name.clone(), is_lost: false });
            if before.is_none_or(|before| before.is_lost) {
                self.add(Severity::Info, format!("Connected to {name}"));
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
            let name = name_of(mesh, link.node);
            let advice = "check the link's bandwidth and MTU, and that node";
            self.add(Severity::Warning, format!("Messages to or from {name} wait for seconds: {advice}"));
        } else if !link.is_slow && self.slow.remove(&link.node) && link.presence == Presence::Steady {
            let name = name_of(mesh, link.node);
            self.add(Severity::Info, format!("Messages to and from {name} pass in time again"));
        }
    }

    fn check_clock(&mut self, mesh: &NodeMesh, link: &PeerInfo) {
        // The warning waits for the name of a new node, which comes after its time.
        let is_named = mesh.member(link.node).is_some();
        if link.presence != Presence::Steady || !is_named || link.skew == self.skews.get(&link.node).copied() {
            return;
        }
        let name = name_of(mesh, link.node);
        if let Some(skew) = link.skew {
            self.skews.insert(link.node, skew);
            let side = skew.name();
            let text = format!("The clock of {name} is more than a minute {side}: set the time on both machines");
            self.add(Severity::Warning, text);
        } else {
            self.skews.remove(&link.node);
            self.add(Severity::Info, format!("The clock of {name} agrees with this one again"));
        }
    }
}

/// Returns the name of a node for people.
pub(super) fn name_of(mesh: &NodeMesh, node: NodeId) -> String {
    match mesh.member(node).and_then(Common::as_member).filter(|member| !member.name.is_empty()) {
        Some(member) => format!("node {} ({node})", member.name),
        None => format!("node {node}"),
    }
}
