//! Routes, which record which nodes have subscribers for which topics.
//!
//! A node writes one row for each filter that any of its clients subscribes to ([`OwnRoutes`]), and looks up the nodes
//! for a topic in the rows of all nodes ([`RoutingTable`]). If no subscriber is allowed to read every topic under a
//! filter, the row specifies which topics they may read ([`Readers`]).
//!
//! A share group's route is the full filter, `$share/GROUP/FILTER`. The publisher's node picks one of the nodes that
//! have members, and names the group in the message ([`Audience`]).

mod covering;
mod own_routes;
mod table;

use std::{collections::BTreeSet, sync::Arc};

use primer_core::{address::SHARE, scope::Scope};

pub use self::{own_routes::OwnRoutes, table::RoutingTable};

/// Which messages a node wants for a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteInterest {
    /// All messages.
    All,
    /// Only QoS 0 messages. The publisher's node addresses all others by name.
    Live,
    /// None, but the node knows of a member of this share group, which receives the messages that no other node
    /// accepts.
    AbsentMember,
}

/// The permissions of a route's subscribers, as one scope each. Empty if the route covers every topic under its filter.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Readers(pub Vec<Arc<Scope>>);

impl Readers {
    /// Returns true if any subscriber may read `topic`, which must match the route.
    #[must_use]
    pub fn may_read(&self, topic: &str) -> bool {
        self.0.is_empty() || self.0.iter().any(|scope| scope.contains(topic))
    }

    /// Returns the approximate memory usage in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|scope| scope.bytes()).sum()
    }
}

/// The subscribers on other nodes that a message is intended for. Share groups are given as `$share/GROUP/FILTER`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeliveryScope {
    /// All subscribers, plus the share groups that have not received the message yet.
    All {
        /// Groups that received the message on this node.
        served: BTreeSet<String>,
        /// Groups whose members on this node were full. They still receive the message if no other node has members.
        full: BTreeSet<String>,
    },
    /// Only these share groups, whose members on this node cannot accept the message.
    Groups(BTreeSet<String>),
}

impl Default for DeliveryScope {
    fn default() -> Self {
        Self::All { served: BTreeSet::new(), full: BTreeSet::new() }
    }
}

impl DeliveryScope {
    fn includes(&self, group: &str) -> bool {
        match self {
            Self::All { served, .. } => !served.contains(group),
            Self::Groups(groups) => groups.contains(group),
        }
    }

    fn is_final(&self) -> bool {
        !matches!(self, Self::All { full, .. } if full.is_empty())
    }
}

/// The subscribers on the receiving node that a message is delivered to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Audience {
    /// True if all matching subscribers outside share groups receive the message.
    pub has_subscribers: bool,
    /// Share groups that receive the message, as `$share/GROUP/FILTER`.
    pub groups: Vec<Arc<str>>,
    /// True if another node forwarded the message because its members were full. The receiver then keeps the message
    /// even if it is full too, since two full nodes would otherwise bounce it back and forth.
    pub is_final: bool,
    /// Recipients that the sender selected by name, in the host's encoding.
    pub addressees: Option<Arc<[u8]>>,
    /// Number of the sender's row that must arrive before the message, or 0 for none. Only used by the mesh.
    pub after_row: u64,
}

impl Audience {
    /// Returns an audience of all subscribers and no share groups.
    #[must_use]
    pub const fn subscribers() -> Self {
        Self { has_subscribers: true, groups: Vec::new(), is_final: false, addressees: None, after_row: 0 }
    }

    /// Returns true if the audience is exactly one share group. Rejecting the message then means that this group
    /// rejected it.
    #[must_use]
    pub const fn is_one_group(&self) -> bool {
        self.groups.len() == 1 && !self.has_subscribers
    }

    /// Returns the memory used by the share group names, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.groups.iter().map(|group| size_of_val(group) + group.len()).sum()
    }
}

/// Splits a shared subscription into its group and filter.
fn shared(route: &str) -> Option<(&str, &str)> {
    route.strip_prefix(SHARE)?.split_once('/')
}
