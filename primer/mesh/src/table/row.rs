//! Rows of a feed.

use std::sync::Arc;

use crate::id::{Mark, Stamp};

/// Value of a row, as far as a feed has to know it.
pub trait RowValue: Clone {
    /// Returns the approximate length of the encoded value, in bytes.
    fn bytes(&self) -> usize;

    /// Returns false if the stamps of this key have a meaning for the host, so that the feed must not change them.
    fn may_be_restamped(_key: &[u8]) -> bool {
        true
    }

    /// Returns true if a node that has written this key before it knew the time may date its [claim] anew, although the
    /// key [may not be restamped](Self::may_be_restamped) otherwise.
    ///
    /// [claim]: crate::table::claim
    fn has_movable_claim(_key: &[u8]) -> bool {
        false
    }

    /// Returns the zone in the value of a member; `None` for any other value.
    fn gossip_zone(&self) -> Option<&str> {
        None
    }

    /// Returns the length of the prefix of a key that names its table. Tables share the room for deletions fairly.
    fn table_len(_key: &[u8]) -> usize {
        0
    }

    /// Returns true if the host stores each value of this key soon, and writes it again before
    /// [`Feed::end_restoring`](super::Feed::end_restoring). Only then does a missing row show that it was deleted.
    fn is_restored_first(key: &[u8]) -> bool {
        Self::is_saved(key, None)
    }

    /// Returns true if the host follows a row with this key and value by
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

/// Value of a key, or its deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row<V> {
    /// The key.
    pub key: Arc<[u8]>,
    /// The value; `None` for a deletion.
    pub value: Option<V>,
    /// Time of the write.
    pub stamp: Stamp,
    /// Mark of the write.
    pub mark: Mark,
}

impl<V: RowValue> Row<V> {
    pub(super) fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, V::bytes)
    }

    pub(super) fn table(&self) -> &[u8] {
        self.key.get(..V::table_len(&self.key)).unwrap_or_default()
    }

    /// Returns true for a value that the feed may save from a forgotten deletion by a later stamp.
    pub(super) fn may_be_written_again(&self) -> bool {
        self.value.is_some() && V::may_be_restamped(&self.key)
    }

    pub(super) fn is_saved(&self) -> bool {
        V::is_saved(&self.key, self.value.as_ref())
    }
}
