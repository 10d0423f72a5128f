//! A session's subscription filters. Most sessions have one or two, but some have a million. A single filter needs no
//! map.

use std::{collections::BTreeMap, ops::Bound};

use crate::{
    diagnostics::model::cut,
    limits::{SCANNED_BYTES_MAX, SWEEP_SLICE},
    session::state::cluster_routes::Announcement,
};

/// A set of filters as the client wrote them, including share prefixes, each with what was announced to the cluster.
#[derive(Debug, Default)]
pub(crate) enum FilterSet {
    #[default]
    None,
    One(Box<str>, Announcement),
    Many(BTreeMap<Box<str>, Announcement>),
}

impl FilterSet {
    /// Adds a filter. Returns true if the filter is new.
    pub(crate) fn insert(&mut self, filter: &str) -> bool {
        if self.contains(filter) {
            return false;
        }
        let new = (Box::from(filter), Announcement::default());
        *self = match std::mem::take(self) {
            Self::None => Self::One(new.0, new.1),
            Self::One(known, announcement) => Self::Many(BTreeMap::from([(known, announcement), new])),
            Self::Many(mut filters) => {
                filters.extend([new]);
                Self::Many(filters)
            }
        };
        true
    }

    /// Removes a filter. Returns true if the filter was present.
    pub(crate) fn remove(&mut self, filter: &str) -> bool {
        let (was_present, is_empty) = match self {
            Self::None => (false, true),
            Self::One(known, _) => (**known == *filter, **known == *filter),
            Self::Many(filters) => (filters.remove(filter).is_some(), filters.is_empty()),
        };
        if is_empty {
            *self = Self::None;
        }
        was_present
    }

    pub(crate) fn announcement_mut(&mut self, filter: &str) -> Option<&mut Announcement> {
        match self {
            Self::None => None,
            Self::One(known, announcement) => (**known == *filter).then_some(announcement),
            Self::Many(filters) => filters.get_mut(filter),
        }
    }

    pub(crate) fn contains(&self, filter: &str) -> bool {
        match self {
            Self::None => false,
            Self::One(known, _) => **known == *filter,
            Self::Many(filters) => filters.contains_key(filter),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &str> {
        let (one, many) = match self {
            Self::None => (None, None),
            Self::One(filter, _) => (Some(filter), None),
            Self::Many(filters) => (None, Some(filters.keys())),
        };
        one.into_iter().chain(many.into_iter().flatten()).map(|filter| &**filter)
    }

    /// Returns true if `is` returns true for any of the filters.
    pub(crate) fn any(&self, mut is: impl FnMut(&str) -> bool) -> bool {
        match self {
            Self::None => false,
            Self::One(filter, _) => is(filter),
            Self::Many(filters) => filters.keys().any(|filter| is(filter)),
        }
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::None => 0,
            Self::One(..) => 1,
            Self::Many(filters) => filters.len(),
        }
    }

    /// Returns the number of shared subscriptions.
    pub(crate) fn shared_len(&self) -> usize {
        const PREFIX: &str = "$share/";
        match self {
            Self::None => 0,
            Self::One(filter, _) => filter.starts_with(PREFIX).into(),
            Self::Many(filters) => filters
                .range::<str, _>((Bound::Included(PREFIX), Bound::Unbounded))
                .take_while(|(filter, _)| filter.starts_with(PREFIX))
                .count(),
        }
    }

    /// Returns the first `count` filters, truncated for display.
    pub(crate) fn first(&self, count: usize) -> Vec<String> {
        let mut first = Vec::new();
        self.any(|filter| {
            first.push(cut(filter).to_owned());
            first.len() == count
        });
        first
    }

    /// Returns the next [`slice`] of filters after `last`, in order.
    pub(crate) fn after(&self, last: &str) -> Vec<Box<str>> {
        match self {
            Self::Many(filters) => {
                slice(filters.range::<str, _>((Bound::Excluded(last), Bound::Unbounded)).map(|(filter, _)| &**filter))
            }
            Self::One(filter, _) if **filter > *last => vec![filter.clone()],
            _ => Vec::new(),
        }
    }

    pub(crate) fn all(&self) -> Vec<Box<str>> {
        match self {
            Self::None => Vec::new(),
            Self::One(filter, _) => vec![filter.clone()],
            Self::Many(filters) => filters.keys().cloned().collect(),
        }
    }

    /// Removes and returns all filters.
    pub(crate) fn take(&mut self) -> impl Iterator<Item = Box<str>> + use<> {
        let (one, many) = match std::mem::take(self) {
            Self::None => (None, None),
            Self::One(filter, _) => (Some(filter), None),
            Self::Many(filters) => (None, Some(filters.into_keys())),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }
}

/// Copies as many leading filters as may be copied under one session lock, and always at least one.
pub(crate) fn slice<'f>(filters: impl Iterator<Item = &'f str>) -> Vec<Box<str>> {
    let mut bytes = 0;
    let fits = |filter: &&str| {
        let has_capacity = bytes < SCANNED_BYTES_MAX;
        bytes += filter.len();
        has_capacity
    };
    filters.take(SWEEP_SLICE).take_while(fits).map(Box::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: listing long filters copied 16 MB under their session's lock.
    #[test]
    fn slices_are_bounded_and_cover_all_filters() {
        for (width, slice_len_max) in [(5, SWEEP_SLICE), (1_024, 64), (65_535, 2)] {
            let mut filters = FilterSet::default();
            let mut seen = Vec::<Box<str>>::new();
            (0..300).for_each(|at| assert!(filters.insert(&format!("{at:05}{}", "x".repeat(width - 5)))));
            while seen.len() < filters.len() {
                let slice = filters.after(seen.last().map_or("", |last| last));
                assert!((1..=slice_len_max).contains(&slice.len()), "{} filters of {width} bytes", slice.len());
                seen.extend(slice);
            }
            assert!(seen == filters.all());
        }
    }

    #[test]
    fn single_and_multiple_filters_behave_consistently() {
        let mut filters = FilterSet::default();
        assert!(!filters.remove("a"));
        assert!(filters.insert("a") && !filters.insert("a"));
        assert_eq!(filters.len(), 1);
        assert!(!filters.remove("b") && filters.remove("a") && !filters.remove("a"));
        assert!(filters.insert("b") && filters.insert("a") && filters.insert("c") && !filters.insert("b"));
        assert!(filters.remove("a") && filters.remove("c"));
        assert_eq!(filters.len(), 1, "exactly one filter must remain");
        assert!(filters.insert("d"));
        assert_eq!(filters.take().collect::<Vec<_>>(), ["b".into(), "d".into()]);
        assert_eq!(filters.len(), 0);
    }

    #[test]
    fn removing_last_filter_empties_set() {
        let mut filters = FilterSet::default();
        assert!(filters.insert("a") && filters.insert("b"));
        assert!(filters.remove("a") && filters.remove("b") && !filters.remove("b"));
        assert_eq!((filters.len(), filters.take().count()), (0, 0));
    }
}
