//! Routes: which node has subscribers for which topics.
//!
//! A node writes one row for each filter that any of its clients subscribes to ([`OwnRoutes`]), and finds the nodes for
//! a topic among the rows of all nodes ([`RoutingTable`]).
//!
//! The route of a share group is the whole filter, `$share/GROUP/FILTER`. The node that has the publisher chooses one
//! of the nodes with members, and names the group in the message ([`Audience`]).

mod own;
mod table;

use std::sync::Arc;

use primer_core::address::SHARE;

pub use self::{
    own::{OwnRoutes, RouteChange},
    table::{Choice, RoutingTable},
};

/// Messages that a node wants for a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interest {
    /// All messages.
    All,
    /// Messages with QoS 0. The publisher's node addresses all others by name.
    Live,
    /// None, but the node knows a member of this share group, and chooses the receiver of its own publishes by itself.
    AbsentMember,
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
}

impl Audience {
    /// Returns the audience of a message without share groups.
    #[must_use]
    pub const fn subscribers() -> Self {
        Self { has_subscribers: true, groups: Vec::new(), is_final: false, addressees: None }
    }

    /// Returns one audience for the subscribers and one for each share group.
    pub fn split(self) -> impl Iterator<Item = Self> {
        let subscribers = self.has_subscribers.then(Self::subscribers);
        let group = move |group| Self { groups: vec![group], is_final: self.is_final, ..Self::default() };
        subscribers.into_iter().chain(self.groups.into_iter().map(group))
    }
}

/// Returns the group and the filter of a shared subscription.
fn shared(route: &str) -> Option<(&str, &str)> {
    route.strip_prefix(SHARE)?.split_once('/')
}
