//! A feed's rows, indexed by key and by mark.
//!
//! Every node has every row, so their size limits the size of a cluster. Both indexes therefore hold only a pointer to
//! each row, without copying its key or mark.

use std::{borrow::Borrow, cmp::Ordering, collections::BTreeSet, ops::Bound, sync::Arc};

use super::Row;
use crate::id::Mark;

/// Defines a row wrapper that a set orders and looks up by one field.
macro_rules! row_by {
    ($name:ident, $field:ident: $type:ty) => {
        #[derive(Debug, Clone)]
        struct $name<V>(Arc<Row<V>>);

        impl<V> Borrow<$type> for $name<V> {
            fn borrow(&self) -> &$type {
                &self.0.$field
            }
        }

        impl<V> Ord for $name<V> {
            fn cmp(&self, other: &Self) -> Ordering {
                self.0.$field.cmp(&other.0.$field)
            }
        }

        impl<V> PartialOrd for $name<V> {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl<V> PartialEq for $name<V> {
            fn eq(&self, other: &Self) -> bool {
                self.0.$field == other.0.$field
            }
        }

        impl<V> Eq for $name<V> {}
    };
}

row_by!(ByKey, key: [u8]);
row_by!(ByMark, mark: Mark);

#[derive(Debug, Clone)]
pub(super) struct TableIndex<V> {
    by_key: BTreeSet<ByKey<V>>,
    by_mark: BTreeSet<ByMark<V>>,
}

impl<V> TableIndex<V> {
    pub(super) const fn new() -> Self {
        Self { by_key: BTreeSet::new(), by_mark: BTreeSet::new() }
    }

    /// Inserts a row with a new mark. Returns the key's previous row.
    pub(super) fn insert(&mut self, row: &Arc<Row<V>>) -> Option<Arc<Row<V>>> {
        let replaced = self.by_key.replace(ByKey(Arc::clone(row))).map(|ByKey(row)| row);
        if let Some(replaced) = &replaced {
            self.by_mark.remove(&replaced.mark);
        }
        self.by_mark.insert(ByMark(Arc::clone(row)));
        assert_eq!(self.by_key.len(), self.by_mark.len(), "each key must have exactly one row");
        replaced
    }

    pub(super) fn remove(&mut self, mark: &Mark) -> Option<Arc<Row<V>>> {
        let ByMark(row) = self.by_mark.take(mark)?;
        self.by_key.remove(&*row.key);
        Some(row)
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Arc<Row<V>>> {
        self.by_key.get(key).map(|ByKey(row)| row)
    }

    pub(super) fn get_by_mark(&self, mark: &Mark) -> Option<&Arc<Row<V>>> {
        self.by_mark.get(mark).map(|ByMark(row)| row)
    }

    /// Returns all rows in key order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Row<V>>> {
        self.iter_from_key(&[])
    }

    /// Returns the rows starting at `first`, in key order.
    pub(super) fn iter_from_key(&self, first: &[u8]) -> impl Iterator<Item = &Arc<Row<V>>> {
        self.by_key.range::<[u8], _>((Bound::Included(first), Bound::Unbounded)).map(|ByKey(row)| row)
    }

    /// Returns the rows starting at `first`, in mark order.
    pub(super) fn iter_from_mark(&self, first: Mark) -> impl Iterator<Item = &Arc<Row<V>>> {
        self.by_mark.range(first..).map(|ByMark(row)| row)
    }

    /// Returns all marks in ascending order.
    pub(super) fn marks(&self) -> impl Iterator<Item = Mark> {
        self.by_mark.iter().map(|ByMark(row)| row.mark)
    }
}
