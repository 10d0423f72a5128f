//! A sorted map optimized for very large numbers of small entries.
//!
//! A `BTreeMap` of boxed bytes has about 100 bytes of overhead per entry: two allocations, and two pointers in a node
//! that may be half empty. Here, neighboring entries share one exactly sized allocation called a *page*, as in Redis
//! listpacks, for about 5 bytes of overhead per entry. The tradeoff is a linear search within the page, and copying the
//! page whenever its size changes.
//!
//! ```text
//! page   entries in the order of their keys; each is a key and a value, with their lengths in front (LEB128)
//! ```

use std::{
    collections::BTreeMap,
    fmt,
    ops::{Bound, Range},
};

use crate::format::varint::{self, VarintReader};

/// A page with multiple entries is split once it exceeds this size.
const PAGE_BYTES: usize = 2_048;

/// A map from bytes to bytes, sorted by key.
#[derive(Clone, Default)]
pub struct PackedMap {
    /// The page with the lowest keys, which may be empty. A small map needs no other allocation.
    first: Box<[u8]>,
    /// The remaining pages, none of which is empty. Each is stored under a key that is at most its first key and
    /// greater than all keys in earlier pages.
    later: BTreeMap<Box<[u8]>, Box<[u8]>>,
    len: usize,
}

/// Maps are equal if their entries are, regardless of page layout.
impl PartialEq for PackedMap {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for PackedMap {}

impl fmt::Debug for PackedMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl PackedMap {
    /// Returns the number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns true if the map has no entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the value for a key.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let next = entries(self.page_of(key)).find(|(other, _)| *other >= key);
        next.filter(|(other, _)| *other == key).map(|(_, value)| value)
    }

    /// Inserts a value, replacing any existing one for the key.
    pub fn insert(&mut self, key: &[u8], value: &[u8]) {
        let mut entry = Vec::with_capacity(key.len() + value.len() + 4);
        varint::put_bytes(&mut entry, key);
        varint::put_bytes(&mut entry, value);
        let page = self.later.range_mut::<[u8], _>(up_to(key)).next_back().map_or(&mut self.first, |(_, page)| page);
        let place = place_of(page, key);
        self.len += usize::from(place.is_empty());
        if place.len() == entry.len() {
            return page[place].copy_from_slice(&entry);
        }
        *page = [&page[..place.start], &entry, &page[place.end..]].concat().into();
        if let Some(rest) = split_off_half(page) {
            self.put_page(rest);
        }
    }

    /// Removes a key. Returns false if it was not present.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        let (bound, page) = match self.later.range_mut::<[u8], _>(up_to(key)).next_back() {
            Some((bound, page)) => (Some(bound), page),
            None => (None, &mut self.first),
        };
        let place = place_of(page, key);
        if place.is_empty() {
            return false;
        }
        self.len -= 1;
        *page = [&page[..place.start], &page[place.end..]].concat().into();
        if let Some(bound) = bound.filter(|_| page.is_empty()).cloned() {
            self.later.remove(&bound);
        }
        true
    }

    /// Iterates over all entries in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.iter_from(Bound::Unbounded)
    }

    /// Iterates over the entries in key order, starting at `start`.
    pub fn iter_from<'m>(&'m self, start: Bound<&[u8]>) -> impl Iterator<Item = (&'m [u8], &'m [u8])> + use<'m> {
        let (Bound::Included(key) | Bound::Excluded(key)) = start else { return self.iter_from(Bound::Included(&[])) };
        let page = self.page_of(key);
        let place = place_of(page, key);
        let first = &page[if matches!(start, Bound::Included(_)) { place.start } else { place.end }..];
        let later = self.later.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded));
        entries(first).chain(later.flat_map(|(_, page)| entries(page)))
    }

    /// Returns the page that contains a key, or would contain it.
    fn page_of(&self, key: &[u8]) -> &[u8] {
        self.later.range::<[u8], _>(up_to(key)).next_back().map_or(&self.first, |(_, page)| page)
    }

    /// Adds a page after the first, splitting it if it is too large.
    fn put_page(&mut self, mut page: Box<[u8]>) {
        while let Some(rest) = split_off_half(&mut page) {
            self.put_page(rest);
        }
        self.later.insert(first_key(&page), page);
    }
}

/// Removes and returns the second half of a page that is too large.
fn split_off_half(page: &mut Box<[u8]>) -> Option<Box<[u8]>> {
    if page.len() <= PAGE_BYTES {
        return None;
    }
    let (kept, rest) = page.split_at(split_point(page)?);
    let rest = rest.into();
    *page = kept.into();
    Some(rest)
}

const fn up_to(key: &[u8]) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Unbounded, Bound::Included(key))
}

fn entries(page: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut reader = VarintReader::new(page);
    std::iter::from_fn(move || reader.bytes().zip(reader.bytes()))
}

fn first_key(page: &[u8]) -> Box<[u8]> {
    VarintReader::new(page).bytes().unwrap_or_default().into()
}

/// Returns a page's keys with their entries' byte ranges.
fn places(page: &[u8]) -> impl Iterator<Item = (&[u8], Range<usize>)> {
    let mut reader = VarintReader::new(page);
    std::iter::from_fn(move || {
        let start = page.len() - reader.rest().len();
        let (key, _) = reader.bytes().zip(reader.bytes())?;
        Some((key, start..page.len() - reader.rest().len()))
    })
}

/// Returns the byte range of a key's entry, or an empty range where it would be inserted.
fn place_of(page: &[u8], key: &[u8]) -> Range<usize> {
    match places(page).find(|(other, _)| *other >= key) {
        Some((other, place)) if other == key => place,
        Some((_, place)) => place.start..place.start,
        None => page.len()..page.len(),
    }
}

/// Returns the entry boundary closest to the middle, or `None` if the page has only one entry.
fn split_point(page: &[u8]) -> Option<usize> {
    places(page).skip(1).map(|(_, place)| place.start).min_by_key(|start| start.abs_diff(page.len() / 2))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, option, prelude::*};

    use super::*;

    fn lengths() -> impl Strategy<Value = usize> {
        prop_oneof![0..3_usize, 0..400_usize, 0..5_000_usize]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn packed_map_matches_btree_map(
            steps in vec((vec(0..4_u8, 0..4), option::of(lengths())), 0..200),
        ) {
            let mut map = PackedMap::default();
            let mut model = BTreeMap::<Vec<u8>, Vec<u8>>::new();
            for (step, (key, len)) in steps.into_iter().enumerate() {
                match len.map(|len| vec![step as u8; len]) {
                    Some(value) => {
                        map.insert(&key, &value);
                        model.insert(key.clone(), value);
                    }
                    None => prop_assert_eq!(map.remove(&key), model.remove(&key).is_some()),
                }
                prop_assert_eq!((map.len(), map.get(&key)), (model.len(), model.get(&key).map(Vec::as_slice)));
                for start in [Bound::Unbounded, Bound::Included(&key[..]), Bound::Excluded(&key[..])] {
                    let expected = model.range::<[u8], _>((start, Bound::Unbounded));
                    prop_assert!(map.iter_from(start).eq(expected.map(|(key, value)| (&key[..], &value[..]))));
                }
            }
        }
    }

    #[test]
    fn page_sizes_stay_bounded_for_any_insertion_order() {
        for order in [|n| n, |n| 4_999 - n, |n: u32| n * 2_003 % 5_000] {
            let mut map = PackedMap::default();
            (0..5_000).for_each(|n| map.insert(&order(n).to_be_bytes(), &[0; 60]));
            assert!(
                map.later.values().chain([&map.first]).all(|page| (PAGE_BYTES / 3..=PAGE_BYTES).contains(&page.len()))
            );
            (0..5_000).for_each(|n| assert!(map.remove(&order(n).to_be_bytes())));
            assert!(map.is_empty() && map.first.is_empty() && map.later.is_empty());
        }
    }
}
