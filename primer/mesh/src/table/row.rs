//! The rows of a feed.

use std::sync::Arc;

use crate::id::{Mark, Stamp};

/// What a feed needs to know about a row's value.
pub trait RowValue: Clone {
    /// Returns the approximate length of the encoded value, in bytes.
    fn bytes(&self) -> usize;

    /// Returns false if the host gives meaning to this key's stamps, in which case the feed must not change them.
    fn may_be_restamped(_key: &[u8]) -> bool {
        true
    }

    /// Returns true if a node that wrote this key before it knew the time may restamp its [claim], even though the key
    /// [may not be restamped](Self::may_be_restamped) otherwise.
    ///
    /// [claim]: crate::table::claim
    fn has_movable_claim(_key: &[u8]) -> bool {
        false
    }

    /// Returns the zone if this is a member's value, or `None` for any other value.
    fn gossip_zone(&self) -> Option<&str> {
        None
    }

    /// Returns the length of the key prefix that names the key's table. Tables share the space for deletions fairly.
    fn table_len(_key: &[u8]) -> usize {
        0
    }

    /// Returns true if the host promptly persists every value of this key and rewrites it before
    /// [`Feed::end_restoring`](super::Feed::end_restoring). Only then does a missing row prove that it was deleted.
    fn is_restored_first(key: &[u8]) -> bool {
        Self::is_saved(key, None)
    }

    /// Returns true if the host tracks a row with this key and value through
    /// [`Feed::take_unsaved`](super::Feed::take_unsaved).
    fn is_saved(_key: &[u8], _value: Option<&Self>) -> bool {
        false
    }
}

impl RowValue for &str {
    fn bytes(&self) -> usize {
        self.len()
    }
}

/// A key's value or its deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row<V> {
    /// The row's key.
    pub key: Arc<[u8]>,
    /// The value, or `None` for a deletion.
    pub value: Option<V>,
    /// Time of the write.
    pub stamp: Stamp,
    /// Identifies the write by its origin and number.
    pub mark: Mark,
}

impl<V: RowValue> Row<V> {
    pub(super) fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, V::bytes)
    }

    pub(super) fn table(&self) -> &[u8] {
        self.key.get(..V::table_len(&self.key)).unwrap_or_default()
    }

    /// Returns true for a value that the feed may rescue from a forgotten deletion by giving it a later stamp.
    pub(super) fn may_be_written_again(&self) -> bool {
        self.value.is_some() && V::may_be_restamped(&self.key)
    }

    pub(super) fn is_saved(&self) -> bool {
        V::is_saved(&self.key, self.value.as_ref())
    }
}
