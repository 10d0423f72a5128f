//! Values and keys of the rows in the replicated table.

use crate::{
    id::NodeId,
    routes::Readers,
    table::{Row, RowValue},
};

/// First byte of the keys of routes. The identifier of the node and the filter follow.
pub(super) const ROUTE: u8 = b'r';

/// First byte of the keys of routes for messages with QoS 0 alone.
pub(super) const LIVE_ROUTE: u8 = b'l';

/// First byte of the keys of members. The identifier of the node follows.
pub(super) const MEMBER: u8 = b'm';

/// First byte of the keys of the host.
pub(super) const HOST: u8 = b'h';

/// Value of a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value<V> {
    /// The node in the key has subscribers for the filter in the key.
    Route(Readers),
    /// Addresses and other data of the node in the key.
    Member(V),
    /// Value that the host has written.
    Host(V),
}

impl<V: RowValue> RowValue for Value<V> {
    fn bytes(&self) -> usize {
        match self {
            Self::Route(readers) => readers.bytes(),
            Self::Member(value) | Self::Host(value) => value.bytes(),
        }
    }

    fn may_be_restamped(key: &[u8]) -> bool {
        key.strip_prefix(&[HOST]).is_none_or(V::may_be_restamped)
    }

    fn has_movable_claim(key: &[u8]) -> bool {
        key.strip_prefix(&[HOST]).is_some_and(V::has_movable_claim)
    }

    /// Routes and members count as one table.
    fn table_len(key: &[u8]) -> usize {
        key.strip_prefix(&[HOST]).map_or(0, |key| 1 + V::table_len(key))
    }

    fn is_restored_first(key: &[u8]) -> bool {
        key.strip_prefix(&[HOST]).is_some_and(V::is_restored_first)
    }

    /// Routes and members describe running processes, and end with them.
    fn is_saved(key: &[u8], value: Option<&Self>) -> bool {
        key.strip_prefix(&[HOST]).is_some_and(|key| V::is_saved(key, value.and_then(Self::of_host)))
    }
}

impl<V> Value<V> {
    pub(super) const fn of_host(&self) -> Option<&V> {
        match self {
            Self::Host(value) => Some(value),
            Self::Route(_) | Self::Member(_) => None,
        }
    }
}

pub(super) fn key_of(table: u8, node: NodeId, rest: &str) -> Vec<u8> {
    [&[table], &node.0.to_be_bytes()[..], rest.as_bytes()].concat()
}

pub(super) fn host_key(key: &[u8]) -> Vec<u8> {
    [&[HOST], key].concat()
}

/// Returns the node and the filter of a route, or the node of a member.
pub(super) fn read_key<V>(row: &Row<Value<V>>) -> Option<(u8, NodeId, &str)> {
    let (table, rest) = row.key.split_first()?;
    let (node, rest) = rest.split_first_chunk()?;
    Some((*table, NodeId(u64::from_be_bytes(*node)), std::str::from_utf8(rest).ok()?))
}
