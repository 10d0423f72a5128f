//! Keys and values of the rows in the replicated table.

use crate::{
    id::NodeId,
    routes::Readers,
    table::{Row, RowValue},
};

/// Key prefix for routes, followed by the node ID and the filter.
pub(super) const ROUTE: u8 = b'r';

/// Key prefix for routes that only carry QoS 0 messages.
pub(super) const LIVE_ROUTE: u8 = b'l';

/// Key prefix for members, followed by the node ID.
pub(super) const MEMBER: u8 = b'm';

/// Key prefix for rows written by the host.
pub(super) const HOST: u8 = b'h';

/// Value of a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MeshValue<V> {
    /// The node in the key has subscribers for the filter in the key.
    Route(Readers),
    /// Addresses and other data of the node in the key.
    Member(V),
    /// A value written by the host.
    Host(V),
}

impl<V: RowValue> RowValue for MeshValue<V> {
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

    /// Routes and members are treated as a single table.
    fn table_len(key: &[u8]) -> usize {
        key.strip_prefix(&[HOST]).map_or(0, |key| 1 + V::table_len(key))
    }

    fn is_restored_first(key: &[u8]) -> bool {
        key.strip_prefix(&[HOST]).is_some_and(V::is_restored_first)
    }

    /// Routes and members describe running processes, so they are not persisted.
    fn is_saved(key: &[u8], value: Option<&Self>) -> bool {
        key.strip_prefix(&[HOST]).is_some_and(|key| V::is_saved(key, value.and_then(Self::as_host_value)))
    }
}

impl<V> MeshValue<V> {
    pub(super) const fn as_host_value(&self) -> Option<&V> {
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

/// Parses a row's key into its prefix, its node and, for a route, its filter.
pub(super) fn read_key<V>(row: &Row<MeshValue<V>>) -> Option<(u8, NodeId, &str)> {
    let (table, rest) = row.key.split_first()?;
    let (node, rest) = rest.split_first_chunk()?;
    Some((*table, NodeId(u64::from_be_bytes(*node)), std::str::from_utf8(rest).ok()?))
}
