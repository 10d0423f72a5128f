//! Routes: which node has subscribers for which topics.
//!
//! A node writes one row for each filter that any of its clients subscribes to ([`OwnRoutes`]), and finds the nodes for
//! a topic among the rows of all nodes ([`RoutingTable`]). If no subscriber may read all topics of a filter, the row
//! says which ones they may read ([`Readers`]).
//!
//! The route of a share group is the whole filter, `$share/GROUP/FILTER`. The node that has the publisher chooses one
//! of the nodes with members, and names the group in the message ([`Audience`]).

mod covering;
mod own_routes;
mod table;

use std::{collections::BTreeSet, sync::Arc};

use primer_core::{address::SHARE, scope::Scope};

pub use self::{own_routes::OwnRoutes, table::RoutingTable};

/// Messages that a node wants for a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interest {
    /// All messages.
    All,
    /// Messages with QoS 0. The publisher's node addresses all others by name.
    Live,
    /// None, but the node knows a member of this share group, who gets the messages that no other node takes.
    AbsentMember,
}

/// Rights of the subscribers of a route: the scope of each one. Empty if the route is for all topics of its filter.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Readers(pub Vec<Arc<Scope>>);

impl Readers {
    /// Returns true if a subscriber may read a topic that matches the route.
    #[must_use]
    pub fn may_read(&self, topic: &str) -> bool {
        self.0.is_empty() || self.0.iter().any(|scope| scope.contains(topic))
    }

    /// Returns the approximate memory in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|scope| scope.bytes()).sum()
    }
}

/// Subscribers at other nodes that a message is meant for. Share groups are given as `$share/GROUP/FILTER`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reach {
    /// All subscribers, and the share groups that do not have the message yet.
    All {
        /// Groups that have got the message at this node.
        served: BTreeSet<String>,
        /// Groups whose members at this node had no room. They get the message after all if no other node has members.
        full: BTreeSet<String>,
    },
    /// These share groups alone, whose members at this node cannot take the message.
    Groups(BTreeSet<String>),
}

impl Default for Reach {
    fn default() -> Self {
        Self::All { served: BTreeSet::new(), full: BTreeSet::new() }
    }
}

impl Reach {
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

/// Subscribers at the receiving node that get a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Audience {
    /// True if all matching subscribers outside of share groups get the message.
    pub has_subscribers: bool,
    /// Share groups that get the message, as `$share/GROUP/FILTER`.
    pub groups: Vec<Arc<str>>,
    /// True if another node has passed the message on because its members had no room. The receiver then keeps the
    /// message even without room, or two full nodes would send it to each other again and again.
    pub is_final: bool,
    /// Receivers that the sender has chosen by name, in the encoding of the host.
    pub addressees: Option<Arc<[u8]>>,
    /// Number of the sender's row that has to arrive before the message; 0 for none. Only the mesh uses it.
    pub after_row: u64,
}

impl Audience {
    /// Returns the audience of a message without share groups.
    #[must_use]
    pub const fn subscribers() -> Self {
        Self { has_subscribers: true, groups: Vec::new(), is_final: false, addressees: None, after_row: 0 }
    }

    /// Returns true for one share group alone. A refusal of the message is then the refusal of that group.
    #[must_use]
    pub const fn is_one_group(&self) -> bool {
        self.groups.len() == 1 && !self.has_subscribers
    }

    /// Returns the bytes of the names of the share groups.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.groups.iter().map(|group| size_of_val(group) + group.len()).sum()
    }
}

/// Returns the group and the filter of a shared subscription.
fn shared(route: &str) -> Option<(&str, &str)> {
    route.strip_prefix(SHARE)?.split_once('/')
}
